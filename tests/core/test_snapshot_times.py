"""Snapshot triggers: number of entries, bytes written and explicit requests."""

from __future__ import annotations

import pytest

from dengine._core.node import control
from tests.core.clusters import write

MS, SECOND = 1000, 1_000_000


@pytest.fixture
def make(make):
    """Cluster factory that takes a snapshot every 30 entries."""

    def build(nodes=3, **options):
        return make(nodes, **{"segment_bytes": 16 << 10, "snapshot_entries": 30, **options})

    return build


def test_bytes_written_before_a_restart_count(make):
    """Otherwise a store that is reopened often would never take a snapshot, and its log would
    grow."""
    c = make(1, snapshot_entries=1 << 30, snapshot_bytes=64 << 10)
    for _ in range(3):
        write(c, 60)  # about 32 KiB
        c.stop(0)
        c.boot(0)
    write(c, 1)
    c.run_for(SECOND)
    assert len(c.snapshots(0)) == 1


def test_requested_snapshot_is_taken_without_a_quorum(make):
    """It must not wait for the tail of the log, which may never be committed."""
    c = make(snapshot_entries=1 << 30)
    write(c, 10)
    last = c.leader()
    for i in range(3):
        if i != last:
            c.kill(i)
    c.put(last, b"k", b"lost")
    c.run_for(SECOND)
    c.stop(last)
    c.boot(last)
    c.run_for(SECOND)
    assert c.states()[last]["applied"] < c.states()[last]["last"]
    control.request_snapshot(c.nodes[last].driver)
    c.run_for(SECOND)
    assert len(c.snapshots(last)) == 1


def test_truncated_entries_do_not_delay_a_snapshot(make):
    """A node first applies the entries that it had at startup, unless they were truncated."""
    c = make()
    write(c, 1)
    old = c.leader()
    for i in range(3):
        if i != old:
            c.cut(old, i)
    for _ in range(200):
        c.put(old, b"k", b"lost")
    c.run_for(100 * MS)
    c.kill(old)
    c.heal()
    assert c.run_until(lambda: c.leader() not in (None, -1, old), 5 * SECOND)
    write(c, 100, node=c.leader())
    c.boot(old)
    c.run_for(SECOND)
    assert c.snapshots(old)


def test_nodes_stagger_their_snapshots(make):
    """All nodes have the same log, but should not spend disk and CPU time on snapshots together."""
    c = make(snapshot_entries=100)
    write(c, 500)
    c.run_for(SECOND)
    taken = [[int(n[:16], 16) for n in c.snapshots(i)] for i in range(3)]
    assert all(len(own) == 2 for own in taken)
    phases = sorted(own[-1] % 100 for own in taken)
    assert min(phases[1] - phases[0], phases[2] - phases[1], phases[0] + 100 - phases[2]) > 10
