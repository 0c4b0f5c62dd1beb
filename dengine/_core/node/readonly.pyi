from dengine._core.node.driver import Driver

def load(files: object, segments: list[str], snapshots: list[str], setup: object) -> Driver:
    """Recover the state as a normal open does. The driver has no open files, and cannot run."""

def expire(driver: Driver, now_ms: int) -> None:
    """End the leases that are due at this replicated time, or at that of the last entry."""

def is_formed(driver: Driver) -> bool: ...
def save(driver: Driver, directory: bytes) -> None:
    """Write the loaded state as a snapshot, into an empty directory."""
