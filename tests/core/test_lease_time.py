"""Lease expiry follows the leaders' clocks and happens at the same entry on every node."""

from __future__ import annotations

import random

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.store.txn_builder import build_put
from tests.core.clusters import followers, wait_for

MS, SECOND = 1000, 1_000_000
OK, MISSING, CONFLICT = range(3)
LATE = 2000  # ms
DRIFT = 0.985  # lower bound of the clock rate


def grant(c, node, ttl, lease=0):
    request = c.grant(node, ttl, lease)
    assert wait_for(c, request) == [OK]
    return request


def lifetime_ms(c, node, lease, since, within_ms=9000):
    """Run until the lease expires on the node. Return the milliseconds since it was requested."""
    assert c.run_until(lambda: lease not in c.leases(node), within_ms * MS)
    return (c.now_us - since) / MS


def test_lease_expires_after_its_ttl_and_not_before(make):
    for nodes in (1, 3):
        c = make(nodes)
        for ttl in (1, 99, 100, 750, 3000):
            since = c.now_us
            took = lifetime_ms(c, c.leader(), grant(c, c.leader(), ttl).number, since)
            assert DRIFT * ttl <= took <= ttl + 200, (ttl, took)


def test_ttl_counts_from_the_grant_and_not_from_the_last_tick(make):
    """The leader timestamps the grant, whichever node receives it."""
    c = make(seed=3)
    grant(c, 0, 60_000)  # keeps the cluster clock running
    for node in (c.leader(), followers(c)[0]):
        for wait in range(0, 100, 9):
            c.run_for(wait * MS)
            since = c.now_us
            assert lifetime_ms(c, node, grant(c, node, 200).number, since) >= DRIFT * 200


def test_mass_expiry_does_not_pause_between_ticks(make):
    """A tick deletes 10,000 keys, and ticks are otherwise 100 ms apart."""
    c = make(1)
    for part in range(5):
        puts = [
            {"put": {"key": b"%d/%d" % (part, n), "value": b"", "ttl": 1}} for n in range(10_000)
        ]
        assert wait_for(c, c.txn(0, [], puts, [])) == [OK]
    assert c.states()[0]["keys"] == 50_000
    assert c.run_until(lambda: c.states()[0]["keys"] < 50_000, 2 * SECOND)
    assert c.run_until(lambda: c.states()[0]["keys"] == 0, 350 * MS)


def test_renewals_from_all_nodes(make):
    c = make()
    leases = [grant(c, node, 1000).number for node in (0, 1, 2, 0, 1, 2)]
    for _ in range(12):
        c.run_for(300 * MS)
        renewed = [c.renew(node, leases[node:5:3]) for node in range(3)]
        assert wait_for(c, *renewed) == [OK] * 3
        assert [r.there for r in renewed] == [leases[node:5:3] for node in range(3)]
    assert sorted(c.leases(0)) == sorted(leases[:5]), "the lease that was not renewed expires"
    gone = c.renew(1, [leases[5], 77, leases[0]])
    assert wait_for(c, gone) == [OK]
    assert gone.there == leases[:1]
    c.run_for(3 * SECOND)
    assert c.leases(0) == {}
    last = c.states()[c.leader()]["last"]
    gone = c.renew(0, leases)
    assert (wait_for(c, gone), gone.there) == ([OK], [])
    c.run_for(3 * SECOND)
    assert c.states()[c.leader()]["last"] == last, "no ticks without leases"


@pytest.mark.parametrize(("nodes", "node"), [(1, 0), (3, 0), (3, 1)])
def test_renewal_takes_as_long_as_a_write(stage, nodes, node):
    c = stage(nodes)
    lease, took = grant(c, node, 60_000).number, []
    for send in (lambda: c.put(node, b"k", b"v"), lambda: c.renew(node, [lease])):
        since = c.now_us
        for _ in range(200):
            assert wait_for(c, send()) == [OK]
        took.append(c.now_us - since)
    assert took[1] <= 1.1 * took[0]


def test_stream_of_renewals_takes_few_entries(make):
    """3,000 renewals a second, as for 10,000 leases of 10 s."""
    c = make(strategy=1)
    lease = grant(c, 0, 60_000).number
    last, renewals = c.states()[c.leader()]["last"], []
    for n in range(1000):
        renewals += [c.renew(n % 3, [lease]) for _ in range(9 if n == 0 else 3)]
        c.run_for(MS)
    assert {*wait_for(c, *renewals)} == {OK}
    assert c.states()[c.leader()]["last"] - last <= 130


