def has_private_locks(fd: int) -> bool:
    """Return whether another machine or sandbox may use this file without seeing its locks."""
