"""A node knows when it cannot serve, and then refuses the requests that can go elsewhere."""

from __future__ import annotations

import pytest

from dengine._core.base.interfaces import Status
from tests.core.clusters import converge, followers, wait_for, write
from tests.sim.watch_probe import WatchProbe

MS, SECOND = 1000, 1_000_000
LINEARIZABLE, LEASE, EVENTUAL = range(3)
ELECTION = 2400 * MS  # twice the maximum election timeout


def reason(c, node):
    return c.states()[node]["unavailable"]


def isolate(c, node):
    for other in range(len(c.nodes)):
        if other != node:
            c.cut(node, other)


def assert_refuses_at_once(c, node):
    requests = [
        c.put(node, b"refused", b"v"),
        c.get(node, b"k0", LINEARIZABLE),
        c.get(node, b"k0", LEASE),
        c.renew(node, [1]),
        c.get(node, b"k0", EVENTUAL),
    ]
    assert wait_for(c, *(each.fail_over() for each in requests), within_us=MS) == [
        Status.NOT_PROPOSED,
        *[Status.UNAVAILABLE] * 3,
        Status.OK,
    ]


@pytest.mark.parametrize("node", [0, 1], ids=["leader", "follower"])
def test_node_that_is_cut_off(stage, node):
    c = stage(3)
    write(c, 1)
    c.run_for(200 * MS)
    isolate(c, node)
    since = c.now_us
    sent, read = c.put(node, b"a", b"1").fail_over(), c.get(node, b"a", LINEARIZABLE).fail_over()
    c.run_for(2 * SECOND)
    held, embedded = c.put(node, b"b", b"v").fail_over(), c.put(node, b"c", b"2", 20 * SECOND)
    assert wait_for(c, sent, read, held) == [
        Status.UNKNOWN,
        Status.UNAVAILABLE,
        Status.NOT_PROPOSED,
    ]
    assert ELECTION - 200 * MS < c.now_us - since < ELECTION + 200 * MS
    assert [reason(c, i) for i in range(3)] == [
        "it has no leader" if i == node else None for i in range(3)
    ]
    assert_refuses_at_once(c, node)
    c.heal()
    assert wait_for(c, embedded) == [Status.OK], "a caller without another node waits"
    assert wait_for(c, c.put(node, b"d", b"3").fail_over()) == [Status.OK]
    assert reason(c, node) is None
    assert not {b"b", b"refused"} & {*converge(c).state}


@pytest.mark.parametrize("seed", range(1, 6))
def test_requests_wait_for_a_normal_election(make, seed):
    c = make(seed=seed)
    old, others = c.leader(), followers(c)
    c.pause(old, 20 * SECOND)
    assert wait_for(c, *(c.put(i, b"k", b"v").fail_over() for i in others)) == [Status.OK] * 2


def test_end_of_an_earlier_pause_does_not_resume_a_paused_machine(make):
    """The simulator would run the leader with a stopped clock, and so with an endless lease."""
    c = make()
    old, others = c.leader(), followers(c)
    c.pause(old, SECOND)
    c.pause_machine(old)
    request = c.get(old, b"k", EVENTUAL)
    assert wait_for(c, c.put(others[0], b"k", b"v")) == [Status.OK]
    c.run_for(2 * SECOND)
    assert request.status < 0


def test_pause_of_all_nodes_does_not_count_as_an_outage(stage):
    c = stage(3)
    for node in range(3):
        c.pause(node, 10 * SECOND)
    c.run_for(10 * SECOND)
    assert wait_for(c, *(c.put(i, b"k", b"v").fail_over() for i in range(3))) == [Status.OK] * 3


@pytest.mark.parametrize("why", ["its disk is full", "its disk has stalled"])
def test_follower_that_cannot_store_entries(stage, why):
    c = stage(3, segment_bytes=16 << 10)
    write(c, 1)
    c.fill(2, 0) if why.endswith("full") else c.stall(2, 20 * SECOND)
    c.run_for(5 * SECOND)
    assert reason(c, 2) is None, "it has missed nothing yet"
    write(c, 100, size=3000)
    c.run_for(ELECTION)
    assert [reason(c, i) for i in range(3)] == [None, None, why]
    assert_refuses_at_once(c, 2)
    c.free(2)
    assert c.run_until(lambda: reason(c, 2) is None, 30 * SECOND)
    converge(c)


@pytest.mark.parametrize("node", [0, 1], ids=["leader", "follower"])
def test_no_write_fails_when_only_the_leader_is_full(stage, node):
    c = stage(3, segment_bytes=16 << 10)
    c.fill(0, 0)
    while c.leader() == 0:
        puts = [c.put(node, b"k", b"x" * 1000) for _ in range(5)]
        c.run_for(MS)
        assert {put.status for put in c.clients} <= {-1, Status.OK}
    assert Status.NO_SPACE not in wait_for(c, *puts)


def test_full_majority_stays_available(stage):
    c = stage(3, segment_bytes=16 << 10)
    for node in range(3):
        c.fill(node, 0)
    while wait_for(c, c.put(0, b"k", b"x" * 3000)) == [Status.OK]:
        pass
    c.run_for(10 * SECOND)
    assert [reason(c, i) for i in range(3)] == [None] * 3
    assert (
        wait_for(c, *(c.put(i, b"k", b"v").fail_over() for i in range(3))) == [Status.NO_SPACE] * 3
    )
    assert wait_for(c, c.delete(1, b"k").fail_over()) == [Status.OK]


def test_retry_of_an_applied_write_needs_no_commit(stage):
    c = stage(3)
    first = c.put(0, b"k", b"v", idempotency=b"key")
    assert wait_for(c, first) == [Status.OK]
    c.run_for(200 * MS)
    for node in range(3):
        c.stall(node, SECOND)
    retry, other = (c.put(1, b"k", value, idempotency=b"key") for value in (b"v", b"other"))
    assert wait_for(c, retry, other, within_us=MS) == [Status.OK, Status.MISMATCH]
    assert retry.revision == first.revision


def test_node_that_is_not_a_member_yet(make):
    c = make(settle=False)
    c.start([0])
    c.run_for(ELECTION + 200 * MS)
    assert "not yet a member" in reason(c, 0)


@pytest.mark.parametrize("when", ["before", "after"])
def test_watched_follower_learns_of_a_commit_at_once(stage, when):
    """The watch begins before the write, or after the follower has acknowledged its entry."""
    c = stage(3, history_bytes=1 << 20)
    for revision in range(1, 6):
        probe = WatchProbe(c.nodes[1].driver) if when == "before" else None
        c.run_for(137 * MS)
        assert wait_for(c, c.put(0, b"k", b"v")) == [Status.OK]
        probe = probe or WatchProbe(c.nodes[1].driver)
        c.get(1, b"k", EVENTUAL)  # causes a step, as a new watch of an Engine does
        c.run_for(5 * MS)
        assert c.states()[1]["revision"] == revision
        probe.close()


@pytest.mark.parametrize(("nodes", "appended"), [(3, 1), (5, 0)])
def test_leader_without_a_lease_accepts_forwarded_writes_only_from_a_quorum(stage, nodes, appended):
    """On a slow link, acknowledgements wait behind the writes, and resends would keep it full."""
    c = stage(nodes, lease_ms=200)
    for node in range(1, nodes):
        c.cut(0, node, both=False)
    c.run_for(300_000)
    before = c.states()[0]
    assert (before["role"], before["lease_ms"]) == ("leader", 0)
    c.put(1, b"k", b"v")
    c.run_for(20_000)
    assert c.states()[0]["last"] - before["last"] == appended
