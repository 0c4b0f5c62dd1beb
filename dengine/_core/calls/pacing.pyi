import asyncio
from collections.abc import Hashable

TINY_BYTES: int
SMALL_BYTES: int
BUFFERED_BYTES: int

class Queue:
    """One class of work, which has a share of each iteration of the running loop."""

    share_s: float
    def __init__(self, share_s: float = 0.004) -> None: ...
    @property
    def waiting(self) -> int: ...
    def turn(self, kind: Hashable = None) -> asyncio.Future[None] | None:
        """Return None if work may start now, or else the future to wait for."""
    def next_turn(self, kind: Hashable = None) -> asyncio.Future[None]:
        """Return a future for a later turn, after the work of this kind that waits already."""
    def has_time(self) -> bool:
        """Return whether some of this iteration's share is left. It counts from the first call."""
    def charge(self, seconds: float) -> None:
        """Count work toward this iteration that the loop will do by itself later."""
