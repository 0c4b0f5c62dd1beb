"""Elections, terms and votes, tested on a single Raft state machine.

"R" cites the Raft paper and "D" Ongaro's dissertation. For the other rules, see
docs/internals/decisions.md.
"""

from __future__ import annotations

import pytest

from tests.core.bare_rafts import (
    APPEND,
    GRANTED,
    HEARTBEAT_MS,
    LEASE_MS,
    MIN_TIMEOUT_MS,
    PRE,
    RANK_MS,
    TIMEOUT_MS,
    VOTE,
    VOTED,
    only,
    serving,
)
from tests.core.clusters import SECOND
from tests.sim.bare import BareRaft, Msg


@pytest.mark.parametrize(
    ("log", "index", "term", "granted"),
    [
        ([1, 1], 2, 1, True),
        ([1, 1], 3, 1, True),
        ([1, 1], 1, 1, False),
        ([1, 2], 9, 1, False),
        ([1, 1, 1], 1, 2, True),
    ],
)
def test_vote_requires_an_up_to_date_log(log, index, term, granted):
    """R 5.4.1: the election restriction, which also applies to pre-votes."""
    for pre in (0, PRE):
        raft = BareRaft(log=log, term=2)
        replies = raft.step(VOTE, 2, 5, index=index, index_term=term, flags=pre)
        replies += raft.saved() if raft.save else []
        assert only(replies, "voted")[0].flags == pre | (GRANTED if granted else 0)


def test_vote_is_persisted_before_the_reply():
    """R 5.2, figure 2: the vote is on stable storage before the reply."""
    raft = BareRaft(term=1)
    assert raft.step(VOTE, 2, 2) == []
    assert raft.save
    assert raft.saved() == [Msg("voted", 2, 2, 0, 0, 0, 0, 0, GRANTED)]


def test_node_votes_once_per_term():
    raft = BareRaft(term=1)
    raft.step(VOTE, 2, 2)
    raft.saved()
    assert raft.step(VOTE, 3, 2)[0].flags == 0
    assert raft.step(VOTE, 2, 2)[0].flags == GRANTED, "the same candidate gets the vote again"


def test_vote_survives_a_restart():
    raft = BareRaft(term=2, vote=2)
    assert raft.step(VOTE, 3, 2)[0].flags == 0


def test_candidate_persists_its_vote_before_requesting_votes():
    raft = BareRaft(log=[1], term=1)
    assert [m.flags for m in raft.campaigns()] == [PRE, PRE]
    assert raft.step(VOTED, 2, 2, flags=PRE | GRANTED) == []
    assert [(m.kind, m.to, m.term) for m in raft.saved()] == [("vote", 2, 2), ("vote", 3, 2)]


def test_own_vote_counts_only_once_durable():
    raft = BareRaft(log=[1], term=1)
    raft.campaigns()
    raft.step(VOTED, 2, 2, flags=PRE | GRANTED)
    assert raft.role == "candidate"
    raft.step(VOTED, 2, 2, flags=GRANTED)
    assert raft.role == "candidate", "its own vote is not persisted yet"
    raft.saved()
    assert raft.role == "leader"


def test_a_quorum_of_other_votes_waits_for_its_own():
    raft = BareRaft(log=[1], term=1)
    raft.campaigns()
    raft.step(VOTED, 2, 2, flags=PRE | GRANTED)
    raft.step(VOTED, 2, 2, flags=GRANTED)
    raft.step(VOTED, 3, 2, flags=GRANTED)
    assert raft.role == "candidate"
    raft.saved()
    assert raft.role == "leader"


def test_candidate_with_a_newer_term_may_lack_committed_entries():
    """As in figure 8 of R: the leader of term 4 committed the entries of term 2, and this node has
    not received its no-op. The leader of term 3 cannot win, but it may ask."""
    raft = BareRaft(log=[1, 2, 2], term=4, commit=3)
    raft.step(VOTE, 2, 5, index=2, index_term=3)
    assert len(only(raft.saved(), "voted")) == 1


