"""The published figures with their goals, rendered as tables and a chart."""
