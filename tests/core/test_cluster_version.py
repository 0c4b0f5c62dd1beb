"""Old data rises to the live cluster version, and old logs replay by the rules of their own."""

from __future__ import annotations

import itertools

import pytest

from dengine._api.locks import Name
from dengine._core.base.interfaces import Status
from dengine._core.node.status import is_replica
from tests.core.clusters import SECOND, converge, followers, wait_for, write

OK = Status.OK
RISE = "the cluster version was raised to 5"


def upgrade(c, *nodes):
    for node in nodes:
        c.stop(node)
        c.nodes[node].old = False
    for node in nodes:
        c.boot(node)


def versions(c):
    return [c.cluster_version(i) for i in range(len(c.nodes))]


def rises(c):
    return [sum(RISE in line for line in node.driver.core.warnings) for node in c.nodes]


@pytest.mark.parametrize("nodes", [1, 3])
def test_new_cluster_starts_at_the_live_version_in_silence(make, nodes):
    c = make(nodes)
    assert (versions(c), rises(c)) == ([5] * nodes, [0] * nodes)


@pytest.mark.parametrize("version", [1, 2, 3, 4])
@pytest.mark.parametrize("nodes", [1, 3])
def test_old_data_rises_and_is_reported_once(make, nodes, version):
    c = make(nodes, version=version)
    write(c, 5)
    assert set(versions(c)) <= {1, version}
    for reports in (1, 0):
        upgrade(c, *range(nodes))
        assert converge(c).revision == 5
        assert (versions(c), rises(c)) == ([5] * nodes, [reports] * nodes)


def test_absent_member_does_not_hold_back_the_rise(make):
    c = make(version=3)
    c.kill(2)
    upgrade(c, 0, 1)
    assert wait_for(c, c.put(0, b"k", b"v")) == [OK]
    assert c.cluster_version(0) == 5
    c.boot(2)
    converge(c)
    assert versions(c) == [5] * 3


def test_follower_of_an_old_leader_replicates_but_does_not_write(make):
    """Below version 4, the scope of a token's write would not be checked by all nodes."""
    c = make(version=3)
    leader, (node, other) = c.leader(), followers(c)
    upgrade(c, node)
    assert not c.run_until(lambda: is_replica(c.nodes[node].driver), SECOND), "it is never ready"
    c.kill(other)
    write(c, 5, node=leader)  # with the upgraded node in the majority
    assert wait_for(c, c.put(node, b"k", b"v", timeout_us=SECOND)) == [Status.NOT_PROPOSED]
    assert c.items(node) == c.items(leader)
    waiting = c.put(node, b"k", b"w")
    c.switch(5)
    assert wait_for(c, waiting) == [OK]
    assert is_replica(c.nodes[node].driver)


def test_old_store_on_a_full_disk_rises_and_deletes(make):
    c = make(1, version=1, segment_bytes=16 << 10)
    c.fill(0, 0)
    full = [Status.NO_SPACE]
    assert c.run_until(lambda: wait_for(c, c.put(0, b"k", b"v" * 4000)) == full, 5 * SECOND)
    upgrade(c, 0)
    assert wait_for(c, c.delete(0, b"k")) == [OK]
    assert versions(c) == [5]


@pytest.mark.parametrize("version", [1, 3, 5])
def test_snapshots_have_the_current_format_and_keep_the_version(make, version):
    """This holds both for an installed snapshot and for one loaded at startup."""
    c = make(version=version, snapshot_entries=10, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    c.kill(node)
    write(c, 60, node=c.leader(), size=2000)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    converge(c)
    assert c.counts["snapshot installed"] > before
    assert versions(c) == [version] * 3
    for i in range(3):
        c.stop(i)
        c.boot(i)
        assert c.cluster_version(i) == version
        assert c.nodes[i].disk.read(f"/node/snapshot/{c.snapshots(i)[-1]}")[8:12] == b"\5\0\0\0"
    converge(c)


def replayed(c):
    """Restart a single node with this release, and return its items."""
    before = c.items(0)
    upgrade(c, 0)
    assert c.run_until(c.settled, 5 * SECOND)
    assert (versions(c), c.items(0)) == ([5], before)
    return before


@pytest.mark.parametrize(("version", "status"), [(2, OK), (3, Status.LOCK_KEY)])
def test_replay_protects_the_key_of_a_lock_from_version_3(make, version, status):
    c = make(1, version=version)
    keys = [Name(name).key(7) for name in (b"a", b"b")]
    then = [{"put": {"key": key, "value": b"", "lease": 7}} for key in keys]
    assert wait_for(c, c.grant(0, 60_000, 7), c.txn(0, [], then, [])) == [OK, OK]
    deletes = c.delete(0, keys[0]), c.txn(0, [], [{"delete": {"key": keys[1]}}], [])
    assert wait_for(c, *deletes) == [status] * 2
    assert len(replayed(c)) == (0 if status == OK else 2)
    assert wait_for(c, c.txn(0, [], then if status == OK else [], [])) == [OK]
    assert wait_for(c, c.delete(0, keys[0])) == [Status.LOCK_KEY]


@pytest.mark.parametrize(("version", "status"), [(2, Status.TOO_MUCH), (3, OK)])
def test_replay_limits_results_by_their_estimate_below_version_3(make, version, status):
    c = make(1, version=version)
    then = [{"put": {"key": b"k", "value": bytes(100_000)}}, *[{"get": {"key": b"none"}}] * 200]
    assert wait_for(c, c.txn(0, [], then, [])) == [status]
    assert (b"k" in replayed(c)) == (status == OK)


def test_replay_applies_a_transaction_whose_estimate_was_too_low_at_version_2(make):
    c = make(1, version=2)
    assert wait_for(c, c.put(0, b"q/1", b"small"), c.put(0, b"q/2", bytes(100_000))) == [OK, OK]
    then = [{"delete": {"key": b"q/1"}}, *[{"items": {"prefix": b"q/", "limit": 1}}] * 5000]
    assert wait_for(c, c.txn(0, [], then, [])) == [OK]
    assert [*replayed(c)] == [b"q/2"]


@pytest.mark.parametrize("power", [False, True], ids=["kill", "power"])
@pytest.mark.parametrize("victims", ["leader", "all"])
def test_rise_survives_a_crash_at_each_moment(make, victims, power):
    for delay_us in itertools.count(0, 200):
        c = make(version=1)
        write(c, 3)
        upgrade(c, 0, 1, 2)
        assert c.run_until(lambda c=c: c.leader() >= 0, 5 * SECOND)
        leader = c.leader()
        c.run_for(delay_us)
        is_over = versions(c) == [5] * 3
        for node in [leader] if victims == "leader" else range(3):
            c.kill(node, power=power)
            c.boot(node)
        assert (converge(c).revision, versions(c)) == (3, [5] * 3)
        if is_over:
            break
    assert delay_us > 1000
