"""Starts, controls and closes an opened node."""

import asyncio
from collections.abc import Callable

from dengine._core.node.driver import Driver

def rivals(driver: Driver) -> set[int]:
    """Return the peers that were recorded as running another cluster."""

def record_rivals(driver: Driver, nodes: set[int]) -> None:
    """Replace those peers in `meta`. Call it before `start`."""

def record_serving(driver: Driver) -> None:
    """Forget those peers, and that the directory was restored. Call it before `start`."""

def start(driver: Driver, event_fd: int) -> None:
    """Start the worker threads. They signal finished jobs on `event_fd`, unless it is -1."""

def attach(driver: Driver, loop: asyncio.AbstractEventLoop) -> None:
    """Run the driver on `loop`, which must belong to the calling thread."""

def start_segment(driver: Driver) -> int:
    """Put the next entry into a new segment, and return the last index of the old ones."""

def drop_past(driver: Driver, index: int) -> bool:
    """Delete the older snapshots, and the segments up to `index`. Return whether they are gone."""

def request_snapshot(driver: Driver, is_missing: bool = False) -> int:
    """Request a snapshot in the next step, and return the minimum index that it will include."""

def rewrite_meta(driver: Driver) -> None:
    """Write `meta` again after it was deleted, unless a step is running. Raise StorageError."""

def allow_rewrites(driver: Driver, may_rewrite: Callable[[], bool]) -> None:
    """Let steps write deleted files of the log again, as long as `may_rewrite()` is true."""

def rewrite_log(driver: Driver) -> None:
    """Suspend writes until a step has replaced the deleted ones among `writable_files`."""

def stop(driver: Driver, error: Exception) -> None:
    """Stop the node with this error."""

def transfer_leadership(driver: Driver, to: int = 0) -> int:
    """Start a leadership transfer to voter `to` (0: the most up-to-date) and return the target.

    Raise RequestError or UnavailableError if the transfer cannot start.
    """

def close(driver: Driver) -> None:
    """Shut down cleanly: sync the log, update the sync watermark and complete all waiters."""
