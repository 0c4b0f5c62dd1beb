"""A disk that hangs while the term and vote are being saved."""

from __future__ import annotations

from tests.core.clusters import SECOND


def test_node_that_cannot_save_its_vote_stops_campaigning(stage):
    c = stage(3)
    c.stall(1, 60 * SECOND)
    c.kill(0)
    c.time_out(1)
    raft = c.nodes[1].driver.core.raft
    assert c.run_until(lambda: raft.term > c.states()[1]["term"], SECOND)
    assert c.run_until(lambda: raft.stalled, SECOND)
    c.boot(0)
    assert c.run_until(lambda: c.leader() in (0, 2), 10 * SECOND), c.states()


def test_replies_waiting_for_a_term_save_are_bounded(stage):
    c = stage(3)
    c.stall(1, 20 * SECOND)
    c.ask_hand_over(0, 3)
    assert c.run_until(lambda: c.leader() == 2, 5 * SECOND)
    raft = c.nodes[1].driver.core.raft
    c.run_for(10 * SECOND)
    assert raft.term > c.states()[1]["term"]
    c.hold(1, 2)
    c.stall(1, 0)
    assert c.run_until(lambda: raft.term == c.states()[1]["term"], 20 * SECOND)
    assert len(c.held(1, 2)) < 10
    c.heal()
    assert c.run_until(c.settled, 10 * SECOND)
