"""Helpers for tests of simulated clusters."""

from __future__ import annotations

from dengine._core.node import control
from tests.sim import history

SECOND = 1_000_000


def wait_for(cluster, *clients, within_us=10 * SECOND):
    """Run until all the given requests have completed, and return their statuses."""
    assert cluster.run_until(lambda: all(c.status >= 0 for c in clients), within_us), clients
    return [c.status for c in clients]


def converge(cluster):
    """Assert that every node's state and results match a replay of the log. Return the replay."""
    assert cluster.run_until(cluster.settled, 10 * SECOND)
    replay = history.check(cluster.commands(), cluster.clients, cluster.configs())
    assert all(
        cluster.items(i) == replay.state and cluster.same_results(i, 0)
        for i in range(len(cluster.nodes))
    )
    return replay


def followers(cluster):
    leader = cluster.leader()
    return [i for i in range(len(cluster.nodes)) if i != leader]


def drop_past(c, node):
    """Take a snapshot, and delete the older ones and the segments that it covers."""
    control.request_snapshot(c.nodes[node].driver)
    c.run_for(SECOND)
    control.drop_past(c.nodes[node].driver, 0)


def write(c, n, *, node=0, size=500, prefix=b"k"):
    """Write `n` values to seven keys, and assert that each write is acknowledged."""
    for i in range(n):
        put = c.put(node, prefix + b"%d" % (i % 7), b"%d" % i + b"." * size)
        assert c.run_until(lambda put=put: put.status >= 0, 10 * SECOND)
        assert put.status == 0
