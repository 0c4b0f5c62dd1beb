from asyncio import Future

from dengine._core.calls.engine import EngineBase
from dengine._core.node.driver import Driver

NAME_EXISTS: int
NOT_FOUND: int

def create(
    engine: EngineBase, name: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Create a token. Resolves to 0, or to NAME_EXISTS if a different token has this name."""

def replace(
    engine: EngineBase, name: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Replace a token, or delete it if `record` is empty. Resolves to 0 or NOT_FOUND."""

def swap(
    engine: EngineBase, name: bytes, before: bytes, record: bytes, *, timeout: float | None = None
) -> Future[int]:
    """Replace a token if its record is still `before`.

    Resolves to 0, to NOT_FOUND, or to NAME_EXISTS if the record has changed.
    """

def records(driver: Driver) -> dict[bytes, bytes]:
    """Return this node's token records by name. Each change replaces the dict."""
