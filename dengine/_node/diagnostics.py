"""Reports problems to the operator: unreachable peers, a slow disk and a paused process.

Each problem is reported immediately and then at increasing intervals, both in the log and in the
events of /admin/status.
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

EVENTS = 32  # number of events kept for /admin/status
PATIENCE_S = 3.0  # grace period before a slow start or an unreachable peer is reported
SLOW_S = 1.0  # threshold for reporting a disk sync or a process pause
CHANGES = 6  # changes of leader, or of one connection, that are logged per minute


@contextmanager
def opening(where: str) -> Iterator[None]:
    """Log a warning from a timer thread if opening the directory takes a long time."""
    late = threading.Timer(PATIENCE_S, log.warning, [
        "still opening %s after %d s: either syncs are slow or there is a lot to read; the node "
        "will serve requests when it is done", where, PATIENCE_S])
    late.daemon = True
    late.name = "dengine-opening"
    with suppress(RuntimeError):  # out of threads: skip the warning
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
    """The diagnostics of one node. Must be used from its event loop."""

    def __init__(self) -> None:
        self.events: deque[tuple[float, str]] = deque(maxlen=EVENTS)  # (wall clock, text)
        self._away: dict[int, _Away] = {}
        self._seldom = Seldom()
        self._looked = 0.0
        self._slow = False  # whether the disk was slow at the last check

    def say(self, level: int, text: str, thing: Hashable = None, often: int = 1,
            event: str = "") -> None:
        """Log `text` with rate limiting. Pass `thing` to group texts that differ in details."""
        line = level, text, event or text
        times = self._seldom.due(thing or text, line, often)
        if times is not None:
            self._write(*line, times=times)

    def change(self, text: str, thing: Hashable, event: str = "") -> None:
        """Log a state change. These are only suppressed if the state keeps flapping."""
        self.say(logging.INFO, text, thing, CHANGES, event)

    def _write(self, level: int, text: str, event: str, *, times: int) -> None:
        log.log(level, "%s", counted(text, times))
        self.events.append((time.time(), event))

    # ------------------------------------------------------------------------------ other nodes
    def lost(self, node: int, address: str) -> None:
        """Record that the connection to a peer was lost."""
        self._away[node] = _Away(time.monotonic(), address, "the connection was closed")

    def failed(self, node: int, address: str, why: str, *, formed: bool) -> None:
        """Record a failed connection attempt."""
        if self._note(node, address, why) > PATIENCE_S:
            effect = ("the other nodes continue if they form a majority" if formed else
                      "the cluster starts when all initial nodes are connected")
            self.say(logging.WARNING, f"node {node} is unreachable at {address}: {why}; {effect}; "
                     "check that it is running and that the address is correct", ("away", node))

    def refused(self, node: int, address: str, why: str) -> None:
        """Record that a peer was reached, but one side rejected the handshake."""
        self._note(node, address, why)
        self.say(logging.WARNING, f"node {node} ({address}) is not connected: {why}",
                 ("refused", node))

    def _note(self, node: int, address: str, why: str) -> float:
        """Record the reason, and return how many seconds the peer has been unreachable."""
        away = self._away.setdefault(node, _Away(time.monotonic(), address, why))
        away.address, away.why = address, why
        return time.monotonic() - away.since

    def reached(self, node: int) -> None:
        """Clear a peer's problems because it has connected or is no longer a member."""
        if self._away.pop(node, None):
            self._seldom.over(("away", node))
            self._seldom.over(("refused", node))

    def unreached(self) -> list[dict[str, Any]]:
        """Return the address, reason and duration for each unreachable peer."""
        now = time.monotonic()
        return [{"id": node, "address": away.address, "why": away.why,
                 "for_s": round(now - away.since, 1)} for node, away in sorted(self._away.items())]

    # ---------------------------------------------------------------------------- disk and time
    def look(self, expected_s: float, disk_s: float, where: str) -> None:
        """Detect pauses and a slow disk.

        Must be called every `expected_s`. `disk_s` is how long the pending sync has taken so far.
        """
        now = time.monotonic()
        still = now - self._looked - expected_s
        if self._looked and still > SLOW_S:
            self.say(logging.WARNING, f"this node was paused for {still:.1f} s and could not "
                     "respond: its process or machine was suspended or overloaded, its disk "
                     "blocked, or other code held its thread or the GIL", "paused")
            disk_s -= still  # the sync may have finished during the pause
        self._looked = now
        before, self._slow = self._slow, disk_s > SLOW_S
        if self._slow and not before:
            self.say(logging.WARNING, f"the disk of {where} is slow: a sync has taken {disk_s:.1f} "
                     "s so far; until it completes, this node cannot acknowledge writes or vote, "
                     "so there may be no leader; check for other heavy writers or a throttled "
                     "volume", "disk")
        for line, times in self._seldom.late():
            self._write(*line, times=times)