def test_revoke_and_custom_lease_ids(make):
    c = make()
    assert grant(c, 1, 5000, 77).number == 77
    assert wait_for(c, c.grant(0, 5000, 77)) == [CONFLICT]
    own = [grant(c, node, 5000).number for node in range(3)]
    assert own == [2**52, 2**52 + 1, 2**52 + 2]
    assert wait_for(c, c.revoke(2, 77), c.revoke(0, 78)) == [OK, MISSING]
    assert sorted(c.leases(c.leader())) == own


@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
def test_new_leader_continues_the_cluster_clock(make, strategy):
    """A new leader never shortens a TTL, and the time of the election does not count."""
    for seed in range(4):
        c = make(strategy=strategy, seed=seed + 1)
        since = c.now_us
        lease = grant(c, c.leader(), 3000).number
        c.run_for(1000 * MS)
        old = c.leader()
        c.kill(old)
        assert c.run_until(lambda old=old, c=c: c.leader() not in (-1, old), 9 * SECOND)
        assert DRIFT * 3000 <= lifetime_ms(c, c.leader(), lease, since) <= 3000 + LATE
        c.boot(old)
        assert c.run_until(c.settled, 9 * SECOND)


@pytest.mark.parametrize("way", ["start", "install"])
def test_leases_are_included_in_snapshots(make, way):
    c = make(snapshot_entries=20, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    if way == "install":
        c.kill(node)
    for i in range(30):
        grant(c, c.leader(), 60_000 + i)
    for i in range(60):
        wait_for(c, c.put(c.leader(), b"more", b"%d" % i * 1000))
    if way == "start":
        c.kill(node)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    assert c.run_until(c.settled, 9 * SECOND)
    assert c.counts.get("snapshot installed", 0) - before == (way == "install")
    assert len(c.leases(node)) == 30
    assert c.leases(node) == c.leases(c.leader())
    assert grant(c, node, 1000).number == 2**52 + 30, "ids must not be reused"


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("old_runs", [0, 2], ids=["switch kept", "switch lost"])
def test_id_of_a_lost_lease_is_not_reused(stage, nodes, old_runs):
    """Otherwise its holder could renew or revoke another client's lease."""
    c = stage(nodes, strategy=1, interval_us=150 * MS, old=old_runs > 0)
    given = []
    for run in range(1, 5):
        c.run_for(SECOND)
        if run <= old_runs:
            assert c.cluster_version(c.leader()) == 1
            c.switch(2)
            assert c.run_until(lambda: c.cluster_version(c.leader()) == 2, SECOND)
        given.append(grant(c, c.leader(), 60_000).number)
        for node in range(nodes):
            c.kill(node, power=True)
            c.nodes[node].old = run < old_runs
        c.start()
        assert c.run_until(c.settled, 9 * SECOND)
        assert given[-1] not in c.leases(c.leader())
    assert len(set(given)) == len(given)


def test_cluster_clock_stops_without_a_leader(make):
    """This gives lease holders time to renew once a leader is elected."""
    for seed in range(3):
        c = make(seed=seed + 1)
        lease = grant(c, c.leader(), 3000).number
        pairs = [(0, 1), (0, 2), (1, 2)]
        for a, b in pairs:
            c.cut(a, b)
        c.run_for(6 * SECOND)
        for a, b in pairs:
            c.heal(a, b)
        since = c.now_us
        assert c.run_until(c.settled, 9 * SECOND)
        assert lifetime_ms(c, c.leader(), lease, since) >= 2000


def test_renewal_lost_in_a_leader_change_is_retried(make):
    """Otherwise the holder would be told that its lease lasts longer than it does."""
    for wait in range(0, 100, 20):
        c = make(seed=wait + 1)
        c.run_for(wait * MS)
        old = c.leader()
        lease = grant(c, old, 9000).number
        c.run_for(3 * SECOND)
        for node in followers(c):
            c.cut(old, node)
        renewed = c.renew(old, [lease], 20 * SECOND)
        c.run_for(3 * SECOND)
        for node in range(3):
            c.heal(old, node) if node != old else None
        assert wait_for(c, renewed) == [OK]
        assert c.leases(old)[lease][1] - c.time(old) >= 8900


def test_timed_out_renewal_is_not_forwarded(make):
    """The next leader would receive a renewal without leases and close the connection."""
    c = make()
    lease = grant(c, c.leader(), 60_000).number
    node = followers(c)[0]
    others = [other for other in range(3) if other != node]
    for other in others:
        c.cut(node, other)
    c.run_for(3 * SECOND)
    assert wait_for(c, c.renew(node, [lease], 100 * MS)) == [Status.UNAVAILABLE]
    for other in others:
        c.heal(node, other)
    c.run_for(3 * SECOND)
    renewed = c.renew(node, [lease])
    assert (wait_for(c, renewed), renewed.there) == ([OK], [lease])


def test_full_disk_does_not_expire_a_renewed_lease(make):
    """The cluster clock stops once there is no space for renewals, which fill the reserve here."""
    c = make(1, segment_bytes=16 << 10)
    lease = grant(c, 0, 2000).number
    c.fill(0, 0)
    for i in range(200):
        c.put(0, b"k%d" % i, bytes(500), 1000)
    renewed = []
    for _ in range(12):
        renewed.append(c.renew(0, [lease] * 1500, 60 * SECOND))
        c.run_for(500 * MS)
    assert 3 < sum(r.status == OK for r in renewed) < 9
    c.run_for(5 * SECOND)
    assert lease in c.leases(0)
    c.free(0)
    assert wait_for(c, *renewed) == [OK] * 12
    assert renewed[-1].there


class History:
    """A seeded random sequence of grants, renewals, kills and pauses."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng = cluster, random.Random(seed)
        self.held = {}  # id -> (TTL, time of the last confirmed request)
        self.keys = {}  # key -> (lease, 0) or (TTL, request time)

    def step(self):
        c, what, node = self.cluster, self.rng.random(), self.rng.randrange(3)
        if not c.nodes[node].alive:
            pass
        elif what < 0.15:
            self.put(node)
        elif what < 0.35:
            since, ttl = c.now_us, self.rng.choice([500, 1500, 4000])
            request = c.grant(node, ttl)
            if wait_for(c, request) == [OK]:
                self.held[request.number] = ttl, since
        elif what < 0.6 and self.held:
            since = c.now_us
            some = self.rng.randrange(1, len(self.held) + 1)
            renewed = c.renew(node, self.rng.sample(sorted(self.held), some))
            if wait_for(c, renewed) == [OK]:
                self.held |= {id: (self.held[id][0], since) for id in renewed.there}
        elif what < 0.65:
            c.pause(node, self.rng.randrange(2000) * MS)
        elif what < 0.7 and all(n.alive for n in c.nodes):
            c.kill(node, self.rng.random() < 0.5)
            c.at(self.rng.randrange(1, 2000) * MS, lambda: c.boot(node))
        for _ in range(self.rng.randrange(8)):
            c.run_for(50 * MS)
            self.check()

    def put(self, node):
        """Put a key with either its own TTL or a lease."""
        key, since, ttl = b"%d" % len(self.keys), self.cluster.now_us, None
        lease = self.rng.choice([None, *self.held])
        if lease is None:
            ttl = self.rng.choice([500, 2500])
        put = self.cluster.write(node, build_put(key, b"v", ttl=ttl and ttl / 1000, lease=lease))
        if wait_for(self.cluster, put) == [OK]:
            self.keys[key] = (lease, 0) if ttl is None else (ttl, since)

    def check(self):
        """Assert that no lease expires before its TTL has elapsed since the last confirmed
        renewal."""
        c, leader = self.cluster, self.cluster.leader()
        state = c.states()[leader] if leader >= 0 else {}
        if state and state["lease_ms"] and state["applied"] == state["commit"]:
            live = c.leases(leader)
            for id, (ttl, since) in self.held.items():
                assert id in live or (c.now_us - since) / MS >= DRIFT * ttl, id
            items = c.items(leader)
            for key, (ttl, since) in self.keys.items():
                if since == 0:  # on a lease: exists exactly as long as the lease
                    assert (key in items) == (ttl in live), key
                else:
                    assert key in items or (c.now_us - since) / MS >= DRIFT * ttl, key


@pytest.mark.long
def test_random_lease_histories(make):
    """Every lease eventually expires on all nodes."""
    for seed in range(30):
        c = make(
            seed=seed + 1,
            strategy=seed % 2,
            snapshot_entries=30 if seed % 3 else 10_000,
            snapshot_keep_bytes=0,
            segment_bytes=16 << 10,
        )
        history = History(c, seed)
        for _ in range(60):
            history.step()
        assert c.run_until(c.settled, 20 * SECOND)
        assert history.held
        assert history.keys
        c.run_for((4000 + LATE) * MS)
        assert [c.leases(node) for node in range(3)] == [{}] * 3
        assert [c.items(node) for node in range(3)] == [{}] * 3
