"""Lets the replicated clock of a single node catch up with the time for which it was closed."""
from dengine._core.node.driver import Driver

def clock_ms(driver: Driver) -> int:
    """Return the replicated time of the last applied entry."""

def resume(driver: Driver, now_ms: int) -> bool:
    """Run the clock from `now_ms` on without pauses. Return False if the node has peers."""

def is_expiring(driver: Driver, now_ms: int) -> bool:
    """Return whether the leases have yet to catch up with `now_ms`, and can do so."""
