"""Creates a data directory from a snapshot or another directory, or recreates its `meta` file."""

from collections.abc import Callable
from typing import Any

from dengine._system.files import Files

def restore(
    file: bytes, directory: Files, setup: object, progress: Callable[[int], None]
) -> dict[str, int]:
    """Create the node of `setup` in the empty `directory` from the snapshot `file`."""

def rejoin(directory: Files, setup: object, term: int, start: int) -> None:
    """Write a new `meta` file for a recovering node that has voted for itself in `term`."""

def recover(
    directory: Files, setup: object, to: Files, fresh: object, progress: Callable[[int], None]
) -> dict[str, Any]:
    """Create the single-node cluster `fresh` in the empty directory `to` from all entries in
    `directory`, committed or not."""

def describe(directory: Files, setup: object) -> dict[str, Any]:
    """Describe what `recover` would use: the node, its last entry, commit index and voters."""

def jump_from(revision: int) -> int:
    """Return how far the revision must jump when older data is put back into service."""