def test_votes_from_another_term_do_not_count():
    raft = BareRaft(log=[1], term=3)
    raft.campaigns()
    raft.step(VOTED, 2, 4, flags=PRE | GRANTED)
    raft.saved()
    raft.step(VOTED, 2, 3, flags=GRANTED)
    raft.step(VOTED, 3, 4, flags=PRE | GRANTED)
    assert raft.role == "candidate"


def test_duplicate_votes_count_once():
    raft = BareRaft(nodes=5, log=[1], term=1)
    raft.campaigns()
    for _ in range(4):
        raft.step(VOTED, 2, 2, flags=PRE | GRANTED)
    assert raft.role == "precandidate"


def test_pre_vote_does_not_raise_terms():
    """D 9.6: neither the candidate nor the voter changes its term."""
    raft = BareRaft(log=[1], term=1)
    raft.campaigns()
    assert (raft.role, raft.term, raft.save) == ("precandidate", 1, False)
    voter = BareRaft(2, log=[1], term=1)
    assert voter.step(VOTE, 1, 2, index=1, index_term=1, flags=PRE)[0].flags == PRE | GRANTED
    assert (voter.term, voter.vote, voter.save) == (1, 0, False)


def test_rejoining_node_does_not_disrupt_the_leader():
    """D 9.6: the pre-votes of a partitioned node fail and do not depose the leader."""
    old = BareRaft(3, log=[1], term=1)
    for _ in range(10):
        requests = old.campaigns()
    assert requests[0].term == 2
    assert requests[0].flags == PRE
    raft = serving(log=[1], term=1)
    reply = raft.step(VOTE, 3, 2, index=1, index_term=1, flags=PRE)
    assert only(reply, "voted")[0].flags == PRE
    assert raft.role == "leader"


def test_stale_pre_candidate_learns_the_higher_term():
    raft = BareRaft(log=[1], term=7)
    reply = raft.step(VOTE, 2, 3, index=1, index_term=1, flags=PRE)[0]
    assert (reply.term, reply.flags) == (7, PRE)
    candidate = BareRaft(2, log=[1], term=2)
    candidate.campaigns()
    candidate.step(VOTED, 1, 7, flags=PRE)
    assert (candidate.term, candidate.role) == (7, "follower")


def test_no_vote_within_the_minimum_election_timeout():
    """D 6.2, 6.4.1: a node that recently heard from a leader neither votes nor raises its term."""
    raft = BareRaft(2, log=[1], term=1)
    raft.step(APPEND, 1, 1, index=1, index_term=1, round=1)
    raft.tick(MIN_TIMEOUT_MS - 1)
    for flags in (0, PRE):
        reply = raft.step(VOTE, 3, 9, index=5, index_term=5, flags=flags)[0]
        assert (reply.kind, reply.flags) == ("voted", flags)
    assert raft.term == 1
    raft.tick(1)
    raft.step(VOTE, 3, 9, index=5, index_term=5)
    assert raft.vote == 3


def test_leader_with_a_lease_does_not_vote():
    raft = serving()
    raft.step(VOTE, 3, 9, index=99, index_term=8)
    assert (raft.role, raft.term) == ("leader", 1)
    raft.now += (LEASE_MS + 1) * 1000
    raft.step(VOTE, 3, 9, index=99, index_term=8)
    assert (raft.role, raft.term) == ("follower", 9)


def test_no_vote_right_after_startup():
    """The node may have confirmed a leader's lease just before it stopped."""
    raft = BareRaft(log=[1], term=1, start_rule=True)
    assert raft.promise_left_ms == MIN_TIMEOUT_MS
    assert raft.election_in_ms >= MIN_TIMEOUT_MS
    assert raft.step(VOTE, 2, 2, index=1, index_term=1, flags=PRE)[0].flags == PRE


def test_empty_node_with_a_term_also_waits_after_startup():
    raft = BareRaft(term=1, formed=False, start_rule=True)
    assert raft.step(VOTE, 2, 2)[0].flags == 0
    assert raft.election_in_ms >= MIN_TIMEOUT_MS
    new = BareRaft(2, term=0, formed=False, start_rule=True)
    assert new.promise_left_ms == 0
    assert new.election_in_ms == RANK_MS, "ranks prevent a split vote in the first election"


