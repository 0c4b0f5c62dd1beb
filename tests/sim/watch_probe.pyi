from dengine import Event
from dengine._core.node.driver import Driver

def apply_put(driver: Driver, key: bytes, value: bytes) -> None: ...

class WatchProbe:
    """A non-blocking watcher that is polled for events and counts its wake-ups."""

    woken: int
    def __init__(
        self,
        driver: Driver,
        *,
        key: bytes | None = None,
        prefix: bytes = b"",
        start: bytes = b"",
        end: bytes = b"",
        previous: bool = True,
        since: int | None = None,
    ) -> None: ...
    def look(self) -> Event | None:
        """Return the next event, or None. Raise CompactedError if the history is gone."""
    def stand_by(self) -> bool: ...
    def close(self) -> None: ...
    @property
    def early(self) -> bool:
        """Whether the node has yet to reach the watcher's revision."""
    @property
    def revision(self) -> int: ...
