"""Watches on simulated nodes miss no change despite crashes, snapshots and lag."""

from __future__ import annotations

import random

import pytest

from dengine.errors import CompactedError
from tests.core.clusters import SECOND, converge, write
from tests.sim.watch_probe import WatchProbe, apply_put

MS = 1000


@pytest.fixture
def make(make):
    """Cluster factory that retains a change history."""
    return lambda nodes, **options: make(nodes, **{"history_bytes": 1 << 20, **options})


class Mirror:
    """Mirrors a key range from watch events, switching between nodes. Each event's previous values
    must match the mirror, which detects lost and duplicate events."""

    def __init__(self, cluster, **spec):
        self.cluster, self.spec = cluster, spec
        self.copy, self.last, self.begun, self.gaps = {}, 0, 0, 0
        self.watch, self.at = None, (0, 0)

    def matches(self, key):
        return (
            key == self.spec["key"]
            if "key" in self.spec
            else key.startswith(self.spec.get("prefix", b"")) and key >= self.spec.get("start", b"")
        )

    def follow(self, node):
        """Consume all events that the node currently has."""
        here = self.cluster.nodes[node]
        if not here.alive:
            return
        if self.watch is None or self.at != (node, here.life):
            since = self.watch.revision if self.watch is not None else 0
            self.watch = WatchProbe(here.driver, since=since, **self.spec)
            self.at = (node, here.life)
        if self.watch.early:  # this node lags
            return
        try:
            while (event := self.watch.look()) is not None:
                assert event.revision > self.last
                self.last = event.revision
                for change in event.changes:
                    assert self.matches(change.key)
                    assert change.previous == self.copy.get(change.key), event
                    self.copy[change.key] = change.value
        except CompactedError as error:
            pin = here.driver.core.kv.pin()
            self.gaps += error.revision <= pin.revision
            self.copy = {key: value for key, value in pin.scan() if self.matches(key)}
            self.last = pin.revision
            self.watch = WatchProbe(here.driver, since=pin.revision, **self.spec)

    def check(self):
        """Compare the mirror with every node. Call this once the cluster has converged."""
        for node in range(len(self.cluster.nodes)):
            self.follow(node)
            found = {key: value for key, value in self.copy.items() if value is not None}
            assert found == {
                key: value for key, value in self.cluster.items(node).items() if self.matches(key)
            }


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_no_change_is_missed_while_nodes_crash(make, seed):
    rng = random.Random(seed)
    c = make(
        3,
        seed=seed,
        strategy=seed % 2,
        snapshot_entries=60,
        snapshot_keep_bytes=0,
        segment_bytes=16 << 10,
        history_bytes=(1 << 20) if seed % 3 else 16 << 10,
    )
    c.until_us = c.now_us + 12 * SECOND
    c.load(6)
    spec = [{}, {"prefix": b"k"}, {"start": b"k3"}, {"key": b"k1"}, {"key": b"k2"}]
    watchers = [Mirror(c, **spec[i % len(spec)]) for i in range(10)]
    while c.now_us < c.until_us:
        c.run_for(rng.randrange(200 * MS))
        for i, watcher in enumerate(watchers):
            if rng.random() < 0.5 / (1 + i % 4):  # some are slow
                watcher.follow(rng.randrange(3) if rng.random() < 0.1 else watcher.at[0])
        node = rng.randrange(3)
        if not c.nodes[node].alive:
            c.boot(node)
        elif rng.random() < 0.1 and all(n.alive for n in c.nodes):
            c.kill(node)
    for node in range(3):
        if not c.nodes[node].alive:
            c.boot(node)
    converge(c)
    for watcher in watchers:
        watcher.check()
    assert sum(len(w.copy) for w in watchers) > 20


def test_revision_jump_ends_all_watches(make):
    """This includes waiting and up-to-date watches, since acknowledged changes may have been
    lost."""
    c = make(3, strategy=1)
    write(c, 5)
    assert c.run_until(c.settled, 5 * SECOND)
    watches = [WatchProbe(c.nodes[0].driver, prefix=prefix) for prefix in (b"k", b"other")]
    for watch in watches:
        assert watch.look() is None
    assert watches[0].stand_by()
    assert watches[1].stand_by()
    assert not watches[0].woken
    for node in (1, 2):
        c.kill(node, power=True)
    c.run_for(5 * SECOND)  # node 0 steps down
    for node in (1, 2):
        c.boot(node)
    assert c.run_until(lambda: c.settled() and watches[0].woken, 60 * SECOND)
    for watch in watches:
        assert watch.woken == 1
        with pytest.raises(CompactedError) as raised:
            watch.look()
        assert raised.value.revision > 10**9


def test_installed_snapshot_resets_the_history(make):
    c = make(3, snapshot_entries=30, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    write(c, 5)
    node = next(i for i in range(3) if i != c.leader())
    c.kill(node)
    write(c, 200, node=c.leader())
    c.boot(node)
    watch = WatchProbe(c.nodes[node].driver)
    assert watch.look() is None
    assert watch.stand_by()
    assert c.run_until(lambda: c.counts.get("snapshot installed") and c.settled(), 15 * SECOND)
    assert watch.woken == 1
    with pytest.raises(CompactedError) as raised:
        watch.look()
    later = WatchProbe(c.nodes[node].driver, since=raised.value.revision)
    write(c, 1, node=c.leader())
    assert c.run_until(c.settled, 5 * SECOND)
    while (event := later.look()) is not None:
        last = event.revision
    assert last == 206


def test_change_wakes_only_matching_watchers(make):
    c = make(1)
    driver = c.nodes[0].driver
    long = b"k0" * 700
    spec = [
        {"key": b"k0"},
        {"key": b"k1"},
        {"prefix": b"k"},
        {"prefix": b"k0"},
        {"prefix": b"x"},
        {"start": b"k1"},
        {"end": b"k1"},
        {"start": b"k0", "end": b"k00"},
        {"prefix": long},
        {"prefix": long[:-2] + b"xx"},
        {},
    ]
    watches = [WatchProbe(driver, **each) for each in spec]

    def woken():
        for watch in watches:
            while watch.look() is not None:
                pass
            assert watch.stand_by()
        before = [watch.woken for watch in watches]
        yield
        yield [i for i, watch in enumerate(watches) if watch.woken > before[i]]

    for key, expected in (
        (b"k0", [0, 2, 3, 6, 7, 10]),
        (b"k1", [1, 2, 5, 10]),
        (b"a", [6, 10]),
        (long + b"!", [2, 3, 6, 8, 10]),
    ):
        probe = woken()
        next(probe)
        put = c.put(0, key, b"v")
        assert c.run_until(lambda put=put: put.status >= 0, SECOND)
        assert next(probe) == expected, key


def test_backlog_is_kept_for_a_watcher_that_has_yet_to_be_woken(make):
    """Between a change and its notification, another thread can read it and wait again."""
    driver = make(1, history_bytes=16 << 10).nodes[0].driver
    early, late = (WatchProbe(driver, key=b"k") for _ in range(2))
    assert late.stand_by()
    apply_put(driver, b"k", b"v")
    apply_put(driver, b"large", bytes(20 << 10))
    assert early.look().revision == 1
    assert (early.look(), early.stand_by(), late.woken) == (None, True, 0)
    assert late.look().revision == 1
