"""When a cluster may use what older nodes do not know: the switch, and all that waits for it."""
from __future__ import annotations

import pytest

from tests.core.clusters import SECOND, agreed, done, followers, write

MS = 1000
OK, NOT_PROPOSED, NO_SPACE, NOT_UPGRADED = 0, 3, 7, 12


def renewed(c, node, *, old=False):
    """It is stopped, and started as this version or as the released one."""
    c.stop(node)
    c.nodes[node].old = old
    c.boot(node)
    assert c.run_until(c.settled, 10 * SECOND)


@pytest.fixture
def mixed(make):
    """Three nodes of which some run the released version."""
    def build(*old, **options):
        c = make(settle=False, **options)
        for node in old:
            c.nodes[node].old = True
        c.start()
        assert c.run_until(c.settled, 5 * SECOND)
        return c

    return build


@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
def test_the_first_new_operation_makes_the_switch(make, strategy):
    c = make(strategy=strategy)
    write(c, 5)
    assert [c.level(i) for i in range(3)] == [1] * 3
    asked = [c.rise(i) for i in range(3)]
    assert done(c, *asked) == [OK] * 3
    assert max(x.ended_us - x.began_us for x in asked) < 150 * MS
    agreed(c)
    assert [c.level(i) for i in range(3)] == [3] * 3
    assert c.counts["switch proposed"] == 1


def test_a_node_alone_switches_at_once(make):
    c = make(nodes=1)
    assert done(c, c.rise(0), within_us=100 * MS) == [OK]
    assert c.level(0) == 3


def test_an_older_node_keeps_the_level_down_by_name(mixed):
    """Whichever node is asked, and whoever leads."""
    c = mixed(2)
    for leads in (0, 2):
        if c.leader() != leads:
            c.ask_hand_over(c.leader(), leads + 1)
            assert c.run_until(lambda leads=leads: c.leader() == leads and c.settled(), 5 * SECOND)
        for node in (0, 1):
            refused, put = c.rise(node), c.put(node, b"k", b"v%d%d" % (leads, node))
            assert done(c, refused, put) == [NOT_UPGRADED, OK]
            assert refused.ended_us - refused.began_us < 50 * MS
            assert c.lacking(node).endswith("node 3 runs an older version of dengine")
    assert "switch proposed" not in c.counts
    renewed(c, 2)
    assert done(c, c.rise(1), within_us=200 * MS) == [OK]
    agreed(c)


def test_a_node_that_is_away_keeps_the_level_down(make):
    c = make()
    leader, (one, two) = c.leader(), followers(c)
    c.kill(two)
    assert c.run_until(lambda: two + 1 not in c.states()[leader]["connected"], SECOND)
    assert done(c, c.rise(leader), c.rise(one)) == [NOT_UPGRADED] * 2
    for node in (leader, one):
        assert c.lacking(node).endswith(f"node {two + 1} is not connected")
    c.boot(two)
    assert c.run_until(c.settled, 5 * SECOND)
    assert done(c, c.rise(one)) == [OK]


def test_a_learner_counts_too(make):
    c = make(spare=1)
    c.nodes[3].old = True
    c.boot(3)
    c.ask_change(c.leader(), "add", 3, promote=False)
    assert c.run_until(lambda: c.settled() and len(c.members(0)) == 4, 5 * SECOND)
    assert done(c, c.rise(0)) == [NOT_UPGRADED]
    assert "node 4" in c.lacking(0)
    c.ask_change(c.leader(), "remove", 3)
    assert c.run_until(lambda: len(c.members(c.leader())) == 3 and c.settled(), 5 * SECOND)
    assert done(c, c.rise(0)) == [OK]


def test_what_waits_for_a_leader_is_told_that_it_was_not_proposed(make):
    c = make()
    one, two = followers(c)
    c.kill(c.leader())
    c.kill(two)
    assert done(c, c.rise(one, 300 * MS)) == [NOT_PROPOSED]


def test_a_full_disk_takes_the_switch(make):
    """For delete_range needs it."""
    c = make(nodes=1, segment_bytes=16 << 10)
    c.fill(0, 0)
    assert c.run_until(lambda: done(c, c.put(0, b"k", b"v" * 4000)) == [NO_SPACE], 5 * SECOND)
    assert done(c, c.rise(0)) == [OK]


def test_from_the_switch_on_older_nodes_are_refused(make):
    """Also one that was taken back to the released version before the switch was committed; its
    directory is as it was."""
    c = make()
    leader, node = c.leader(), followers(c)[0]
    c.nodes[node].old = True            # its leader has not heard so yet
    assert done(c, c.rise(leader)) == [OK]
    c.run_for(3 * SECOND)
    assert c.counts["older version refused"]
    assert c.counts["switch refused by an older version"]
    assert c.level(node) == 1
    assert c.items(node) == c.items(leader)
    renewed(c, node)
    assert c.level(node) == 3
    agreed(c)


def test_the_level_is_in_snapshots(make):
    """A node that gets one instead of the log has it, and so has one that starts from its own."""
    c = make(snapshot_entries=10, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    assert done(c, c.rise(node)) == [OK]
    c.kill(node)
    write(c, 60, node=c.leader(), size=2000)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    agreed(c)
    assert c.counts["snapshot installed"] > before
    assert c.level(node) == 3
    for i in range(3):
        c.stop(i)
        c.boot(i)
        assert c.level(i) == 3
    agreed(c)


def test_snapshots_have_the_format_of_the_level(make):
    """Until the switch the released version reads them."""
    c = make(nodes=1, snapshot_entries=5)
    for level in (1, 3):
        write(c, 12)
        c.run_for(SECOND)
        newest = c.nodes[0].disk.read(f"/node/snapshot/{c.snapshots(0)[-1]}")
        assert int.from_bytes(newest[8:12], "little") == level
        assert done(c, c.rise(0)) == [OK]


def test_a_node_may_go_back_until_the_switch(mixed):
    """What it said on its last connection counts, not what it said before."""
    c = mixed()
    renewed(c, 2, old=True)
    assert done(c, c.rise(0)) == [NOT_UPGRADED]
    assert "node 3 runs an older version" in c.lacking(0)
    renewed(c, 2)
    assert done(c, c.rise(0)) == [OK]


def test_a_large_value_needs_level_3_and_nothing_else_does(make):
    c = make(settle=False)
    c.nodes[2].old, c.nodes[2].old_level = True, 2
    c.start()
    assert c.run_until(c.settled, 5 * SECOND)
    largest = bytes(1 << 20)
    assert done(c, c.put(0, b"k", largest), c.put(1, b"k", largest + b"!")) == [OK, NOT_UPGRADED]
    renewed(c, 2)
    assert done(c, c.put(1, b"k", largest + b"?")) == [OK]
    agreed(c)
    assert [c.level(i) for i in range(3)] == [3] * 3
