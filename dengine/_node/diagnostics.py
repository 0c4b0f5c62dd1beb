"""Reports problems to the operator: unavailability, unreachable peers, a slow disk and pauses.

Each problem is reported immediately and then at increasing intervals, both in the log and in the
events of /admin/status.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from operator import itemgetter
from typing import TYPE_CHECKING

from dengine._model.status_text import size
from dengine._system.rate_limiter import LogRateLimiter, with_count
from dengine._system.threads import start_thread

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

    from dengine._model.node_status import UnreachedPeer

log = logging.getLogger("dengine.node")

EVENTS = 32  # number of events kept for /admin/status
GRACE_S = 3.0  # grace period before a slow start or an unreachable peer is reported
SLOW_S = 1.0  # threshold for reporting a disk sync or a process pause
CHANGES = 6  # changes of leader, or of one connection, that are logged per minute


@contextmanager
def opening(where: str) -> Iterator[None]:
    """Log a warning from a timer thread if opening the directory takes a long time."""
    late = threading.Timer(
        GRACE_S,
        log.warning,
        [
            "still opening %s after %d s: either syncs are slow or there is a lot to read; the "
            "node will serve requests when it is done",
            where,
            GRACE_S,
        ],
    )
    late.daemon = True
    late.name = "dengine-opening"
    with suppress(RuntimeError):  # out of threads: skip the warning
        start_thread(late)
    try:
        yield
    finally:
        late.cancel()
        if late.ident is not None:
            late.join()


@dataclass
class _Unreachable:
    since: float  # monotonic
    address: str
    why: str


class Diagnostics:
    """The diagnostics of one node. Must be used from its event loop."""

    def __init__(self) -> None:
        self.events: list[tuple[float, str]] = []  # (wall clock, text), oldest first
        self._unreachable: dict[int, _Unreachable] = {}
        self._limiter = LogRateLimiter()
        self._checked = 0.0
        self._checked_cpu = 0.0  # the CPU time of the node's thread at that check
        self._ticked_cpu = 0.0  # its CPU time at the last tick
        self.longest_delay_s = 0.0  # the longest delay of a tick, in that CPU time
        self._slow = False  # whether the disk was slow at the last check
        self._unavailable: str | None = None  # why the node could not serve at the last check
        self._transfers: set[tuple[int, int]] = set()  # (receiver, index) at the last check

    def report(
        self, level: int, text: str, key: Hashable = None, burst: int = 1, event: str = ""
    ) -> None:
        """Log `text` with rate limiting. Pass `key` to group texts that differ in details."""
        line = level, text, event or text, time.time()
        times = self._limiter.due(key or text, line, burst)
        if times is not None:
            self._write(*line, times=times)

    def change(self, text: str, key: Hashable, event: str = "") -> None:
        """Log a state change. These are only suppressed if the state keeps flapping."""
        self.report(logging.INFO, text, key, CHANGES, event)

    def _write(self, level: int, text: str, event: str, at: float, *, times: int) -> None:
        """A line that was held back may be outdated by now, so it keeps its time."""
        ago = f" ({seconds:.0f} s ago)" if (seconds := time.time() - at) > SLOW_S else ""
        log.log(level, "%s%s", with_count(text, times), ago)
        self.events[:] = sorted([*self.events, (at, event)], key=itemgetter(0))[-EVENTS:]

    def check_availability(self, reason: str | None) -> None:
        """Report when the node stops serving, for this reason, and when it serves again."""
        before, self._unavailable = self._unavailable, reason
        if reason and reason != before:
            self.report(
                logging.WARNING,
                f"this node is unavailable because {reason}; it serves at most eventual reads",
                "available",
                CHANGES,
            )
        elif before and not reason:
            self.change("this node is available again", "available")

    # ------------------------------------------------------------------------------ other nodes
    def lost(self, node: int, address: str) -> None:
        """Record that the connection to a peer was lost."""
        self._unreachable[node] = _Unreachable(time.monotonic(), address, "connection closed")

    def failed(self, node: int, address: str, why: str, *, formed: bool) -> None:
        """Record a failed connection attempt."""
        if self._record(node, address, why) > GRACE_S:
            effect = (
                "the other nodes continue if they form a majority"
                if formed
                else "the cluster starts when all initial nodes are connected"
            )
            self.report(
                logging.WARNING,
                f"node {node} is unreachable at {address}: {why}; {effect}; check that it "
                "is running and that the address is correct",
                ("unreachable", node),
            )

    def refused(self, node: int, address: str, why: str) -> None:
        """Record that a peer was reached, but one side rejected the handshake."""
        self._record(node, address, why)
        self.report(
            logging.WARNING, f"node {node} ({address}) is not connected: {why}", ("refused", node)
        )

    def _record(self, node: int, address: str, why: str) -> float:
        """Record the reason, and return how many seconds the peer has been unreachable."""
        peer = self._unreachable.setdefault(node, _Unreachable(time.monotonic(), address, why))
        peer.address, peer.why = address, why
        return time.monotonic() - peer.since

    def reached(self, node: int) -> None:
        """Clear a peer's problems because it has connected or is no longer a member."""
        if self._unreachable.pop(node, None):
            self._limiter.forget(("unreachable", node))
            self._limiter.forget(("refused", node))

    def check_transfers(self, own: int, transfers: list[dict[str, int]]) -> None:
        """Report the snapshot transfers that have begun since the last check."""
        if not transfers and not self._transfers:
            return
        before, self._transfers = self._transfers, {(t["to"], t["index"]) for t in transfers}
        for each in transfers:
            if (each["to"], each["index"]) not in before:
                what = f"the snapshot at entry {each['index']} ({size(each['total_bytes'])})"
                self.change(
                    f"receiving {what} from node {each['from']}"
                    if each["to"] == own
                    else f"sending {what} to node {each['to']}",
                    ("transfer", each["to"]),
                )

    def unreachable(self) -> list[UnreachedPeer]:
        """Return the address, reason and duration for each unreachable peer."""
        now = time.monotonic()
        return [
            {
                "id": node,
                "address": peer.address,
                "why": peer.why,
                "for_s": round(now - peer.since, 1),
            }
            for node, peer in sorted(self._unreachable.items())
        ]

    # ---------------------------------------------------------------------------- disk and time
    def note_tick(self, interval_s: float) -> None:
        """Measure how long work in the node's thread has delayed a timer with this interval."""
        before, self._ticked_cpu = self._ticked_cpu, time.thread_time()
        if before:
            self.longest_delay_s = max(self.longest_delay_s, self._ticked_cpu - before - interval_s)

    def check(self, expected_s: float, disk_s: float, where: str) -> None:
        """Detect pauses and a slow disk.

        Must be called every `expected_s`. `disk_s` is how long the pending sync has taken so far.
        """
        now, cpu = time.monotonic(), time.thread_time()
        paused = max(0, now - self._checked - expected_s) if self._checked else 0
        if paused > SLOW_S and cpu - self._checked_cpu > paused / 2:
            self.report(
                logging.WARNING,
                f"this node was busy for {paused:.1f} s and could not respond: its thread was "
                "serving requests or running other code; look for costly requests in this log",
                "busy",
            )
        elif paused > SLOW_S:
            self.report(
                logging.WARNING,
                f"this node was paused for {paused:.1f} s and could not "
                "respond: its process or machine was suspended or overloaded, its disk "
                "blocked, or other code held its thread or the GIL",
                "paused",
            )
        # Do not blame the disk for a pause, during which the sync may have finished.
        disk_s -= paused
        self._checked, self._checked_cpu = now, cpu
        before, self._slow = self._slow, disk_s > SLOW_S
        if self._slow and not before:
            self.report(
                logging.WARNING,
                f"the disk of {where} is slow: a sync has taken {disk_s:.1f} s so far; "
                "until it completes, this node cannot acknowledge writes or vote, so there "
                "may be no leader; check for other heavy writers or a throttled volume",
                "disk",
            )
        for line, times in self._limiter.overdue():
            self._write(*line, times=times)
