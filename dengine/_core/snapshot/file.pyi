"""The Python interface to snapshot files. Only the core opens writers."""

from dengine._core.base.interfaces import Work

def has_foreign_header(path: str) -> bool:
    """Return whether the file is long enough for a header, but does not begin like a snapshot."""

def snapshot_name(index: int) -> str:
    """Return the file name of the snapshot that covers the log up to `index`."""

class SnapshotWriter(Work):
    """Writes one pinned generation of the store, step by step."""
