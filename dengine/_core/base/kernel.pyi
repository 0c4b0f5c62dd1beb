from dengine._system.files import Files

def free_bytes(files: Files) -> int:
    """Return the free space that the log sees in a directory. Raise OSError on failure."""
