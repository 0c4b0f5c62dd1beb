from collections.abc import Callable
from typing import Any, TypedDict, type_check_only

from dengine._core.node.driver import Driver
from dengine._core.store.kv import Pin

NEEDS_MORE: int  # the fault of a record that is incomplete

class Replay:
    """A state, and a position in the log that may still be before the state's last entry."""

    def __init__(self, cluster: int) -> None:
        """Begin with the empty store at the start of a cluster's log."""
    @property
    def driver(self) -> Driver: ...
    @property
    def applied(self) -> int: ...
    @property
    def revision(self) -> int: ...
    @property
    def jumps(self) -> list[tuple[int, int]]: ...
    @property
    def commands(self) -> int: ...
    @property
    def has_machines(self) -> bool: ...
    def pin(self) -> Pin: ...
    def load(self, name: bytes, size: int, read: Callable[[int, int], bytes]) -> None:
        """Begin with a snapshot instead. `read(offset, n)` returns up to n of its bytes."""
    def observe(
        self, prefixes: list[bytes], since: int, on_changes: Callable[[list[Any]], object]
    ) -> None:
        """Pass the changes after revision `since` of the keys with these prefixes to a function."""
    def seek(self, index: int, term: int, crc: int) -> None:
        """Move the position to the start of a segment with this anchor."""
    def feed(self, data: bytes, last: int, revision: int, is_exact: bool) -> tuple[int, int]:
        """Take the records at the position. Return the bytes used, and the next one's fault."""

@type_check_only
class Position(TypedDict):
    cluster: int
    incarnation: int
    first: int
    snapshot: int
    keep: int
    written: int
    applied: int
    commit: int
    revision: int
    keys: int
    bytes: int

def snapshot_header(page: bytes) -> tuple[int, int]:
    """Return the last index and the revision that a snapshot claims. Loading it verifies them."""

def position(driver: Driver) -> Position:
    """Return which part of a running node's log is in its files, and how far it has applied it."""
