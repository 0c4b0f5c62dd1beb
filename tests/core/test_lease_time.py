"""When leases end: by the clocks of those who led, on all nodes at the same entry."""
from __future__ import annotations

import random

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.store.txn_builder import build_put
from tests.core.clusters import done, followers

MS, SECOND = 1000, 1_000_000
OK, MISSING, CONFLICT = range(3)
LATE = 2000                 # ms
DRIFT = 0.985               # of the clocks


def grant(c, node, ttl, lease=0):
    made = c.grant(node, ttl, lease)
    assert done(c, made) == [OK]
    return made


def lives_for(c, node, lease, asked, within_ms=9000):
    """How many ms after it was asked for a lease ends there."""
    assert c.run_until(lambda: lease not in c.leases(node), within_ms * MS)
    return (c.now_us - asked) / MS


def test_a_lease_ends_after_its_ttl_and_not_before(make):
    for nodes in (1, 3):
        c = make(nodes)
        for ttl in (1, 99, 100, 750, 3000):
            asked = c.now_us
            took = lives_for(c, c.leader(), grant(c, c.leader(), ttl).number, asked)
            assert DRIFT * ttl <= took <= ttl + 200, (ttl, took)


def test_it_counts_from_the_entry_and_not_from_a_tick(make):
    """Whoever is asked, and when: the leader stamps it."""
    c = make(seed=3)
    grant(c, 0, 60_000)                         # time goes on
    for node in (c.leader(), followers(c)[0]):
        for wait in range(0, 100, 9):
            c.run_for(wait * MS)
            asked = c.now_us
            assert lives_for(c, node, grant(c, node, 200).number, asked) >= DRIFT * 200


def test_renewals_of_all_nodes_go_with_the_ticks(make):
    c = make()
    leases = [grant(c, node, 1000).number for node in (0, 1, 2, 0, 1, 2)]
    last = c.states()[c.leader()]["last"]
    for _ in range(12):
        c.run_for(300 * MS)
        renewed = [c.renew(node, leases[node:5:3]) for node in range(3)]
        assert done(c, *renewed) == [OK] * 3
        assert [r.there for r in renewed] == [leases[node:5:3] for node in range(3)]
    assert sorted(c.leases(0)) == sorted(leases[:5]), "one was left to its time"
    assert c.states()[c.leader()]["last"] - last <= 12 * 5, "nothing but ticks"
    gone = c.renew(1, [leases[5], 77, leases[0]])
    assert done(c, gone) == [OK]
    assert gone.there == leases[:1]
    c.run_for(3 * SECOND)
    assert c.leases(0) == {}
    last = c.states()[c.leader()]["last"]
    gone = c.renew(0, leases)
    assert (done(c, gone), gone.there) == ([OK], [])
    c.run_for(3 * SECOND)
    assert c.states()[c.leader()]["last"] == last, "time stands still"


def test_a_lease_is_ended_and_its_id_may_be_chosen(make):
    c = make()
    assert grant(c, 1, 5000, 77).number == 77
    assert done(c, c.grant(0, 5000, 77)) == [CONFLICT]
    own = [grant(c, node, 5000).number for node in range(3)]
    assert own == [2**52, 2**52 + 1, 2**52 + 2]
    assert done(c, c.revoke(2, 77), c.revoke(0, 78)) == [OK, MISSING]
    assert sorted(c.leases(c.leader())) == own


@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
def test_a_new_leader_goes_on_with_the_time(make, strategy):
    """What one promised no other one cuts short, and the time of an election does not count."""
    for seed in range(4):
        c = make(strategy=strategy, seed=seed + 1)
        asked = c.now_us
        lease = grant(c, c.leader(), 3000).number
        c.run_for(1000 * MS)
        old = c.leader()
        c.kill(old)
        assert c.run_until(lambda old=old, c=c: c.leader() not in (-1, old), 9 * SECOND)
        assert DRIFT * 3000 <= lives_for(c, c.leader(), lease, asked) <= 3000 + LATE
        c.boot(old)
        assert c.run_until(c.settled, 9 * SECOND)


