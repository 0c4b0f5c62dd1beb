"""Watchers of simulated nodes: nodes die, take snapshots and lag, and nobody misses a change."""
from __future__ import annotations

import random

import pytest

from dengine.errors import CompactedError
from tests.core.clusters import SECOND, agreed, write
from tests.sim.watch_probe import WatchProbe

MS = 1000


@pytest.fixture
def make(make):
    """Likewise, with a history."""
    return lambda nodes, **options: make(nodes, **{"history_bytes": 1 << 20, **options})


class Follower:
    """Keeps a copy of some keys by what a watcher is given, at one node after the other. Each event
    has the values before, which the copy has to have: else one was lost, or came twice."""

    def __init__(self, cluster, **asked):
        self.cluster, self.asked = cluster, asked
        self.copy, self.last, self.begun, self.gaps = {}, 0, 0, 0
        self.seer, self.at = None, (0, 0)

    def fits(self, key):
        return (key == self.asked["key"] if "key" in self.asked else key.startswith(
            self.asked.get("prefix", b"")) and key >= self.asked.get("start", b""))

    def follow(self, node):
        """All that there is at this node now."""
        here = self.cluster.nodes[node]
        if not here.alive:
            return
        if self.seer is None or self.at != (node, here.life):
            since = self.seer.revision if self.seer is not None else 0
            self.seer, self.at = WatchProbe(here.driver, since=since, **self.asked), (node, here.life)
        if self.seer.early:                             # this node lags
            return
        try:
            while (event := self.seer.look()) is not None:
                assert event.revision > self.last
                self.last = event.revision
                for change in event.changes:
                    assert self.fits(change.key)
                    assert change.previous == self.copy.get(change.key), event
                    self.copy[change.key] = change.value
        except CompactedError as error:
            pin = here.driver.core.kv.pin()
            self.gaps += error.revision <= pin.revision
            self.copy = {key: value for key, value in pin.scan() if self.fits(key)}
            self.last = pin.revision
            self.seer = WatchProbe(here.driver, since=pin.revision, **self.asked)

    def check(self):
        """At the end, when all nodes agree."""
        for node in range(len(self.cluster.nodes)):
            self.follow(node)
            found = {key: value for key, value in self.copy.items() if value is not None}
            assert found == {key: value for key, value in self.cluster.items(node).items()
                             if self.fits(key)}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_nobody_misses_a_change_while_nodes_die(make, seed):
    rng = random.Random(seed)
    c = make(3, seed=seed, strategy=seed % 2, snapshot_entries=60, snapshot_keep_bytes=0,
             segment_bytes=16 << 10, history_bytes=(1 << 20) if seed % 3 else 16 << 10)
    c.until_us = c.now_us + 12 * SECOND
    c.load(6)
    asked = [{}, {"prefix": b"k"}, {"start": b"k3"}, {"key": b"k1"}, {"key": b"k2"}]
    watchers = [Follower(c, **asked[i % len(asked)]) for i in range(10)]
    while c.now_us < c.until_us:
        c.run_for(rng.randrange(200 * MS))
        for i, watcher in enumerate(watchers):
            if rng.random() < 0.5 / (1 + i % 4):        # some are slow
                watcher.follow(rng.randrange(3) if rng.random() < 0.1 else watcher.at[0])
        node = rng.randrange(3)
        if not c.nodes[node].alive:
            c.boot(node)
        elif rng.random() < 0.1 and all(n.alive for n in c.nodes):
            c.kill(node)
    for node in range(3):
        if not c.nodes[node].alive:
            c.boot(node)
    agreed(c)
    for watcher in watchers:
        watcher.check()
    assert sum(len(w.copy) for w in watchers) > 20


def test_a_jump_of_the_revision_ends_all_watches(make):
    """Also those that wait, and those that have seen all: acknowledged changes may be lost."""
    c = make(3, strategy=1)
    write(c, 5)
    assert c.run_until(c.settled, 5 * SECOND)
    seers = [WatchProbe(c.nodes[0].driver, prefix=prefix) for prefix in (b"k", b"other")]
    for seer in seers:
        assert seer.look() is None
    assert seers[0].stand_by()
    assert seers[1].stand_by()
    assert not seers[0].woken
    for node in (1, 2):
        c.kill(node, power=True)
    c.run_for(5 * SECOND)                               # node 0 leads no more
    for node in (1, 2):
        c.boot(node)
    assert c.run_until(lambda: c.settled() and seers[0].woken, 60 * SECOND)
    for seer in seers:
        assert seer.woken == 1
        with pytest.raises(CompactedError) as told:
            seer.look()
        assert told.value.revision > 10**9


def test_an_installed_snapshot_begins_the_history_anew(make):
    c = make(3, snapshot_entries=30, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    write(c, 5)
    node = next(i for i in range(3) if i != c.leader())
    c.kill(node)
    write(c, 200, node=c.leader())
    c.boot(node)
    seer = WatchProbe(c.nodes[node].driver)
    assert seer.look() is None
    assert seer.stand_by()
    assert c.run_until(lambda: c.counts.get("snapshot installed") and c.settled(), 15 * SECOND)
    assert seer.woken == 1
    with pytest.raises(CompactedError) as told:
        seer.look()
    later = WatchProbe(c.nodes[node].driver, since=told.value.revision)
    write(c, 1, node=c.leader())
    assert c.run_until(c.settled, 5 * SECOND)
    while (event := later.look()) is not None:
        last = event.revision
    assert last == 206


def test_only_those_are_woken_whom_a_change_concerns(make):
    c = make(1)
    driver = c.nodes[0].driver
    long = b"k0" * 700
    asked = [{"key": b"k0"}, {"key": b"k1"}, {"prefix": b"k"}, {"prefix": b"k0"}, {"prefix": b"x"},
             {"start": b"k1"}, {"end": b"k1"}, {"start": b"k0", "end": b"k00"}, {"prefix": long},
             {"prefix": long[:-2] + b"xx"}, {}]
    seers = [WatchProbe(driver, **each) for each in asked]

    def woken():
        for seer in seers:
            while seer.look() is not None:
                pass
            assert seer.stand_by()
        before = [seer.woken for seer in seers]
        yield
        yield [i for i, seer in enumerate(seers) if seer.woken > before[i]]

    for key, whom in ((b"k0", [0, 2, 3, 6, 7, 10]), (b"k1", [1, 2, 5, 10]), (b"a", [6, 10]),
                      (long + b"!", [2, 3, 6, 8, 10])):
        told = woken()
        next(told)
        put = c.put(0, key, b"v")
        assert c.run_until(lambda put=put: put.status >= 0, SECOND)
        assert next(told) == whom, key
