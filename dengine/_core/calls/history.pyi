import asyncio

from dengine._core.calls.engine import LocalEngine
from dengine._core.store.scan import Scan

# key, value, mod_revision, create_revision, version, lease
Row = tuple[bytes, bytes, int, int, int, int]
ALREADY_COMPACTED: int

def compact(
    engine: LocalEngine, revision: int, *, timeout: float | None = None
) -> asyncio.Future[int]:
    """Make revisions before `revision` unreadable on all nodes.

    The future resolves to 0 on success, ALREADY_COMPACTED if this or a later revision is, or
    another number if `revision` is in the future.
    """

def position(engine: LocalEngine) -> tuple[int, int, int, int]:
    """Return (revision, term, last compacted revision + 1 or 0, oldest readable revision)."""

def fraction_after(engine: LocalEngine, revision: int) -> float:
    """Return roughly what fraction of the history's capacity the changes after `revision` take."""

def trim(engine: LocalEngine, revision: int, keep_bytes: int) -> None:
    """Drop changes up to `revision` from this node's history, but keep `keep_bytes` of it."""

def deletions(
    engine: LocalEngine, since: int, key_bytes: int
) -> tuple[list[tuple[bytes, bytes, int, int]], int]:
    """Return the next deletions after `since`, and the revision up to which they are complete.

    Each is (key, key, revision, revision), with the first `key_bytes` of the key. The history must
    reach back to `since`.
    """

class Rewind:
    """Reads the keys in [low, high) at `revision`, given a store that is pinned at `newest`.

    Only the first `limit` rows are wanted; None means all. Each call does a bounded amount of work.
    """

    def __init__(
        self,
        engine: LocalEngine,
        revision: int,
        newest: int,
        low: bytes,
        high: bytes | None,
        limit: int | None,
    ) -> None: ...
    @property
    def ended(self) -> bool:
        """Whether `replaced` has passed over all later changes."""
    @property
    def added(self) -> int:
        """By how many keys those changes grew the range."""
    def replaced(self) -> list[Row]:
        """Return the rows that the next changes replaced or deleted, in key order.

        Raises CompactedError.
        """
    def unchanged(self, scan: Scan[Row], limit: int, max_bytes: int) -> list[Row]:
        """Like `scan.take`, but skip newer rows. The list may be empty before the scan ends."""
