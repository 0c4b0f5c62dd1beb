import asyncio
from collections import deque
from typing import Any, Self

from dengine._core.shared.cache import ReadCache
from dengine._core.shared.link import Link

class Pool:
    """Base class of Attachment, which supplies `connect`, `after_fork` and the errors."""

    cache: ReadCache
    idle: list[Link]
    sessions: list[object]
    notices: list[bytes]
    channels: dict[asyncio.AbstractEventLoop, Any]
    usable: bool
    read_only: bool
    pid: int
    def check(self) -> None:
        """Raise ClosedError unless the handle is open."""

class Notice:
    """A call that needs no response, made once this object is no longer referenced."""

    def __init__(self, pool: Pool, body: bytes) -> None: ...
    def cancel(self) -> None: ...

class Buffered:
    """An iterator over `buffer`. When that is empty, a subclass's `refill` may add to it."""

    buffer: deque[Any]
    def refill(self) -> bool:
        """Return False at the end."""
    def __iter__(self) -> Self: ...
    def __next__(self) -> Any: ...
    def close(self) -> None: ...

def start_stream(link: Link, body: bytes, timeout: float) -> None:
    """Send a small call on a new connection. `Link.receive` returns its messages."""
