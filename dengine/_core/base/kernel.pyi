def free_bytes(directory: bytes) -> int:
    """What its file system has left, as the log sees it. Raises OSError."""
