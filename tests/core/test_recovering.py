"""Recovering nodes, which may have lost acknowledged entries: their votes, and when recovery
ends."""

from __future__ import annotations

import pytest

from tests.core.bare_rafts import APPEND, GRANTED, MARKED, PRE, VOTE, VOTED, only
from tests.sim.bare import BareRaft


def recovering_node(log=(1, 1, 1), term=1, **options) -> BareRaft:
    return BareRaft(log=log, term=term, doubt=True, **options)


def replicate(raft: BareRaft, term: int, index: int, index_term: int, entries=(), **fields) -> None:
    """Deliver a matching append, and make its entries durable."""
    raft.step(APPEND, 2, term, index=index, index_term=index_term, entries=entries, **fields)
    if raft.save:
        raft.saved()
    raft.durable(raft.last)


def campaign(raft: BareRaft, votes: dict[int, int]) -> str:
    """Campaign, deliver pre-votes and votes with these flags by peer, and return the final role."""
    raft.campaigns()
    term = raft.term + 1
    for peer, flags in votes.items():
        raft.step(VOTED, peer, term, flags=PRE | GRANTED | flags)
    if raft.role == "candidate":
        raft.saved()
        for peer, flags in votes.items():
            raft.step(VOTED, peer, term, flags=GRANTED | flags)
    return raft.role


@pytest.mark.parametrize("pre", [0, PRE])
def test_votes_of_a_recovering_node_are_marked(pre):
    raft = recovering_node()
    replies = raft.step(VOTE, 2, 2, index=9, index_term=1, flags=pre)
    replies += raft.saved() if raft.save else []
    assert only(replies, "voted")[0].flags == pre | GRANTED | MARKED


@pytest.mark.parametrize(
    ("recovering", "votes", "role"),
    [
        (False, {2: 0}, "leader"),  # two unmarked votes of three
        (False, {2: MARKED}, "precandidate"),
        (True, {2: 0}, "precandidate"),  # its own vote is marked too
        (True, {2: 0, 3: 0}, "leader"),  # two unmarked votes of three
        (False, {2: MARKED, 3: MARKED}, "leader"),  # unanimous
        (True, {2: MARKED, 3: MARKED}, "leader"),
    ],
)
def test_election_needs_an_unmarked_majority_or_all_votes(recovering, votes, role):
    raft = BareRaft(log=[1], term=1, doubt=recovering)
    assert campaign(raft, votes) == role
    assert raft.elected_by_all == (
        role == "leader" and sum(flags == 0 for flags in votes.values()) + (not recovering) < 2
    )


def test_vote_repeated_without_the_mark_counts():
    raft = BareRaft(log=[1], term=1)
    assert campaign(raft, {2: MARKED}) == "precandidate"
    raft.step(VOTED, 2, raft.term + 1, flags=PRE | GRANTED)
    raft.saved()
    raft.step(VOTED, 2, raft.term, flags=GRANTED)
    assert raft.role == "leader"


def test_recovering_sole_voter_elects_itself_and_reports_possible_loss():
    raft = BareRaft(nodes=1, log=[1], term=1, doubt=True)
    raft.tick(1)
    raft.saved()
    assert raft.role == "leader"
    assert raft.elected_by_all


def test_winner_is_recovering_until_its_no_op_is_durable():
    """Losing the no-op would lose the revision jump, and no other node would repeat it."""
    raft = recovering_node()
    assert campaign(raft, {2: 0, 3: 0}) == "leader"
    raft.saved()
    assert raft.recovering
    raft.durable(4)
    assert not raft.recovering
    assert raft.save, "the change must be persisted"


def test_no_op_of_a_later_term_ends_recovery():
    raft = recovering_node()
    replicate(raft, 2, 3, 1, last=9)
    assert raft.recovering, "entries that it had at startup prove nothing"
    replicate(raft, 2, 3, 1, [2], last=9)
    assert not raft.recovering
    assert raft.save


def test_no_op_of_the_startup_term_does_not_end_recovery():
    raft = recovering_node(log=(1, 1))
    replicate(raft, 1, 2, 1, [1], last=9)
    assert raft.recovering


def test_reaching_the_leaders_last_index_at_first_contact_ends_recovery():
    raft = recovering_node(log=(1, 1))
    replicate(raft, 1, 2, 1, [1, 1], last=5)
    assert raft.recovering
    replicate(raft, 1, 4, 1, [1], last=9)  # 5 of 9; later entries cannot have been lost
    assert not raft.recovering


def test_log_length_alone_does_not_end_recovery():
    """The node has five entries, but only two are known to match the leader's."""
    raft = recovering_node(log=(1, 1, 1, 1, 1), term=2)
    replicate(raft, 2, 2, 1, last=5)
    assert raft.recovering


def test_new_term_resets_the_first_contact():
    raft = recovering_node(log=(1, 1), term=2)
    raft.step(APPEND, 2, 2, index=2, index_term=1, entries=[2], last=4)
    raft.saved() if raft.save else None
    raft.step(APPEND, 2, 3, index=2, index_term=1, last=7)
    raft.saved()
    replicate(raft, 3, 2, 1, last=9)
    assert raft.recovering


def test_recovery_ends_only_once_the_entries_are_durable():
    """Otherwise a second power failure could lose them without the node knowing."""
    raft = recovering_node()
    raft.step(APPEND, 2, 2, index=3, index_term=1, entries=[2])
    raft.saved()
    assert raft.recovering
    raft.durable(4)
    assert not raft.recovering
