"""A snapshot follows the deletion of most data, so that no start loads it."""

import gc
from contextlib import closing
from itertools import count
from random import Random

import pytest

from dengine._core.node import control
from tests.core.clusters import SECOND, converge, drop_past, followers, wait_for, write
from tests.core.transfers import SNAPSHOTS
from tests.sim.cluster import Cluster

KIB, MS = 1 << 10, 1000
OPTIONS = {"shrink_bytes": 100 * KIB, "segment_bytes": 32 * KIB, "snapshot_keep_bytes": 0}
KEYS, KEPT = 40, 4


def value_of(n):
    return b"%020d" % n + Random(n).randbytes(10 * KIB)


def fill(c, node=0):
    """Write the keys, and leave every node only a snapshot of them."""
    for n in range(KEYS):
        assert wait_for(c, c.put(node, b"k%02d" % n, value_of(n))) == [0]
    c.run_for(300 * MS)
    for each in c.nodes:
        control.request_snapshot(each.driver)
    c.run_for(SECOND)
    for each in c.nodes:
        control.drop_past(each.driver, 0)
    c.run_for(300 * MS)
    return c


def delete(c, first=KEPT, node=0):
    assert set(wait_for(c, *(c.delete(node, b"k%02d" % n) for n in range(first, KEYS)))) == {0}


def sizes(c, node, folder):
    return [len(data) for path, data in c.nodes[node].disk.files().items() if folder in path]


def is_small(c, node):
    snapshots = sizes(c, node, "/snapshot/")
    return max(snapshots) < 60 * KIB and sum(sizes(c, node, ".seg")) < 200 * KIB


def newest_is_small(c, node):
    return len(c.nodes[node].disk.read(f"{SNAPSHOTS}/{c.snapshots(node)[-1]}")) < 60 * KIB


def taken(c, node=0):
    return c.states()[node]["counters"]["snapshots_taken"]


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_idle_node_takes_one_and_keeps_the_deleted_data_as_its_past(stage, nodes):
    delete(c := fill(stage(nodes, **OPTIONS)))
    c.run_for(4900 * MS)
    assert [taken(c, node) for node in range(nodes)] == [1] * nodes
    c.run_for(6 * SECOND)
    for node in range(nodes):
        assert (taken(c, node), len(c.snapshots(node)), newest_is_small(c, node)) == (2, 2, True)
    last = c.states()[0]["last"]
    c.run_for(20 * SECOND)
    assert (c.states()[0]["last"], taken(c)) == (last, 2)
    for node in range(nodes):
        assert not is_small(c, node)
        drop_past(c, node)
        c.run_for(SECOND)
        assert is_small(c, node)
    converge(c)


@pytest.mark.parametrize("restart", [False, True])
def test_later_snapshots_are_staggered_again(stage, restart):
    """Nodes that drop their past together are left with snapshots of nearly the same index."""
    write(c := stage(3, snapshot_entries=100, **OPTIONS), 200)
    for node in range(3):
        drop_past(c, node)
        c.run_for(SECOND)
    for node in (1, 2) * restart:
        c.stop(node), c.boot(node)
    assert len({state["snapshot"] for state in c.states()}) == 1
    write(c, 300)
    c.run_for(SECOND)
    first, second, third = sorted(state["snapshot"] % 100 for state in c.states())
    assert min(second - first, third - second, first + 100 - third) > 10


def test_expiry_counts_as_a_deletion(make):
    c = make(1, **OPTIONS)
    puts = [{"put": {"key": b"k%d" % n, "value": value_of(n), "ttl": 2}} for n in range(KEYS)]
    assert wait_for(c, c.txn(0, [], puts, [])) == [0]
    c.run_for(8 * SECOND)
    assert (taken(c), max(sizes(c, 0, "/snapshot/")) < 10 * KIB) == (1, True)


