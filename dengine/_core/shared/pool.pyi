from collections import deque
from collections.abc import Callable
from typing import Generic, Self, TypeVar

from dengine._core.shared.direct import NodeMemory
from dengine._core.shared.link import Link

T = TypeVar("T")

class Pool:
    """Base class of Attachment, which supplies `connect` and the errors."""

    node: NodeMemory
    idle: list[Link]
    latest: Link | None
    sessions: list[object]
    notices: list[bytes]
    usable: bool
    read_only: bool
    def check(self) -> None:
        """Raise ClosedError unless the handle is open."""

class PinId:
    """The ID of a pin, which the node is told to release once this is no longer referenced."""

    id: int
    def __init__(self, pool: Pool, flags: int = 0) -> None: ...
    def cancel(self) -> None: ...

class Buffered(Generic[T]):
    """An iterator that empties a deque. `refill` may add to it, and returns False at the end."""

    def __init__(self, buffer: deque[T], refill: Callable[[], bool] = ...) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> T: ...
    @property
    def ended(self) -> bool: ...
    def close(self) -> None: ...

def start_stream(link: Link, body: bytes, timeout: float) -> None:
    """Send a small call on a new connection. `Link.receive` returns its messages."""
