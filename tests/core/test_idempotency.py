"""A request with an Idempotency-Key is applied once, however often and wherever it is retried."""

from __future__ import annotations

import pytest

from tests.core.clusters import converge, followers, wait_for

MS, SECOND = 1000, 1_000_000
OK, NOT_PROPOSED, MISMATCH, KEYS_FULL = 0, 3, 8, 9
STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])


def keyed_put(c, node, key=b"key", value=b"v"):
    """Put `k` with the idempotency key `key`, wait for the result and return the request."""
    put = c.put(node, b"k", value, idempotency=key)
    wait_for(c, put)
    return put


@STRATEGIES
@pytest.mark.parametrize("nodes", [1, 3])
def test_retry_through_any_node_gets_the_same_result(make, strategy, nodes):
    c = make(nodes, strategy=strategy)
    first = keyed_put(c, 0)
    assert (first.status, first.revision) == (OK, 1)
    wait_for(c, c.put(0, b"k", b"another", idempotency=None))
    for node in range(nodes):
        retry = keyed_put(c, node)
        assert (retry.status, retry.revision) == (OK, 1)
    assert c.states()[0]["revision"] == 2
    assert converge(c).again == 0, "a node that has the result appends no entry"


def test_concurrent_retries_through_all_nodes(make):
    c = make()
    puts = [c.put(n, b"k", b"v", idempotency=b"key") for n in range(3) for _ in range(3)]
    assert set(wait_for(c, *puts)) == {OK}
    assert {put.revision for put in puts} == {1}
    assert converge(c).again == 8


def test_different_request_with_the_same_key_is_rejected(make):
    c = make()
    keyed_put(c, 0)
    for node in range(3):
        other = keyed_put(c, node, value=b"w")
        assert other.status == MISMATCH
    assert c.items(0)[b"k"] == b"v"


@STRATEGIES
def test_retry_after_the_leader_is_killed(make, strategy):
    """Whenever the first attempt is interrupted, the write is applied exactly once."""
    found = 0
    for at_us in range(0, 12 * MS, 800):
        c = make(strategy=strategy, seed=at_us + 1)
        leader, node = c.leader(), followers(c)[0]
        c.put(leader, b"k", b"v%d" % at_us, idempotency=b"key")
        c.run_for(at_us)
        c.kill(leader)
        put = c.put(node, b"k", b"v%d" % at_us, idempotency=b"key")
        assert wait_for(c, put) == [OK]
        c.boot(leader)
        found += converge(c).again
    assert found


@pytest.mark.parametrize("way", ["start", "install"])
def test_results_are_included_in_snapshots(make, way):
    c = make(snapshot_entries=20, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    if way == "install":
        c.kill(node)
    revisions = [keyed_put(c, c.leader(), b"key%d" % i, b"v%d" % i).revision for i in range(30)]
    for i in range(60):
        wait_for(c, c.put(c.leader(), b"more", b"%d" % i * 1000))
    if way == "start":
        c.kill(node)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    converge(c)
    assert c.counts.get("snapshot installed", 0) - before == (way == "install")
    c.kill(followers(c)[1] if followers(c)[0] == node else followers(c)[0])
    assert [keyed_put(c, node, b"key%d" % i, b"v%d" % i).revision for i in range(30)] == revisions


def test_results_expire_by_leader_time(make):
    """Once no result is stored, the cluster clock stops and no more ticks are written."""
    c = make(idempotency_retention_ms=2000)
    leader = c.leader()
    keyed_put(c, leader)
    c.run_for(1500 * MS)
    assert keyed_put(c, leader).revision == 1
    c.run_for(SECOND)
    assert keyed_put(c, leader).revision == 2, "the result should have expired"
    c.run_for(3 * SECOND)
    assert c.run_until(c.settled, SECOND)
    last = c.states()[leader]["last"]
    c.run_for(5 * SECOND)
    assert c.states()[leader]["last"] == last, "no ticks without a deadline"
    keyed_put(c, leader, b"late")
    c.run_for(1500 * MS)
    assert keyed_put(c, leader, b"late").revision == 3, "the preceding idle time must not count"


def test_request_buffered_during_a_long_pause_is_not_applied(make):
    """Meanwhile its retry through another node was applied, was overwritten and expired."""
    c = make(idempotency_retention_ms=2000)
    node, other = followers(c)
    c.pause(node, 4 * SECOND)
    late = c.put(node, b"k", b"v", idempotency=b"key", repeated=True)
    assert keyed_put(c, other).revision == 1
    wait_for(c, c.put(other, b"k", b"newer"))
    assert wait_for(c, late) == [NOT_PROPOSED]
    assert converge(c).state[b"k"] == b"newer"
    c.run_for(2 * SECOND)
    assert keyed_put(c, node, b"another").revision == 3, "new requests are accepted again"


def test_new_leader_continues_the_cluster_clock(make):
    c = make(idempotency_retention_ms=2000)
    keyed_put(c, c.leader())
    c.run_for(1200 * MS)
    old = c.leader()
    c.kill(old)
    assert c.run_until(lambda: c.leader() not in (-1, old), 5 * SECOND)
    node = c.leader()
    assert keyed_put(c, node).revision == 1, "the election time must not count"
    c.run_for(1500 * MS)
    assert keyed_put(c, node).revision == 2


def test_tick_times_are_monotonic(make):
    c = make()
    keyed_put(c, c.leader())
    c.run_for(3 * SECOND)
    times = [p for _, p in c.commands() if isinstance(p, tuple)]
    assert times == sorted(times)
    assert 3 <= len(times) <= 8, "one a second, and a few more at first"
    assert times[-1][0] <= 3000
