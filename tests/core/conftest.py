"""Fixtures that create simulated clusters.

They import the simulator themselves, so that tests without them run even if it is not compiled.
"""

from __future__ import annotations

import pytest

SECOND = 1_000_000


@pytest.fixture
def make():
    """Factory for clusters that are started and settled. They are closed after the test.

    With a `version`, the nodes are of 0.9, and stay at that cluster version until they restart.
    """
    from tests.sim.cluster import Cluster

    clusters = []

    def build(nodes=3, *, strategy=0, seed=1, settle=True, version=None, **options):
        cluster = Cluster(seed, nodes=nodes, strategy=strategy, **options)
        clusters.append(cluster)
        for node in cluster.nodes:
            node.old = version is not None
        if settle:
            cluster.start()
            assert cluster.run_until(cluster.settled, 5 * SECOND)
        if version not in (None, 1):
            cluster.switch(version)
            assert cluster.run_until(cluster.settled, 5 * SECOND)
        return cluster

    yield build
    for cluster in clusters:
        cluster.close()


@pytest.fixture
def stage():
    """Factory for clusters without randomness, led by node 0. They are closed after the test."""
    from tests.sim.stage import Stage

    clusters = []

    def build(nodes, *, old=False, **options):
        c = Stage(nodes, **options)
        clusters.append(c)
        for node in c.nodes:
            node.old = old
        c.start()
        assert c.run_until(lambda: c.leader() >= 0 and c.settled(), 5 * SECOND)
        if c.leader():
            c.ask_hand_over(c.leader(), 1)
            assert c.run_until(lambda: c.leader() == 0 and c.settled(), 5 * SECOND)
        return c

    yield build
    for c in clusters:
        c.close()
