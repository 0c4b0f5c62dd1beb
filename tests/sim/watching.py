"""Clients that watch keys during faults, and the check of their events against the log.

A watch breaks when its node dies, and sometimes at random. The client then resumes from its
revision on another node. Each client has its own random generator, so that it does not affect the
rest of the run.
"""

from __future__ import annotations

import random
from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Any

from dengine import Event
from dengine.errors import CompactedError
from tests.sim.checks import Violation
from tests.sim.history import Replay
from tests.sim.watch_probe import WatchProbe

SLOWEST_US = 300_000  # mean polling interval of the slowest client
DISCONNECT_CHANCE = 0.01  # probability that a poll finds the connection broken
BOUNDS: tuple[dict[str, bytes], ...] = (
    {},
    {"prefix": b"k"},
    {"prefix": b"k1"},
    {"start": b"k1", "end": b"k3"},
    {"start": b"k2"},
    {"prefix": b"k", "end": b"k4"},
    {"key": b"k0"},
    {"key": b"k1"},
    {"key": b"n1"},
)


def fits(bounds: dict[str, Any], key: bytes) -> bool:
    if "key" in bounds:
        return bool(key == bounds["key"])
    return (
        key.startswith(bounds.get("prefix", b""))
        and key >= bounds.get("start", b"")
        and ("end" not in bounds or key < bounds["end"])
    )


@dataclass
class Stretch:
    """A range of revisions in which a client must miss no event."""

    since: int
    until: int
    events: list[Event] = field(default_factory=list)


class Program:
    def __init__(self, cluster: Any, name: str, within_us: int) -> None:
        self.cluster, self.random = cluster, random.Random(name)
        self.bounds = self.random.choice(BOUNDS)
        self.previous = self.random.random() < 0.8
        self.every_us = self.random.choice((5_000, 50_000, SLOWEST_US))
        self.probe: WatchProbe | None = None
        self.place = 0, 0  # its node and that node's generation
        self.woken = -1  # the wake-up count when it began to wait
        self.stretches: list[Stretch] = []
        cluster.at(self.random.randrange(within_us), self._poll)

    def _poll(self) -> None:
        self.cluster.at(1 + int(self.random.expovariate(1 / self.every_us)), self._poll)
        if self.random.random() < DISCONNECT_CHANCE or not self._is_connected():
            self._connect(self.random.randrange(len(self.cluster.nodes)))
        if self.probe is None or self.probe.woken == self.woken:
            return
        if not self.probe.early:
            self._read(self.random.choice((1, 3, 1000)))
        elif self.random.random() < 0.1:  # this node lags for too long
            self.probe = None

    def _is_connected(self) -> bool:
        node, life = self.place
        here = self.cluster.nodes[node]
        return self.probe is not None and here.alive and here.life == life

    def _connect(self, node: int) -> None:
        """Resume the watch. The first one starts from now or from any revision seen so far."""
        here = self.cluster.nodes[node]
        self.probe, self.woken = None, -1
        if not here.alive:
            return
        since = (
            self.stretches[-1].until
            if self.stretches
            else self.random.choice((None, 0, self.random.randrange(self.cluster.seen + 1)))
        )
        self.probe = WatchProbe(here.driver, since=since, previous=self.previous, **self.bounds)
        self.place = node, here.life
        if self.stretches:
            self.cluster.count("watch: went on")
        else:
            self.cluster.count("watch: begun")
            self._begin(self.probe.revision)

    def _begin(self, since: int) -> None:
        self.stretches.append(Stretch(since, since))

    def _read(self, most: int) -> None:
        """Read up to `most` events, and wait if there are no more."""
        assert self.probe is not None
        now = self.stretches[-1]
        try:
            for _ in range(most):
                event = self.probe.look()
                if event is None:
                    now.until = self.probe.revision
                    self.woken = self.probe.woken if self.probe.stand_by() else -1
                    return
                now.events.append(event)
                now.until = event.revision
        except CompactedError as error:
            if error.revision <= now.until:
                raise Violation(f"{self} got CompactedError for available history") from None
            if self.random.random() < 0.5:  # another node may have it still
                self.probe = None
                return
            self.cluster.count("watch: past gone")
            self._begin(error.revision)
            self.probe = None

    def finish(self, nodes: list[int]) -> None:
        """Read the remaining events, once these nodes have converged."""
        while not self.stretches or self.stretches[-1].until < self._newest(nodes[0]):
            if not self._is_connected() or self.place[0] not in nodes:
                self._connect(self.random.choice(nodes))
            self._read(1000)

    def _newest(self, node: int) -> int:
        return int(self.cluster.nodes[node].driver.core.kv.revision)

    # ------------------------------------------------------------------------------- final checks
    def told(self) -> int:
        return sum(len(s.events) for s in self.stretches)

    def check(self, replay: Replay, changes: Changes) -> None:
        for s in self.stretches:
            if any(s.since < high <= s.until for _, high in replay.gaps):
                raise Violation(f"{self} was not notified of lost changes after {s.since}")
            told = [
                (e.revision, {c.key: (c.previous, c.value) for c in e.changes})
                for e in s.events
                if not replay.lost(e.revision)
            ]
            expected = changes.between(s.since, s.until, self.bounds, self.previous)
            if told != expected:
                first = next(
                    (pair for pair in zip(told, expected, strict=False) if pair[0] != pair[1]),
                    (told[len(expected) :], expected[len(told) :]),
                )
                raise Violation(
                    f"{self} received {first[0]}, but the log has {first[1]}; it "
                    f"watched from {s.since} to {s.until}"
                )

    def __repr__(self) -> str:
        return f"watcher of {self.bounds or 'all keys'}"


class Changes:
    """The log's changes by revision, as the old and new value of each key."""

    def __init__(self, replay: Replay) -> None:
        self.at: dict[int, dict[bytes, tuple[bytes | None, bytes | None]]] = {}
        for key, revision, before, value in replay.changes():
            at = self.at.setdefault(revision, {})
            at[key] = at[key][0] if key in at else before, value
        self.revisions = sorted(self.at)

    def between(
        self, since: int, until: int, bounds: dict[str, Any], previous: bool
    ) -> list[tuple[int, Any]]:
        """Return the expected events. A key created and deleted in one revision has none."""
        found = []
        first, last = (bisect_right(self.revisions, r) for r in (since, until))
        for revision in self.revisions[first:last]:
            fit = {
                key: (before if previous else None, value)
                for key, (before, value) in self.at[revision].items()
                if (before, value) != (None, None) and fits(bounds, key)
            }
            if fit:
                found.append((revision, fit))
        return found
