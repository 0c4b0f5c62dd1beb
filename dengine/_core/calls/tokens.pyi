from asyncio import Future

from dengine._core.calls.engine import LocalEngine
from dengine._core.node.driver import Driver

def create(
    engine: LocalEngine, name: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Create a token. Resolves to 0, or to CONFLICT if a different token has this name."""

def replace(
    engine: LocalEngine, name: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Replace a token, or delete it if `record` is empty. Resolves to 0 or MISSING."""

def swap(
    engine: LocalEngine, name: bytes, before: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Replace a token if its record is still `before`.

    Resolves to 0, to MISSING, or to CONFLICT if the record has changed.
    """

def records(driver: Driver) -> dict[bytes, bytes]:
    """Return this node's token records by name. Each change replaces the dict."""

def unapplied(driver: Driver) -> list[tuple[int, bytes, bytes]]:
    """Return the index, name and new record of each change in the log that is not applied yet."""

def applied(driver: Driver) -> int:
    """Return the index of the last entry that the records reflect."""

def is_stored(driver: Driver, index: int) -> bool:
    """Return whether this node's own log is as durable up to `index` as its settings demand."""

def is_empty(driver: Driver) -> bool:
    """Return whether this node started without data, and has yet to get the records."""