@pytest.mark.parametrize("way", ["start", "install"])
def test_leases_are_part_of_a_snapshot(make, way):
    c = make(snapshot_entries=20, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    if way == "install":
        c.kill(node)
    for i in range(30):
        grant(c, c.leader(), 60_000 + i)
    for i in range(60):
        done(c, c.put(c.leader(), b"more", b"%d" % i * 1000))
    if way == "start":
        c.kill(node)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    assert c.run_until(c.settled, 9 * SECOND)
    assert c.counts.get("snapshot installed", 0) - before == (way == "install")
    assert len(c.leases(node)) == 30
    assert c.leases(node) == c.leases(c.leader())
    assert grant(c, node, 1000).number == 2**52 + 30, "no id comes twice"


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("switch_lost", [False, True], ids=["switch kept", "switch lost"])
def test_the_id_of_a_lease_that_was_lost_is_not_given_again(stage, nodes, switch_lost):
    """Its holder would renew and end the lease of another one."""
    c = stage(nodes, strategy=1, interval_us=150 * MS)
    given = [] if switch_lost else [grant(c, 0, 60_000).number]
    for _ in range(3):
        c.run_for(SECOND)
        given.append(grant(c, c.leader(), 60_000).number)
        for node in range(nodes):
            c.kill(node, power=True)
        c.start()
        assert c.run_until(c.settled, 9 * SECOND)
        assert given[-1] not in c.leases(c.leader())
        assert c.level(c.leader()) == (1 if switch_lost else 2)
    assert len(set(given)) == len(given)


def test_time_stands_still_while_nobody_leads(make):
    """So that whoever holds a lease has time to renew it then."""
    for seed in range(3):
        c = make(seed=seed + 1)
        lease = grant(c, c.leader(), 3000).number
        pairs = [(0, 1), (0, 2), (1, 2)]
        for a, b in pairs:
            c.cut(a, b)
        c.run_for(6 * SECOND)
        for a, b in pairs:
            c.heal(a, b)
        asked = c.now_us
        assert c.run_until(c.settled, 9 * SECOND)
        assert lives_for(c, c.leader(), lease, asked) >= 2000


def test_a_renewal_that_is_lost_with_the_lead_is_asked_for_again(make):
    """Or its holder would be told of time that the lease has not."""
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
        assert done(c, renewed) == [OK]
        assert c.leases(old)[lease][1] - c.time(old) >= 8900


def test_a_renewal_that_nobody_waits_for_any_more_is_not_asked_for(make):
    """The next leader would find no lease in it, and break the connection."""
    c = make()
    lease = grant(c, c.leader(), 60_000).number
    node = followers(c)[0]
    others = [other for other in range(3) if other != node]
    for other in others:
        c.cut(node, other)
    c.run_for(3 * SECOND)
    assert done(c, c.renew(node, [lease], 100 * MS)) == [Status.UNAVAILABLE]
    for other in others:
        c.heal(node, other)
    c.run_for(3 * SECOND)
    renewed = c.renew(node, [lease])
    assert (done(c, renewed), renewed.there) == ([OK], [lease])


def test_a_full_disk_ends_no_lease_that_is_renewed(make):
    """Time stands still once it has no room for renewals, which fill the reserve here."""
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
    assert done(c, *renewed) == [OK] * 12
    assert renewed[-1].there


class History:
    """From a seed: grants, renewals, kills, pauses."""

    def __init__(self, cluster, seed):
        self.cluster, self.chance = cluster, random.Random(seed)
        self.held = {}                          # id -> TTL, when it was surely asked for last
        self.keys = {}                          # key -> its lease, or TTL and when it was asked for

    def step(self):
        c, what, node = self.cluster, self.chance.random(), self.chance.randrange(3)
        if not c.nodes[node].alive:
            pass
        elif what < 0.15:
            self.put(node)
        elif what < 0.35:
            asked, ttl = c.now_us, self.chance.choice([500, 1500, 4000])
            made = c.grant(node, ttl)
            if done(c, made) == [OK]:
                self.held[made.number] = ttl, asked
        elif what < 0.6 and self.held:
            asked = c.now_us
            some = self.chance.randrange(1, len(self.held) + 1)
            renewed = c.renew(node, self.chance.sample(sorted(self.held), some))
            if done(c, renewed) == [OK]:
                self.held |= {id: (self.held[id][0], asked) for id in renewed.there}
        elif what < 0.65:
            c.pause(node, self.chance.randrange(2000) * MS)
        elif what < 0.7 and all(n.alive for n in c.nodes):
            c.kill(node, self.chance.random() < 0.5)
            c.at(self.chance.randrange(1, 2000) * MS, lambda: c.boot(node))
        for _ in range(self.chance.randrange(8)):
            c.run_for(50 * MS)
            self.look()

    def put(self, node):
        """A key that ends by itself, or with a lease."""
        key, asked, ttl = b"%d" % len(self.keys), self.cluster.now_us, None
        lease = self.chance.choice([None, *self.held])
        if lease is None:
            ttl = self.chance.choice([500, 2500])
        put = self.cluster.write(node, build_put(key, b"v", ttl=ttl and ttl / 1000, lease=lease))
        if done(self.cluster, put) == [OK]:
            self.keys[key] = (lease, 0) if ttl is None else (ttl, asked)

    def look(self):
        """No lease ends before its time is over, since somebody was told that it was renewed."""
        c, leader = self.cluster, self.cluster.leader()
        state = c.states()[leader] if leader >= 0 else {}
        if state and state["lease_ms"] and state["applied"] == state["commit"]:
            there = c.leases(leader)
            for id, (ttl, asked) in self.held.items():
                assert id in there or (c.now_us - asked) / MS >= DRIFT * ttl, id
            items = c.items(leader)
            for key, (ttl, asked) in self.keys.items():
                if asked == 0:                  # on a lease: gone if and only if that is
                    assert (key in items) == (ttl in there), key
                else:
                    assert key in items or (c.now_us - asked) / MS >= DRIFT * ttl, key


def test_histories_of_leases(make):
    """And each ends at last, on all nodes."""
    for seed in range(30):
        c = make(seed=seed + 1, strategy=seed % 2, snapshot_entries=30 if seed % 3 else 10_000,
                 snapshot_keep_bytes=0, segment_bytes=16 << 10)
        history = History(c, seed)
        for _ in range(60):
            history.step()
        assert c.run_until(c.settled, 20 * SECOND)
        assert history.held
        assert history.keys
        c.run_for((4000 + LATE) * MS)
        assert [c.leases(node) for node in range(3)] == [{}] * 3
        assert [c.items(node) for node in range(3)] == [{}] * 3
