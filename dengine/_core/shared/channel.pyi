import asyncio

from dengine._core.shared.pool import Pool

class Channel:
    """The connection of one event loop to the node."""

    pending: dict[int, object]
    def __init__(self, pool: Pool, loop: asyncio.AbstractEventLoop) -> None: ...
    def flush(self) -> None:
        """Send the requests and notices that are waiting. Call this in the channel's loop."""
    def cancel_timer(self) -> None:
        """Call this in the channel's loop, or in any thread once that is closed."""
    def close(self) -> None:
        """Fail the pending requests of a closed handle. Call this in the channel's loop."""