@pytest.mark.parametrize(("first", "shrink_bytes"), [(KEYS // 2, 100 * KIB), (0, 500 * KIB)])
def test_a_small_deletion_takes_no_snapshot(stage, first, shrink_bytes):
    delete(c := fill(stage(1, **OPTIONS | {"shrink_bytes": shrink_bytes})), first)
    c.run_for(20 * SECOND)
    assert taken(c) == 1


def test_a_queue_that_fills_again_takes_no_snapshot(stage):
    c = fill(stage(1, **OPTIONS))
    for _ in range(4):
        delete(c)
        c.run_for(3 * SECOND)
        wait_for(c, *(c.put(0, b"k%02d" % n, value_of(n)) for n in range(KEYS)))
    assert taken(c) == 1


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_start_takes_it_at_once(stage, nodes):
    delete(c := fill(stage(nodes, **OPTIONS)))
    node = nodes - 1
    c.run_for(300 * MS)
    c.stop(node), c.boot(node)
    c.run_for(2 * SECOND)
    assert newest_is_small(c, node)


def test_a_snapshot_that_does_not_fit_is_retried_rarely(stage):
    c = fill(stage(1, **OPTIONS))
    delete(c, first=KEYS // 3)
    c.fill(0, 100 * KIB)
    c.run_for(30 * SECOND)
    assert 1 <= c.states()[0]["counters"]["snapshots_failed"] <= 3


def test_a_start_takes_no_second_one(stage):
    delete(c := fill(stage(1, **OPTIONS)))
    assert c.run_until(lambda: taken(c) == 2, 10 * SECOND)
    c.kill(0), c.boot(0)
    c.run_for(2 * SECOND)
    assert (taken(c), len(c.snapshots(0)), newest_is_small(c, 0)) == (0, 2, True)


def test_a_new_node_is_not_sent_the_deleted_data(make):
    c = fill(make(**OPTIONS))
    c.kill(away := followers(c)[0])
    wait_for(c, *(c.put(c.leader(), b"k%02d" % n, value_of(n + KEYS)) for n in range(KEYS)))
    delete(c, node=c.leader())
    c.run_for(12 * SECOND)
    control.drop_past(c.nodes[c.leader()].driver, 0)
    c.boot(away)
    converge(c)
    c.run_for(3 * SECOND)
    assert (c.counts["snapshot installed"], is_small(c, away)) == (1, True)


@pytest.mark.parametrize("wait", [False, True])
def test_the_threshold_of_entries_can_wait_for_the_log_to_grow(stage, wait):
    c = fill(stage(1, snapshot_entries=100, snapshot_entries_wait=wait))
    for n in range(3000):  # 100 bytes each, and the snapshot has 400 KiB
        wait_for(c, c.put(0, b"count", b"%020d" % n))
    assert taken(c) == 2 if wait else taken(c) > 10


@pytest.mark.long
@pytest.mark.parametrize("power", [False, True], ids=["kill", "power"])
@pytest.mark.parametrize("free_bytes", [None, 120 * KIB, 50 * KIB], ids=["ample", "low", "full"])
@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_crash_at_any_step_loses_nothing(nodes, strategy, free_bytes, power):
    """A step is an event of the simulator, such as a job of a worker or a frame of a snapshot."""
    expected = {b"k%02d" % n: value_of(n) for n in range(KEPT)}
    options = {"nodes": nodes, "strategy": strategy, "shrink_us": 300 * MS, **OPTIONS}
    for steps in count(0, nodes * nodes):
        if steps % 10 == 0:
            gc.collect()  # each cluster reserves much address space
        with closing(Cluster(1, **options)) as c:
            c.start()
            assert c.run_until(c.settled, 5 * SECOND)
            fill(c)
            if free_bytes is not None:
                c.fill(0, free_bytes)
            delete(c)
            c.run_for(250 * MS)  # now it is synced, also with MemFirst
            for _ in range(steps):
                c.step()
                if taken(c) > 1:
                    control.drop_past(c.nodes[0].driver, 0)
            was_complete = is_small(c, 0)
            c.kill(0, power)
            c.boot(0)
            c.run_for(4 * SECOND)
            assert c.items(0) == expected, steps
            assert newest_is_small(c, 0), steps
        if was_complete:
            break
        assert steps < 3000
    assert steps > 10
