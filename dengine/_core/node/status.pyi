"""Read-only status of a node and its cluster."""
from typing import Any

from dengine._core.node.driver import Turn

HIGHEST_LEVEL: int

def report(turn: Turn) -> dict[str, Any]:
    """Return the status shown by `/health`, `/metrics` and `dengine status`."""

def found(turn: Turn) -> str:
    """Return a one-line summary of the data found at startup. Warnings are in `core.notes`."""

def level(turn: Turn) -> int: ...
def has_replayed(turn: Turn) -> bool:
    """Return whether all entries known to be committed at startup have been applied."""

def is_primary(turn: Turn) -> bool:
    """Return whether this node is the leader, with a valid lease and its no-op committed."""

def is_replica(turn: Turn) -> bool:
    """Return whether this is a voting follower that has heard from its leader recently."""

def disk_busy_us(turn: Turn) -> int:
    """Return how long a sync of the log or the hard state has been overdue."""

def disk(turn: Turn) -> dict[str, Any]:
    """Return the disk usage of this node and the free space on its disk."""

def spare(turn: Turn) -> int:
    """Return the bytes to leave free for the log while writing another file."""

def next_snapshot(turn: Turn) -> int:
    """Return the estimated maximum size of a snapshot taken now."""

def heir(turn: Turn) -> int:
    """Return the target of the leadership transfer in progress, or 0."""

def addresses(turn: Turn) -> list[tuple[int, bytes]]:
    """Return (id, address) for every member."""

def members(turn: Turn) -> list[dict[str, object]]:
    """Return the address, role, connection state and match index of each member, sorted by id."""

def settled(turn: Turn) -> bool:
    """Return whether the active configuration is committed and not joint."""
