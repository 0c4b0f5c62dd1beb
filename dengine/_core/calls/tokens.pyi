from asyncio import Future

from dengine._core.calls.engine import Gate
from dengine._core.node.driver import Driver

THERE: int
NOT_THERE: int

def make(gate: Gate, name: bytes, record: bytes, *, timeout: float | None = None) -> Future[int]:
    """A future of 0, or of THERE: there is another one of this name."""

def replace(gate: Gate, name: bytes, record: bytes, *, timeout: float | None = None) -> Future[int]:
    """A future of 0, or of NOT_THERE. Without a record the token goes."""

def swap(gate: Gate, name: bytes, before: bytes, record: bytes, *,
         timeout: float | None = None) -> Future[int]:
    """A future of 0, of NOT_THERE, or of THERE: its record is no longer `before`. Needs level 3."""

def records(driver: Driver) -> dict[bytes, bytes]:
    """Of all tokens, by name, as this node knows them: another dict after each change."""
