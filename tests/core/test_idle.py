"""An idle node appends few ticks, and yet nothing ends early or late."""

import pytest

from dengine._core.node import downtime
from tests.core.clusters import SECOND, followers, wait_for

MS, DAY_MS = 1000, 86_400_000


def granted(c, ttl_ms):
    request = c.grant(c.leader(), ttl_ms)
    assert wait_for(c, request) == [0]
    return request.number


def entries_in(c, us):
    before = c.states()[c.leader()]["last"]
    c.run_for(us)
    return c.states()[c.leader()]["last"] - before


def count_downtime(c):
    downtime.resume(c.nodes[0].driver, c.time(0))


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_leader_ticks_once_a_second_until_a_deadline_is_near(stage, nodes):
    c = stage(nodes)
    granted(c, DAY_MS)
    c.run_for(3 * SECOND)
    assert 19 <= entries_in(c, 20 * SECOND) <= 20
    granted(c, 2000)
    assert entries_in(c, SECOND) >= 8


def test_a_node_that_counts_downtime_ticks_only_when_something_is_due(stage):
    count_downtime(c := stage(1))
    lease = granted(c, 30_000)
    c.run_for(SECOND)
    assert entries_in(c, 28 * SECOND) == 0
    assert c.remaining_ms(0, lease) == pytest.approx(1000, abs=20)
    assert (entries_in(c, 5 * SECOND), c.leases(0)) == (1, {})


@pytest.mark.parametrize(("end", "open_s", "lost_s"), [("stop", 40, 0), ("kill", 320, 20)])
def test_the_time_while_open_counts_although_the_downtime_does_not(stage, end, open_s, lost_s):
    count_downtime(c := stage(1))
    lease = granted(c, DAY_MS)
    c.run_for(open_s * SECOND)
    getattr(c, end)(0), c.boot(0)
    c.run_for(100 * MS)
    assert (DAY_MS - c.remaining_ms(0, lease)) / 1000 == pytest.approx(open_s - lost_s, abs=1)


@pytest.mark.parametrize(("nodes", "is_continuous"), [(1, False), (1, True), (3, False)])
def test_expiry_after_a_long_idle_time_is_punctual_on_every_node(stage, nodes, is_continuous):
    """A follower learns that a tick is committed from the next tick or heartbeat."""
    c, delay_ms = stage(nodes), 20 if nodes == 1 else 130
    if is_continuous:
        count_downtime(c)
    granted(c, DAY_MS)
    end_us, lease = c.now_us + 30 * SECOND, granted(c, 30_000)
    while c.now_us < end_us - 200 * MS:
        c.run_for(130 * MS)
        for node in range(nodes):
            error_ms = c.remaining_ms(node, lease) - (end_us - c.now_us) / MS
            assert 0 <= error_ms <= delay_ms
    c.run_for(end_us - c.now_us - MS)
    assert all(lease in c.leases(node) for node in range(nodes))
    c.run_for((120 + delay_ms) * MS)
    assert not any(lease in c.leases(node) for node in range(nodes))


def test_a_follower_learns_of_an_expiry_before_the_next_heartbeat(stage):
    c = stage(3, heartbeat_ms=900, lease_ms=1900, min_timeout_ms=2000, timeout_ms=2200)
    granted(c, DAY_MS)
    for ttl_ms in (3000, 3300, 3600):
        lease = granted(c, ttl_ms)
        c.run_for((ttl_ms + 260) * MS)
        assert lease not in c.leases(1)


def test_a_follower_without_a_leader_stops_counting(stage):
    c = stage(3)
    lease = granted(c, 60_000)
    c.run_for(5 * SECOND)
    c.kill(0), c.kill(1)
    c.run_for(20 * SECOND)
    assert 54_000 <= c.remaining_ms(2, lease) <= 56_000


def test_short_spells_of_leadership_advance_the_time(stage):
    c = stage(1)
    granted(c, DAY_MS)
    for _ in range(10):
        c.stop(0), c.boot(0)
        c.run_for(600 * MS)
    assert c.time(0) >= 3000


@pytest.mark.parametrize("way", ["leader", "forwarded", "continuous"])
@pytest.mark.parametrize("idle_ms", [5000, 5300, 5600, 5900])
def test_a_result_after_an_idle_time_is_kept_for_its_retention(stage, way, idle_ms):
    c = stage(1 if way == "continuous" else 3, idempotency_retention_ms=2000)
    if way == "continuous":
        count_downtime(c)
    granted(c, DAY_MS)
    node = followers(c)[0] if way == "forwarded" else 0

    def put():
        request = c.put(node, b"k", b"v", idempotency=b"once", repeated=True)
        assert wait_for(c, request) == [0]
        return request.revision

    c.run_for(idle_ms * MS)
    first = put()
    c.run_for(1850 * MS)
    assert put() == first
    c.run_for(400 * MS)
    assert put() > first
