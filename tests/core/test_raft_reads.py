"""Linearizable reads and leader leases, tested on a single Raft state machine.

"D" cites Ongaro's dissertation. For the other rules, see docs/internals/decisions.md.
"""

from __future__ import annotations

from tests.core.bare_rafts import (
    APPEND,
    DURABLE,
    HEARD,
    HEARTBEAT_MS,
    LEASE_MS,
    REJECTED,
    leader,
    serving,
)
from tests.sim.bare import BareRaft


def test_no_read_before_the_no_op_of_the_term_is_committed():
    """D 6.4, step 1: until then the leader does not know the commit index."""
    raft = leader(log=[1], term=1)
    raft.step(HEARD, 2, 2, index=2, round=raft.round)
    assert raft.read(1) == []
    assert raft.read(2, lease=True) == []
    assert not raft.leads
    raft.durable(2)
    raft.step(DURABLE, 2, 2, index=2)
    assert raft.grants() == []
    raft.step(HEARD, 2, 2, index=2, round=raft.round)
    assert raft.grants() == [(1, 2), (2, 2)]


def test_linearizable_read_waits_for_a_later_heartbeat_round():
    """D 6.4, step 3."""
    raft = serving()
    raft.tick(HEARTBEAT_MS)
    before = raft.round
    assert raft.confirmed < before, "the round is sent but not confirmed"
    assert raft.read(9) == []
    raft.step(HEARD, 2, 1, index=1, round=before)
    assert raft.grants() == []
    sent = raft.tick()
    assert {m.round for m in sent} | {raft.round} == {before + 1}
    raft.step(HEARD, 3, 1, index=1, round=before + 1)
    assert raft.grants() == [(9, 1)]


def test_read_index_is_the_commit_index_on_arrival():
    raft = serving()
    raft.read(9)
    raft.propose(2)
    raft.durable(3)
    raft.step(DURABLE, 2, 1, index=3)
    raft.step(HEARD, 2, 1, index=3, round=raft.round)
    assert raft.grants() == [(9, 1)]


def test_heartbeat_round_needs_a_quorum():
    raft = leader(nodes=5)
    raft.durable(1)
    for peer in (2, 3):
        raft.step(DURABLE, peer, 1, index=1)
    raft.read(9)
    raft.tick()
    raft.step(HEARD, 2, 1, index=1, round=raft.round)
    raft.step(HEARD, 2, 1, index=1, round=raft.round)
    assert raft.grants() == []
    raft.step(HEARD, 4, 1, index=1, round=raft.round)
    assert raft.grants() == [(9, 1)]


def test_lease_read_is_immediate_while_the_lease_is_valid():
    raft = serving()
    assert raft.read(1, lease=True) == [(1, 1)]
    raft.now += LEASE_MS * 1000
    assert raft.read(2, lease=True) == []


def test_lease_starts_when_the_heartbeat_is_sent():
    """D 6.4.1: not when the reply arrives."""
    raft = leader()
    raft.now += 300 * 1000
    raft.step(HEARD, 2, 1, index=1, round=raft.round)
    assert raft.lease_left_ms == LEASE_MS - 300


def test_lease_is_shorter_than_the_minimum_election_timeout():
    raft = serving()
    follower = BareRaft(2, log=[1], term=1)
    follower.step(APPEND, 1, 1, index=1, index_term=1, round=1)
    assert raft.lease_left_ms <= 0.9 * follower.promise_left_ms


def test_round_that_was_never_sent_confirms_nothing():
    raft = serving()
    raft.read(9)
    raft.step(HEARD, 2, 1, index=1, round=raft.round + 50)
    assert raft.grants() == []


def test_pending_reads_are_dropped_when_the_leader_steps_down():
    raft = serving()
    raft.read(9)
    raft.step(HEARD, 2, 7, flags=REJECTED)
    assert raft.grants() == []
    assert not raft.leads


def test_lease_is_renewed_when_replies_lag_by_thousands_of_rounds():
    raft = serving()
    began, before = raft.round, raft.lease_left_ms
    raft.tick(HEARTBEAT_MS // 2)
    for ticket in range(10_000):
        raft.read(ticket)
        raft.take()
    raft.step(HEARD, 2, raft.term, index=raft.last, round=began + 4000)
    assert raft.lease_left_ms == before
