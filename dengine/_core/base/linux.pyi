def extend(capsule: object) -> None:
    """Replace the portable calls in the Io that `capsule` points to. Call it only once."""

def sealed_memory(size: int) -> int:
    """Return the descriptor of an anonymous file that cannot shrink."""

def has_private_locks(fd: int) -> bool:
    """Return whether another machine or sandbox may use this file without seeing its locks."""

def hold_until_exit(address: int) -> bool:
    """Hold a robust futex in these five words. Return whether the kernel will mark it at exit.

    It replaces the thread's list of robust mutexes; store/published.pxd gives the reason.
    """
