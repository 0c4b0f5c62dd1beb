"""Writes with a deadline in replicated time, on simulated nodes."""

import pytest

from dengine._core.base.interfaces import Status
from tests.sim.cluster import Cluster

SECOND = 1_000_000
DAY_MS = 86_400_000
ALLOWED_MS = 8000


@pytest.fixture
def c():
    """A cluster whose replicated time keeps running."""
    cluster = Cluster(1)
    cluster.start()
    assert cluster.run_until(cluster.settled, 10 * SECOND)
    assert finish(cluster, cluster.grant(cluster.leader(), DAY_MS)) == Status.OK
    yield cluster
    cluster.close()


def finish(c, request):
    assert c.run_until(lambda: request.status >= 0, 6 * SECOND)
    return request.status


def deadlines(c, node):
    return c.nodes[node].driver.requests.deadlines


def put(c, node, key):
    """Write as on a new connection."""
    expires_ms = deadlines(c, node).connected_ms() + ALLOWED_MS
    return c.put(node, key, key, idempotency=key, expires_ms=expires_ms)


def isolate(c, node):
    for other in {0, 1, 2} - {node}:
        c.cut(node, other)


def pause(c, node, seconds):
    c.pause_machine(node)
    c.run_for(seconds * SECOND)
    c.heal()
    c.resume_machine(node)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("seconds", "statuses"), [(4, {Status.OK}), (30, {Status.UNKNOWN, Status.NOT_PROPOSED})]
)
def test_only_a_long_pause_fails_the_writes_that_a_node_holds(c, role, seconds, statuses):
    node = (c.leader() + role) % 3
    isolate(c, node)
    sent = put(c, node, b"sent")
    c.run_for(1000)
    held, plain = put(c, node, b"held"), c.put(node, b"plain", b"v")
    pause(c, node, seconds)
    assert finish(c, sent) in statuses - {Status.NOT_PROPOSED}
    assert finish(c, held) in statuses
    assert finish(c, plain) == Status.OK, "a write without a key is not held up for long"
    for key in (b"sent", b"held"):
        assert (finish(c, c.get(node, key, 0)) == Status.OK) == (Status.OK in statuses)


def test_new_connection_counts_as_old_for_a_handshake_after_a_pause(c):
    node = (c.leader() + 1) % 3
    isolate(c, node)
    pause(c, node, 30)
    c.run_for(2_900_000)
    assert finish(c, put(c, node, b"early")) == Status.NOT_PROPOSED
    c.run_for(2 * SECOND)
    assert finish(c, put(c, node, b"later")) == Status.OK


def test_restarted_node_issues_no_old_time_and_then_accepts_writes_at_once(c):
    node = (c.leader() + 1) % 3
    c.stop(node)
    c.run_for(100 * SECOND)
    c.boot(node)
    assert c.run_until(lambda: deadlines(c, node).current_ms() is not None, 5 * SECOND)
    assert deadlines(c, node).current_ms() > 90_000
    assert finish(c, put(c, node, b"first")) == Status.OK


def test_first_write_after_an_idle_hour(c):
    c.run_for(3600 * SECOND)
    for node in range(3):
        assert deadlines(c, node).connected_ms() > 3_500_000
        assert finish(c, put(c, node, b"k%d" % node)) == Status.OK


def test_no_write_is_forwarded_before_the_no_op_is_applied(c):
    """Until then, a new leader's commit index may be far behind its log."""
    old = c.leader()
    c.delay_us = 20_000
    c.kill(old)
    for node in {0, 1, 2} - {old}:
        c.disconnect(node, old)
    c.run_for(100_000)
    writes = [put(c, node, b"k%d" % node) for node in {0, 1, 2} - {old}]
    last = max(c.states()[each.node]["last"] for each in writes)

    def forwarders():
        return [each.node for each in writes if c.nodes[each.node].driver.requests.forwarded]

    assert c.run_until(forwarders, 5 * SECOND)
    assert c.states()[forwarders()[0]]["applied"] > last
    assert [finish(c, each) for each in writes] == [Status.OK] * 2
