"""The published figures, rendered as tables and a chart."""
