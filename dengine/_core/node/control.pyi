"""Starts, controls and closes an opened node."""
import asyncio

from dengine._core.node.driver import Turn

def start(turn: Turn, event_fd: int) -> None:
    """Start the worker threads. They signal finished jobs on `event_fd`, unless it is -1."""

def attach(turn: Turn, loop: asyncio.AbstractEventLoop) -> None:
    """Run the driver on `loop`, which must belong to the calling thread."""

def ask_snapshot(turn: Turn) -> int:
    """Request a snapshot in the next step, and return the minimum index that it will include."""

def hand_over(turn: Turn, to: int = 0) -> int:
    """Start a leadership transfer to voter `to` (0: the most up-to-date) and return the target.

    Raise RequestError or UnavailableError if the transfer cannot start.
    """

def close(turn: Turn) -> None:
    """Shut down cleanly: sync the log, update the sync watermark and complete all waiters."""
