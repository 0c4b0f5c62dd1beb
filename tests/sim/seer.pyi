from dengine import Event
from dengine._core.node.driver import Driver

class Seer:
    """A watcher of a node that nobody has to wait for: what it is given, and when it is woken."""

    woken: int
    def __init__(self, driver: Driver, *, key: bytes | None = None, prefix: bytes = b"",
                 start: bytes = b"", end: bytes = b"", previous: bool = True,
                 since: int | None = None) -> None: ...
    def look(self) -> Event | None:
        """The next event, or None. Raises CompactedError."""
    def stand_by(self) -> bool: ...
    def close(self) -> None: ...
    @property
    def early(self) -> bool:
        """Is its revision still to come here?"""
    @property
    def revision(self) -> int: ...
