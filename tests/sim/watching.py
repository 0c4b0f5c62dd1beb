"""Programs that watch keys while the cluster meets its faults; and whether each of them was told
what the log says.

A watch is lost with its node, and now and then for no reason. Its program then goes on from its
revision at another node, as clients do. What a program does follows from a number of its own, so
that it changes nothing of what else happens in the run.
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
from tests.sim.seer import Seer

SLOWEST_US = 300_000            # mean time between two looks of the slowest program
LOST = 0.01                     # of its looks find the connection broken
BOUNDS: tuple[dict[str, bytes], ...] = (
    {}, {"prefix": b"k"}, {"prefix": b"k1"}, {"start": b"k1", "end": b"k3"}, {"start": b"k2"},
    {"prefix": b"k", "end": b"k4"}, {"key": b"k0"}, {"key": b"k1"}, {"key": b"n1"})


def fits(bounds: dict[str, Any], key: bytes) -> bool:
    if "key" in bounds:
        return bool(key == bounds["key"])
    return key.startswith(bounds.get("prefix", b"")) and key >= bounds.get("start", b"") and (
        "end" not in bounds or key < bounds["end"])


@dataclass
class Stretch:
    """From one revision to another, between which a program may miss nothing."""

    since: int
    until: int
    events: list[Event] = field(default_factory=list)


class Program:
    def __init__(self, cluster: Any, name: str, within_us: int) -> None:
        self.cluster, self.random = cluster, random.Random(name)
        self.bounds = self.random.choice(BOUNDS)
        self.previous = self.random.random() < 0.8
        self.every_us = self.random.choice((5_000, 50_000, SLOWEST_US))
        self.seer: Seer | None = None
        self.place = 0, 0                       # its node, and which life of it
        self.woken = -1                         # how often it had been when it began to wait
        self.stretches: list[Stretch] = []
        cluster.at(self.random.randrange(within_us), self._act)

    def _act(self) -> None:
        self.cluster.at(1 + int(self.random.expovariate(1 / self.every_us)), self._act)
        if self.random.random() < LOST or not self._is_connected():
            self._connect(self.random.randrange(len(self.cluster.nodes)))
        if self.seer is None or self.seer.woken == self.woken:
            return
        if not self.seer.early:
            self._read(self.random.choice((1, 3, 1000)))
        elif self.random.random() < 0.1:        # this node lags for too long
            self.seer = None

    def _is_connected(self) -> bool:
        node, life = self.place
        here = self.cluster.nodes[node]
        return self.seer is not None and here.alive and here.life == life

    def _connect(self, node: int) -> None:
        """From where it was; at first from now, or from any revision that somebody has seen."""
        here = self.cluster.nodes[node]
        self.seer, self.woken = None, -1
        if not here.alive:
            return
        since = self.stretches[-1].until if self.stretches else self.random.choice(
            (None, 0, self.random.randrange(self.cluster.seen + 1)))
        self.seer = Seer(here.driver, since=since, previous=self.previous, **self.bounds)
        self.place = node, here.life
        if self.stretches:
            self.cluster.count("watch: went on")
        else:
            self.cluster.count("watch: begun")
            self._begin(self.seer.revision)

    def _begin(self, since: int) -> None:
        self.stretches.append(Stretch(since, since))

    def _read(self, most: int) -> None:
        """So many events; where there are no more, it waits."""
        assert self.seer is not None
        now = self.stretches[-1]
        try:
            for _ in range(most):
                event = self.seer.look()
                if event is None:
                    now.until = self.seer.revision
                    self.woken = self.seer.woken if self.seer.stand_by() else -1
                    return
                now.events.append(event)
                now.until = event.revision
        except CompactedError as error:
            if error.revision <= now.until:
                raise Violation(f"{self} is told that its past is gone, and it is there") from None
            if self.random.random() < 0.5:      # another node may have it still
                self.seer = None
                return
            self.cluster.count("watch: past gone")
            self._begin(error.revision)
            self.seer = None

    def finish(self, nodes: list[int]) -> None:
        """All of these agree, and nothing happens any more: reads what there is."""
        while not self.stretches or self.stretches[-1].until < self._newest(nodes[0]):
            if not self._is_connected() or self.place[0] not in nodes:
                self._connect(self.random.choice(nodes))
            self._read(1000)

    def _newest(self, node: int) -> int:
        return int(self.cluster.nodes[node].driver.core.kv.revision)

    # ------------------------------------------------------------------------------ the reckoning
    def told(self) -> int:
        return sum(len(s.events) for s in self.stretches)

    def check(self, replay: Replay, changes: Changes) -> None:
        for s in self.stretches:
            if any(s.since < high <= s.until for _, high in replay.gaps):
                raise Violation(f"{self} is not told that changes are lost after {s.since}")
            told = [(e.revision, {c.key: (c.previous, c.value) for c in e.changes})
                    for e in s.events if not replay.lost(e.revision)]
            owed = changes.between(s.since, s.until, self.bounds, self.previous)
            if told != owed:
                first = next((pair for pair in zip(told, owed, strict=False)
                              if pair[0] != pair[1]), (told[len(owed):], owed[len(told):]))
                raise Violation(f"{self} is told {first[0]}, the log has {first[1]}; it watched "
                                f"from {s.since} to {s.until}")

    def __repr__(self) -> str:
        return f"who watches {self.bounds or 'all keys'}"


class Changes:
    """What the log changed, by revision: of each key the value before and the new one."""

    def __init__(self, replay: Replay) -> None:
        self.at: dict[int, dict[bytes, tuple[bytes | None, bytes | None]]] = {}
        for key, revision, before, value in replay.changes():
            at = self.at.setdefault(revision, {})
            at[key] = at[key][0] if key in at else before, value
        self.revisions = sorted(self.at)

    def between(self, since: int, until: int, bounds: dict[str, Any],
                previous: bool) -> list[tuple[int, Any]]:
        """What a watch owes: a key that came and went within one revision does not count."""
        found = []
        first, last = (bisect_right(self.revisions, r) for r in (since, until))
        for revision in self.revisions[first:last]:
            fit = {key: (before if previous else None, value)
                   for key, (before, value) in self.at[revision].items()
                   if (before, value) != (None, None) and fits(bounds, key)}
            if fit:
                found.append((revision, fit))
        return found
