def free_bytes(directory: bytes) -> int:
    """Return the free space that the log sees in `directory`. Raise OSError on failure."""
