"""Lets the replicated clock of a single node catch up with the time for which it was closed."""

from dengine._core.node.driver import Driver

def system_clocks(driver: Driver) -> tuple[int, int]:
    """Return the wall clock and the time since boot in ms, even if the time module is patched."""

def is_new(driver: Driver) -> bool:
    """Return whether the node has never had a log entry."""

def resume(driver: Driver, now_ms: int) -> None:
    """Run the clock from `now_ms` on, or from the log's time, for as long as there is no peer."""

def clock_ms(driver: Driver) -> int | None:
    """Return the current time of a resumed clock, or None if the clock may pause."""

def set_wall_offset(driver: Driver, offset_ms: int) -> None:
    """Set the offset that snapshots record."""
