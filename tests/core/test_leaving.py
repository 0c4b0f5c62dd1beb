"""Nodes that are being removed from the cluster, either unknowingly or while they are the
leader."""

from __future__ import annotations

from tests.core.clusters import SECOND, wait_for, write
from tests.sim import history

MS = 1000


def wait_until_removed(c, node, leader=0):
    assert c.run_until(lambda: node not in c.members(leader), 10 * SECOND), c.members(leader)


def test_writes_of_a_node_removed_while_partitioned(stage):
    """The remaining node restarts as a single-node cluster, so its writes have no session. The
    removed node must not mistake them for its own when it returns."""
    c = stage(3)
    wait_for(c, c.put(1, b"x", b"first"))
    c.cut(0, 1)
    c.cut(1, 2)
    lost = c.put(1, b"x", b"never", 60 * SECOND)
    for gone in (1, 2):
        assert c.run_until(lambda gone=gone: c.change(0, "remove", gone), 10 * SECOND)
        wait_until_removed(c, gone)
    c.stop(0)
    c.boot(0)
    assert c.run_until(lambda: c.leader() == 0, 5 * SECOND)
    write(c, 5)
    assert c.run_until(lambda: c.change(0, "add", 1), 10 * SECOND)
    c.heal()
    assert c.run_until(lambda: lost.status >= 0, 70 * SECOND)
    assert "unknown" in lost.outcome()
    assert wait_for(c, c.put(1, b"x", b"later"))
    assert c.items(0)[b"x"] == b"later"
    history.check(c.commands(), c.clients, c.configs())


def elect_leaving_node(c):
    """Kill node 0 while it alone has the configuration without node 1. Node 1 is then elected and
    completes its own removal."""
    others = [i for i in c.members(0) if i]
    c.ask_change(0, "remove", 1)
    assert c.run_until(lambda: all(c.members(i).get(1) == "leaving" for i in others), SECOND)
    for i in others:
        c.hold(0, i)
    wait_until_removed(c, 1)
    c.run_for(5 * MS)
    c.kill(0)
    c.time_out(1)
    assert c.run_until(lambda: c.leader() == 1, 5 * SECOND)


def test_removed_leader_cannot_change_the_membership(stage):
    """It remains leader until its next tick, but is not in the configuration that it would
    extend."""
    c = stage(7, spare=1)
    elect_leaving_node(c)
    wait_until_removed(c, 1, 1)
    end = c.configs()[-1][0]
    assert c.run_until(lambda: c.states()[1]["commit"] >= end, SECOND)
    c.boot(7)
    assert not c.change(1, "add", 7)
    assert c.run_until(lambda: c.leader() > 1, 5 * SECOND)
    assert set(c.members(c.leader())) == {0, 2, 3, 4, 5, 6}


def test_removed_voter_can_be_elected_until_its_removal_commits(stage):
    """It has the longest log, and needs the vote of a node whose configuration excludes it."""
    c = stage(4)
    elect_leaving_node(c)
    c.hold(1, 3)
    before = c.states()[2]["last"]
    assert c.run_until(lambda: c.states()[2]["last"] > before, SECOND)
    c.hold(1, 2)
    c.kill(3)
    c.put(2, b"k", b"forwarded", 500 * MS)
    assert c.run_until(lambda: c.states()[1]["last"] > c.states()[2]["last"], SECOND)
    c.run_for(10 * MS)
    c.kill(1)
    c.heal()
    c.boot(0)
    c.boot(1)
    assert c.run_until(lambda: c.leader() >= 0, 20 * SECOND), c.states()


def test_node_with_an_uncommitted_configuration_accepts_any_leader(stage):
    """The former leader has the longest log, and knows the new leader under an older
    incarnation."""
    c = stage(5, spare=1)
    for other in range(1, 5):
        c.cut(0, other)
    for i in range(50):
        c.put(0, b"k", b"%d" % i, 100 * MS)
    c.run_for(MS)
    c.ask_change(0, "remove", 4)
    assert c.run_until(lambda: c.leader() > 0, 5 * SECOND)
    new = 1 if c.leader() != 1 else 2
    c.kill(new)
    c.wipe(new)
    c.boot(new)
    assert c.run_until(lambda: c.change(c.leader(), "replace", new), 5 * SECOND)
    assert c.run_until(
        lambda: c.members(c.leader()).get(new) == "voter" and c.seats(new), 10 * SECOND
    )
    c.ask_hand_over(c.leader(), new + 1)
    assert c.run_until(lambda: c.leader() == new, 5 * SECOND)
    c.kill(0)
    c.heal()
    c.boot(0)
    assert c.run_until(c.settled, 10 * SECOND), c.states()
    assert c.leader() == new
