import asyncio

from dengine._core.calls.engine import Gate

# key, value, mod_revision, create_revision, version, lease
Row = tuple[bytes, bytes, int, int, int, int]

def compact(gate: Gate, revision: int, *, timeout: float | None = None) -> asyncio.Future[int]:
    """From now on nobody on any node is told what was before this revision. A future of 0; of 1
    where that was said before, of this revision or a later one; of 2 where it is still to come."""

def position(gate: Gate) -> tuple[int, int, int, int]:
    """(revision, term, 1 + what was compacted last or 0, the oldest revision that can be read)."""

def undo(gate: Gate, revision: int, low: bytes, high: bytes | None) -> dict[bytes, Row | None]:
    """What each key of the range was at this revision, as far as it was changed later. Raises
    CompactedError."""
