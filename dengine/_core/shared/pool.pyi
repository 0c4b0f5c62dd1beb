from dengine._core.shared.cache import ReadCache
from dengine._core.shared.link import Link

class Pool:
    """Base class of Attachment, which supplies `connect`, `after_fork` and the errors."""

    cache: ReadCache
    idle: list[Link]
    sessions: list[object]
    notices: list[bytes]
    usable: bool
    read_only: bool
    pid: int
    def check(self) -> None:
        """Raise ClosedError unless the handle is open."""
    def notify(self, body: bytes) -> None:
        """Make a call that needs no response. Never waits, and is safe in a finalizer."""

def start_stream(link: Link, body: bytes, timeout: float) -> None:
    """Send a small call on a new connection. `Link.receive` returns its messages."""
