"""What a node says of itself, and of the others in its cluster. Nothing here changes anything."""
from typing import Any

from dengine._core.node.driver import Turn

HIGHEST_LEVEL: int

def report(turn: Turn) -> dict[str, Any]:
    """What `/health`, `/metrics` and `dengine status` show."""

def found(turn: Turn) -> str:
    """What the start found, in one line; what it cut and why is in `turn.core.notes`."""

def level(turn: Turn) -> int: ...
def has_replayed(turn: Turn) -> bool:
    """Is all applied that was known to be committed at the start? Alone: all of its log."""

def is_primary(turn: Turn) -> bool:
    """Does this node lead under a valid lease, its no-op committed?"""

def is_replica(turn: Turn) -> bool:
    """Is this a voter that follows and heard its leader within the promise?"""

def disk_busy_us(turn: Turn) -> int:
    """How long the disk has owed a sync, of the log or of a vote, beyond the pause between two."""

def disk(turn: Turn) -> dict[str, Any]:
    """What the files of this node take on its disk, and what is free there."""

def spare(turn: Turn) -> int:
    """Bytes that the log may need on its disk while something else is written there."""

def next_snapshot(turn: Turn) -> int:
    """Bytes that a snapshot of now has at most, about."""

def heir(turn: Turn) -> int:
    """Who is to lead next; 0: nobody, the lead is not being handed over."""

def addresses(turn: Turn) -> list[tuple[int, bytes]]:
    """(id, address) of every member."""

def members(turn: Turn) -> list[dict[str, object]]:
    """Every member, by id: its address, role, whether it is connected, what it has of the log."""

def settled(turn: Turn) -> bool:
    """Is the configuration that acts committed, and no change of voters under way?"""
