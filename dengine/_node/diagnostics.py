"""What the operator of a node should know, and how often: who is not reached and why, a slow disk,
a process that stood still.

Each thing is said at once and then rarely, in the log and among the events of /admin/status. It
changes nothing.
"""
from __future__ import annotations

import logging
import threading
import time
from collections import deque
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dengine._system.logs import Seldom, counted

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

log = logging.getLogger("dengine.node")

EVENTS = 32  # kept for /admin/status; older ones are in the log
PATIENCE_S = 3.0  # for a node that starts, or starts again: then its absence is a trouble
SLOW_S = 1.0  # a sync of the disk, or a pause of the process, that is one
CHANGES = 6  # of who leads, or of one connection, that are said in a minute


@contextmanager
def opening(where: str) -> Iterator[None]:
    """Around what opens a directory, and cannot speak meanwhile."""
    late = threading.Timer(PATIENCE_S, log.warning, [
        "%s has been opened for %d s, and is not open yet: its disk needs long for each sync, or "
        "there is much to read; the node serves when that is done", where, PATIENCE_S])
    late.daemon = True
    late.name = "dengine-opening"
    with suppress(RuntimeError):  # no more threads: then it is not said
        late.start()
    try:
        yield
    finally:
        late.cancel()
        if late.ident is not None:
            late.join()


@dataclass
class _Away:
    since: float  # monotonic
    address: str
    why: str


class Troubles:
    """Of one node; called in its loop."""

    def __init__(self) -> None:
        self.events: deque[tuple[float, str]] = deque(maxlen=EVENTS)  # wall clock, what happened
        self._away: dict[int, _Away] = {}
        self._seldom = Seldom()
        self._looked = 0.0
        self._slow = False  # the disk, at the last look

    def say(self, level: int, text: str, thing: Hashable = None, often: int = 1,
            event: str = "") -> None:
        """`thing`: what it is about, where the text has numbers that change each time."""
        line = level, text, event or text
        times = self._seldom.due(thing or text, line, often)
        if times is not None:
            self._write(*line, times=times)

    def change(self, text: str, thing: Hashable, event: str = "") -> None:
        """A reader follows these; but for some that come and go all the time."""
        self.say(logging.INFO, text, thing, CHANGES, event)

    def _write(self, level: int, text: str, event: str, *, times: int) -> None:
        log.log(level, "%s", counted(text, times))
        self.events.append((time.time(), event))

    # ------------------------------------------------------------------------------ other nodes
    def lost(self, node: int, address: str) -> None:
        """A connection ended."""
        self._away[node] = _Away(time.monotonic(), address, "the connection ended")

    def failed(self, node: int, address: str, why: str, *, formed: bool) -> None:
        """It was dialled once more, and not reached."""
        if self._note(node, address, why) > PATIENCE_S:
            goes_on = ("the others go on if they are a majority" if formed else
                       "the cluster begins when all its first nodes are connected")
            self.say(logging.WARNING, f"node {node} is not reached at {address}: {why}; {goes_on}; "
                     "is it started, and is this its address?", ("away", node))

    def refused(self, node: int, address: str, why: str) -> None:
        """It was reached, but one of the two does not take the other for a node of its cluster."""
        self._note(node, address, why)
        self.say(logging.WARNING, f"node {node} ({address}) is not connected: {why}",
                 ("refused", node))

    def _note(self, node: int, address: str, why: str) -> float:
        """For how long it has been away."""
        away = self._away.setdefault(node, _Away(time.monotonic(), address, why))
        away.address, away.why = address, why
        return time.monotonic() - away.since

    def reached(self, node: int) -> None:
        """It is connected, or no member any more."""
        if self._away.pop(node, None):
            self._seldom.over(("away", node))
            self._seldom.over(("refused", node))

    def unreached(self) -> list[dict[str, Any]]:
        """The nodes that this one has no connection to: since when, where, and why."""
        now = time.monotonic()
        return [{"id": node, "address": away.address, "why": away.why,
                 "for_s": round(now - away.since, 1)} for node, away in sorted(self._away.items())]

    # ---------------------------------------------------------------------------- disk and time
    def look(self, expected_s: float, disk_s: float, where: str) -> None:
        """Called every `expected_s`; the disk has been busy with one write or sync for `disk_s`."""
        now = time.monotonic()
        still = now - self._looked - expected_s
        if self._looked and still > SLOW_S:
            self.say(logging.WARNING, f"this node stood still for {still:.1f} s, and heard and "
                     "answered nobody meanwhile: its process or machine was stopped or overloaded, "
                     "its disk blocked, or other code held its thread or the GIL", "still")
            disk_s -= still  # the disk may have been done long ago
        self._looked = now
        before, self._slow = self._slow, disk_s > SLOW_S
        if self._slow and not before:
            self.say(logging.WARNING, f"the disk of {where} is slow: a sync takes {disk_s:.1f} s "
                     "so far; until it ends, this node confirms no write and votes for nobody, so "
                     "there may be no leader; does something else write much there, or is the "
                     "volume throttled?", "disk")
        for line, times in self._seldom.late():
            self._write(*line, times=times)
