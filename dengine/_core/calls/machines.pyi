import asyncio
from collections.abc import Callable
from typing import Any

from dengine._core.calls.engine import Gate
from dengine._core.calls.store import LocalStore
from dengine._core.node.driver import Driver
from dengine._core.store.machine_log import Orders

def order(
    gate: Gate, results: dict[int, asyncio.Future[Any]], what: bytes, timeout: float | None = None
) -> asyncio.Future[Any]:
    """Puts an order into the log, and its future into `results` under the order's number. The
    future raises what a write does."""

def order_once(
    gate: Gate, what: bytes, digest: bytes | None = None, timeout: float | None = None
) -> asyncio.Future[int]:
    """Puts an order into the log, once for all copies with these 24 bytes: 16 of the key that they
    have in common, 8 of the request. A future of its number, which is that of the first copy."""

def order_here(store: LocalStore, what: bytes) -> int:
    """Puts an order into the log; its number."""

def made(
    key: bytes, args: bytes, is_kept: bool = False, at_ms: int = 0, number: int = 0,
    settled: int | None = None,
) -> bytes:
    """An order of this moment, with a random number for its command; or of another, with this one.
    """

def serve(driver: Driver, told: Callable[[], object]) -> None:
    """This program has the machines: `told` is called when there are orders, from the turn."""

def give_up(driver: Driver, error: BaseException) -> None:
    """The machines cannot go on as those of the other nodes do: the node stops. From any thread."""

def orders(driver: Driver) -> Orders:
    """Those of the log. Another object after the node has taken a leader's snapshot."""

def members(driver: Driver) -> list[int]:
    """The ids of all members."""

def voters(driver: Driver) -> dict[int, bool]:
    """Returns the ids of the voting members, and whether this node is connected to each."""

def level(driver: Driver) -> int:
    """Returns the cluster level."""

def has_locks(driver: Driver) -> bool:
    """Returns whether any lock is held."""
