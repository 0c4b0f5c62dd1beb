"""When a node takes a snapshot: by entries, by bytes, because somebody asks."""
from __future__ import annotations

import pytest

from dengine._core.node import control
from tests.core.clusters import write

MS, SECOND = 1000, 1_000_000


@pytest.fixture
def make(make):
    """Likewise, with snapshots by entries."""
    def build(nodes=3, **options):
        return make(nodes, **{"segment_bytes": 16 << 10, "snapshot_entries": 30, **options})

    return build


def test_what_was_written_before_a_start_counts(make):
    """Else a store that is opened often never takes a snapshot, and its log grows."""
    c = make(1, snapshot_entries=1 << 30, snapshot_bytes=64 << 10)
    for _ in range(3):
        write(c, 60)                        # some 32 KiB
        c.stop(0)
        c.boot(0)
    write(c, 1)
    c.run_for(SECOND)
    assert len(c.snapshots(0)) == 1


def test_the_last_of_three_saves_what_it_knows(make):
    """At once where somebody asks: its log may end in what no other node ever had."""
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


def test_what_was_cut_holds_no_snapshot_back(make):
    """A node waits for the entries that its log had at the start, but not for those of nobody."""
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


def test_nodes_do_not_write_their_snapshots_at_once(make):
    """All have the same log; what one of them writes takes disk and processor from its users."""
    c = make(snapshot_entries=100)
    write(c, 500)
    c.run_for(SECOND)
    taken = [[int(n[:16], 16) for n in c.snapshots(i)] for i in range(3)]
    assert all(len(own) == 2 for own in taken)
    places = sorted(own[-1] % 100 for own in taken)
    assert min(places[1] - places[0], places[2] - places[1], places[0] + 100 - places[2]) > 10
