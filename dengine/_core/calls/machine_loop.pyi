from collections.abc import Callable
from enum import IntEnum
from random import Random
from typing import Any

from dengine._core.store.machine_log import Orders

SLOW_S: float
"""Of a command: it is named in the log."""

class Stop(IntEnum):
    """Why `go` ends."""

    NOTHING = ...
    SPECIAL = ...
    FAILED = ...
    SLOW = ...
    COMPARE = ...

def settled_in(order: bytes) -> int | None:
    """Returns the number that an order of cluster level 3 carries; None for an older one."""

def look_ahead(orders: Orders, verdicts: Any) -> None:
    """Reads the orders that `verdicts` has not seen: see Verdicts in dengine/_machines/verdicts.py."""

class Moment:
    """Which order is done, and what its command may know of the world: the same on all nodes."""

    number: int
    """Of the order."""
    at_ms: int
    """When it was given; it never goes back."""
    seed: int
    """A random number that came with it."""
    since: int
    """Bytes of orders since states were compared."""
    next_ms: int
    """When they are compared again, or after `every_bytes`."""
    every_bytes: int
    drawn: Random | None
    """The generator of a command that asked for random numbers."""
    error: BaseException | None
    over: bool
    """No order is run any more."""
    def enter(self, order: bytes) -> tuple[bytes, bool, bytes]:
        """(key, whether its result is kept, arguments) of an order that is about to be done."""
    def go(
        self,
        taken: list[bytes],
        at: int,
        handlers: dict[bytes, tuple[Callable[..., Any], Callable[[bytes], Any]]],
        results: dict[int, Any],
        loop: object,
        tell: Callable[[Any, Any, bool], object],
        on_order: Callable[[bytes], object] | None,
        failed: dict[int, Any],
        until_ns: int,
    ) -> tuple[int, int]:
        """Does orders from this place on. (the place behind the last one, why it ends there).
        `results` has who waits, by number, and `tell` is for those of another `loop`."""