def test_first_election_needs_every_vote():
    """Two disjoint groups of initial voters must not bootstrap two clusters."""
    raft = BareRaft(nodes=5, formed=False)
    raft.campaigns()
    for peer in (2, 3, 4):
        raft.step(VOTED, peer, 1, flags=PRE | GRANTED)
    assert raft.role == "precandidate"
    raft.step(VOTED, 5, 1, flags=PRE | GRANTED)
    raft.saved()
    for peer in (2, 3, 4):
        raft.step(VOTED, peer, 1, flags=GRANTED)
    assert raft.role == "candidate"
    raft.step(VOTED, 5, 1, flags=GRANTED)
    assert raft.role == "leader"


def test_first_election_backs_off():
    raft = BareRaft(formed=False)
    for heartbeats in (1, 2, 4):
        raft.campaigns()
        assert heartbeats <= raft.election_in_ms / HEARTBEAT_MS < 2 * heartbeats
    for _ in range(100):
        raft.campaigns()
        assert MIN_TIMEOUT_MS <= raft.election_in_ms < TIMEOUT_MS


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", range(10))
def test_new_cluster_forms_with_round_trips_of_four_heartbeats(make, nodes, seed):
    c = make(nodes, seed=seed, settle=False)
    c.delay_us = 2 * c.nodes[0].setup.heartbeat_ms * 1000
    c.start()
    assert c.run_until(lambda: c.leader() >= 0, 60 * SECOND), c.states()
    put = c.put(c.leader(), b"k", b"v")
    assert c.run_until(lambda: put.status >= 0, 10 * SECOND)
    assert put.status == 0


def test_sole_voter_becomes_leader_immediately():
    raft = BareRaft(nodes=1, log=[1], term=1)
    assert raft.tick() == []
    assert raft.role == "candidate"
    raft.saved()
    assert (raft.role, raft.term) == ("leader", 2)
    raft.durable(2)
    assert raft.leads
    assert raft.read(5) == [(5, 2)]


def test_election_timeouts_are_randomized():
    """R 5.2."""
    raft = BareRaft(log=[1], term=1)
    waits = {raft.campaigns() and raft.election_in_ms for _ in range(30)}
    assert len(waits) > 20
    assert min(waits) >= MIN_TIMEOUT_MS
    assert max(waits) <= TIMEOUT_MS


def test_follower_campaigns_early_after_losing_the_leader_connection():
    """It waits for the minimum election timeout plus its rank delay, then retries every 20 ms."""
    raft = BareRaft(3, log=[1], term=1)
    raft.step(APPEND, 1, 1, index=1, index_term=1, round=1)
    raft.tick(100)
    raft.link_down(1)
    assert raft.election_in_ms == MIN_TIMEOUT_MS - 100 + 2 * RANK_MS
    raft.campaigns()
    assert (raft.role, raft.election_in_ms) == ("precandidate", RANK_MS)
    raft.link_up(1)  # a reconnect alone proves nothing, as it may flap
    assert raft.election_in_ms == RANK_MS
    raft.step(APPEND, 1, 1, index=1, index_term=1, round=2)
    assert raft.election_in_ms >= MIN_TIMEOUT_MS


def test_losing_another_connection_does_not_affect_the_timeout():
    raft = BareRaft(3, log=[1], term=1)
    raft.step(APPEND, 1, 1, index=1, index_term=1, round=1)
    before = raft.election_in_ms
    raft.link_down(2)
    assert raft.election_in_ms == before


def test_node_with_a_stalled_disk_neither_leads_nor_campaigns():
    raft = serving()
    raft.stall()
    raft.tick()
    assert raft.role == "follower"
    raft.campaigns()
    assert raft.role == "follower"
    raft.stall(False)
    raft.tick()
    assert raft.role == "precandidate"


def test_check_quorum():
    """D 6.2: a leader steps down if it does not hear from a quorum."""
    raft = serving()
    raft.tick(TIMEOUT_MS)
    assert raft.role == "leader"
    raft.tick(1)
    assert (raft.role, raft.term) == ("follower", 1)
    assert raft.tick() == [], "it must not start a heartbeat round"
