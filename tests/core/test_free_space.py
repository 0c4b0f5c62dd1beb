"""Small and full disks: old snapshots and log segments are deleted to make room for writes."""

import random

import pytest

from dengine._core.base.interfaces import Status
from tests.core.clusters import followers, wait_for
from tests.sim.history import OK

NO_SPACE = Status.NO_SPACE
MB = 1 << 20
SECOND = 1_000_000
VALUE = bytes(50_000)


def overwrite(cluster, writes, each=10):
    """Overwrite `each` keys concurrently, `writes` times in total. Return the longest time, in
    microseconds, for which a write was rejected."""
    longest = 0
    leader = cluster.leader()
    for n in range(0, writes, each):
        todo, begun = list(range(each)), cluster.now_us
        while todo:
            puts = [(k, cluster.put(leader, b"%d" % k, b"%d " % n + VALUE)) for k in todo]
            assert cluster.run_until(
                lambda puts=puts: all(c.status >= 0 for _, c in puts), 3 * SECOND
            )
            todo = [k for k, c in puts if c.status != OK]
            if todo:
                cluster.run_for(10_000)
                longest = max(longest, cluster.now_us - begun)
                assert longest < 10 * SECOND, cluster.states()
    return longest


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("strategy", [0, 1])
def test_small_disk_does_not_fill_up_with_old_versions(make, nodes, strategy):
    """Write 100 MB to disks with 12 MB free. The live data is 0.5 MB."""
    c = make(nodes, strategy=strategy)
    c.sync_us = 1000
    for node in range(nodes):
        c.fill(node, 12 * MB)
    assert overwrite(c, 2000) < 2 * SECOND


def test_nearly_full_disk_keeps_only_one_snapshot(make):
    c = make(1, snapshot_bytes=5 * MB)
    c.fill(0, 60 * MB)
    overwrite(c, 600)
    c.run_for(SECOND)
    assert len(c.snapshots(0)) == 2, "there is space for two snapshots"
    c.fill(0, 3 * MB)
    overwrite(c, 400)
    c.run_for(SECOND)
    assert len(c.snapshots(0)) == 1


@pytest.mark.parametrize("nodes", [1, 3])
def test_copy_on_write_on_a_full_disk_stops_no_node(make, nodes):
    """Overwriting blocks that are shared with a copy needs space, and fails like any full disk."""
    c = make(nodes, strategy=1)
    leader = c.leader()
    for node in range(nodes):
        c.fill(node, 0)
        c.copy(node)
    stuck = c.put(leader, b"k", b"v", 60 * SECOND)
    c.run_for(3 * SECOND)
    assert all(node.alive for node in c.nodes)
    refused = c.put(leader, b"k", b"w")
    assert c.run_until(lambda: refused.status >= 0, 10 * SECOND)
    assert refused.status != OK
    for node in range(nodes):
        c.free(node)
    # a single node withdraws its entry and refuses the write
    assert c.run_until(lambda: stuck.status == (OK if nodes > 1 else NO_SPACE), 5 * SECOND)
    c.run_for(3 * SECOND)
    assert c.run_until(c.settled, 5 * SECOND)
    again = c.put(leader, b"k", b"x")
    assert c.run_until(lambda: again.status == OK, SECOND)


@pytest.mark.parametrize("nodes", [1, 3])
def test_full_disk_rejects_a_record_larger_than_the_reserve_but_allows_deletes(make, nodes):
    """The disks have just filled up, and no node has noticed yet."""
    c = make(nodes)
    assert wait_for(c, c.put(0, b"k", b"v")) == [OK]
    for node in range(nodes):
        c.fill(node, 0)
    follower = (c.leader() + 1) % nodes
    assert wait_for(c, c.put(follower, b"large", bytes(500_000))) == [NO_SPACE]
    c.run_for(3 * SECOND)
    assert wait_for(c, c.delete(follower, b"k")) == [OK]
    assert all(node.alive for node in c.nodes)


@pytest.mark.parametrize("small", [1, 2])
def test_full_followers_reclaim_space(make, small):
    """The leader has more space and appends entries that do not fit on the followers. If both are
    full, they must accept them for any delete to commit. If one is, it gets a snapshot later."""
    c = make(3, seed=5)  # with some others, a put times out as the followers fill
    leader, rng = c.leader(), random.Random(1)
    for node in followers(c)[:small]:
        c.fill(node, 8 * MB)
    keys = [b"k%d" % n for n in range(12)]
    for key in keys:
        assert wait_for(c, c.put(leader, key, rng.randbytes(900_000))) in ([OK], [NO_SPACE])
    assert c.run_until(lambda: any(state["disk_full"] for state in c.states()), SECOND)
    assert set(wait_for(c, *(c.delete(leader, key) for key in keys))) <= {OK, Status.MISSING}
    assert c.run_until(lambda: not any(state["disk_full"] for state in c.states()), 30 * SECOND)
    c.run_for(SECOND)
    assert wait_for(c, *(c.put(node, b"again", b"v") for node in range(3))) == [OK] * 3


def test_large_value_without_space_causes_no_election(make):
    c = make(3)
    term = c.states()[0]["term"]
    for node in range(3):
        c.fill(node, 2 * MB)
    for node in range(3):
        assert wait_for(c, c.put(node, b"large", bytes(1_500_000))) == [NO_SPACE]
        assert wait_for(c, c.put(node, b"small", b"%d" % node)) == [OK]
    assert {state["term"] for state in c.states()} == {term}


def drop_entries(c, free, writes):
    """Write values of 500 kB that one follower, with `free` bytes, cannot all store. Return it."""
    leader, node, rng = c.leader(), followers(c)[0], random.Random(1)
    c.fill(node, free)
    for n in range(writes):
        assert wait_for(c, c.put(leader, b"k%d" % n, rng.randbytes(500_000))) == [OK]
    c.run_for(SECOND)
    assert c.run_until(lambda: c.states()[node]["disk_full"], 2 * SECOND)  # between its retries
    assert c.states()[node]["keys"] < writes
    return node


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.long
def test_follower_that_dropped_entries_catches_up_for_its_own_delete(make, restart):
    c = make(3)
    node = drop_entries(c, 16 * MB, 17)
    if restart:
        c.stop(node)
        c.boot(node)
    assert wait_for(c, c.delete(node, b"k0", 2 * SECOND)) == [OK]
    assert c.states()[node]["keys"] == 16


@pytest.mark.long
def test_follower_that_cannot_reach_its_delete_keeps_space_for_a_snapshot(make):
    c = make(3)
    node = drop_entries(c, 16 * MB, 36)
    assert wait_for(c, c.delete(node, b"k0", 2 * SECOND)) == [Status.UNKNOWN]
    deletes = [c.delete(c.leader(), b"k%d" % n) for n in range(1, 32)]
    assert wait_for(c, *deletes) == [OK] * 31
    assert c.run_until(lambda: c.states()[node]["keys"] == 4, 30 * SECOND)
