import asyncio

from dengine._core.calls.engine import EngineBase

# key, value, mod_revision, create_revision, version, lease
Row = tuple[bytes, bytes, int, int, int, int]

def compact(
    engine: EngineBase, revision: int, *, timeout: float | None = None
) -> asyncio.Future[int]:
    """Make revisions before `revision` unreadable on all nodes.

    The future resolves to 0 on success, 1 if this or a later revision is already compacted, or 2
    if `revision` is in the future.
    """

def position(engine: EngineBase) -> tuple[int, int, int, int]:
    """Return (revision, term, last compacted revision + 1 or 0, oldest readable revision)."""

def rows_at(
    engine: EngineBase, revision: int, low: bytes, high: bytes | None
) -> dict[bytes, Row | None]:
    """Return the row at `revision` of each key in [low, high) that has changed since.

    The row is None if the key did not exist then. Raises CompactedError.
    """
