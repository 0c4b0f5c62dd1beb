"""Read-only checks of a data directory."""
