"""Starts the workers of a node that was opened, takes commands for it, and closes it."""
import asyncio

from dengine._core.node.driver import Turn

def start(turn: Turn, event_fd: int) -> None:
    """Starts the workers; all tell `event_fd` (or -1: nobody)."""

def attach(turn: Turn, loop: asyncio.AbstractEventLoop) -> None:
    """`loop`, which runs in the calling thread, runs the turn from now on."""

def ask_snapshot(turn: Turn) -> int:
    """A snapshot is begun in the next turn; the entry that it will hold at least."""

def hand_over(turn: Turn, to: int = 0) -> int:
    """Begins to hand the lead over to that voter, 0: to the one that is ahead; who it is. Raises
    RequestError, UnavailableError."""

def close(turn: Turn) -> None:
    """A clean stop: what was written is synced, the mark says so, every waiter is told."""
