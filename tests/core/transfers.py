"""Helpers for tests in which a simulated follower needs the leader's snapshot."""

from __future__ import annotations

import random

from tests.core.clusters import write
from tests.sim.nodes import PATH

MS, SECOND = 1000, 1_000_000
SNAPSHOTS = f"{PATH}/snapshot"


def converge(c):
    assert c.run_until(c.settled, 15 * SECOND), c.states()
    states = [c.items(i) for i in range(len(c.nodes))]
    assert all(s == states[0] for s in states)
    return states[0]


def follower(c):
    return next(i for i in range(len(c.nodes)) if i != c.leader())


def miss_large_values(c, count):
    """Kill a follower, and write a snapshot with values of 600 kB. Return it and the leader."""
    node, leader = follower(c), c.leader()
    c.kill(node)
    for i in range(count):
        put = c.put(leader, b"large%d" % i, random.Random(i).randbytes(600_000))
        assert c.run_until(lambda put=put: put.status == 0, 10 * SECOND)
    write(c, 60, node=leader)
    c.run_for(SECOND)
    return node, leader


def received(c, i):
    return c.nodes[i].driver.core.transfer.received
