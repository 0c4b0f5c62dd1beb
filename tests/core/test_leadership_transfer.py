"""Leadership transfer: choice of the target, timing, and guarantees during the transfer."""

from __future__ import annotations

import pytest

from dengine.errors import RequestError, UnavailableError
from tests.core.bare_rafts import (
    DURABLE,
    GRANTED,
    HEARD,
    HEARTBEAT_MS,
    MIN_TIMEOUT_MS,
    PRE,
    VOTE,
    VOTED,
    only,
    serving,
)
from tests.core.clusters import followers, wait_for
from tests.sim.bare import BareRaft

TIMEOUT_NOW = 16
FORCED = 128
MS, SECOND = 1000, 1_000_000
STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])


def ack_round(raft, *peers):
    """Make the peers acknowledge the latest heartbeat round."""
    for peer in peers:
        raft.step(HEARD, peer, raft.term, index=raft.last, round=raft.round)


# --------------------------------------------------------------------- a single Raft state machine
def test_up_to_date_target_gets_timeout_now():
    """D 3.10: the prior leader brings it up to date, then sends TimeoutNow."""
    raft = serving()
    sent = only(raft.hand_over(2), "timeout now")
    assert [(m.to, m.term, m.index, m.index_term) for m in sent] == [(2, raft.term, raft.last, 1)]


def test_lagging_target_gets_timeout_now_after_catching_up():
    raft = serving()
    raft.propose(1)
    assert only(raft.hand_over(2), "timeout now") == []
    assert not raft.takes_writes, "writes must pause so that the target can catch up"
    assert only(raft.step(DURABLE, 3, 1, index=2), "timeout now") == [], "node 3 is not the target"
    assert [m.to for m in only(raft.step(DURABLE, 2, 1, index=2), "timeout now")] == [2]


def test_lease_is_given_up_for_the_rest_of_the_term():
    raft = serving()
    raft.hand_over(2)
    assert not raft.leads
    raft.tick(HEARTBEAT_MS)
    ack_round(raft, 2, 3)
    assert not raft.leads, "a confirmed round must not restore the lease"
    assert raft.read(7, lease=True) == [], "a lease read waits for a round"
    raft.tick(0)
    ack_round(raft, 2)
    assert raft.grants() == [(7, 1)]


def test_transfer_aborted_before_timeout_now_keeps_the_leader():
    raft = serving()
    raft.propose(1)
    raft.hand_over(2)  # the target never catches up
    for _ in range(MIN_TIMEOUT_MS // HEARTBEAT_MS):
        raft.tick(HEARTBEAT_MS)
        ack_round(raft, 3)
    assert raft.role == "leader"
    assert raft.leads
    assert raft.takes_writes


def test_leader_campaigns_in_a_new_term_after_a_failed_transfer():
    raft = serving()
    raft.hand_over(2)
    for _ in range(MIN_TIMEOUT_MS // HEARTBEAT_MS - 1):
        raft.tick(HEARTBEAT_MS)
        ack_round(raft, 3)
    raft.tick(HEARTBEAT_MS)
    assert (raft.role, raft.term) == ("candidate", 2)
    assert {m.flags for m in only(raft.saved(), "vote")} == {FORCED}
    raft.step(VOTED, 3, 2, flags=GRANTED)
    assert raft.role == "leader"


@pytest.mark.parametrize(
    ("term", "index", "index_term"), [(2, 2, 1), (4, 2, 1), (3, 1, 1), (3, 3, 1), (3, 2, 2)]
)
def test_timeout_now_requires_matching_term_and_log(term, index, index_term):
    raft = BareRaft(log=[1, 1], term=3)
    raft.step(TIMEOUT_NOW, 2, term, index=index, index_term=index_term)
    assert (raft.role, raft.term) == ("follower", 3)


def test_timeout_now_skips_pre_vote_and_minimum_election_timeout():
    raft = BareRaft(log=[1, 1], term=3, start_rule=True)
    assert raft.step(TIMEOUT_NOW, 2, 3, index=2, index_term=1) == []
    assert (raft.role, raft.term) == ("candidate", 4)
    assert [(m.kind, m.term, m.flags) for m in raft.saved()] == [("vote", 4, FORCED)] * 2


@pytest.mark.parametrize(("flags", "granted"), [(0, False), (FORCED, True), (FORCED | PRE, False)])
def test_forced_vote_request_bypasses_leader_stickiness(flags, granted):
    raft = BareRaft(log=[1], term=1)
    raft.step(4, 2, 1, index=1, index_term=1)  # an append from the current leader
    replies = raft.step(VOTE, 3, 2, index=1, index_term=1, flags=flags)
    replies += raft.saved() if raft.save else []
    assert bool(only(replies, "voted")[0].flags & GRANTED) == granted


def test_old_leader_votes_for_the_target():
    raft = serving()
    raft.hand_over(2)
    raft.step(VOTE, 2, 2, index=1, index_term=1, flags=FORCED)
    assert only(raft.saved(), "voted")[0].flags == GRANTED
    assert raft.role == "follower"


# ---------------------------------------------------------------------------------------- clusters
@STRATEGIES
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_leadership_moves_to_the_target(make, strategy, nodes):
    """Writes in flight on any node complete and are applied exactly once."""
    c = make(nodes, strategy=strategy)
    old = c.leader()
    target = followers(c)[-1]
    writes = [c.put(n, b"%d" % n, b"before") for n in range(nodes)]
    assert c.hand_over(old, target + 1)
    writes += [c.put(n, b"%d" % n, b"after") for n in range(nodes)]
    begun = c.now_us
    assert wait_for(c, *writes) == [0] * 2 * nodes
    assert c.leader() == target
    assert c.now_us - begun < 100 * MS
    assert c.states()[target]["term"] == 2
    assert c.states()[target]["revision"] == 2 * nodes


def test_default_target_is_the_most_up_to_date_follower(make):
    c = make(5)
    behind = followers(c)[0]
    for other in range(5):
        if other != behind:
            c.cut(behind, other)
    wait_for(c, c.put(c.leader(), b"k", b"v"))
    old = c.leader()
    assert c.hand_over(old)
    assert c.run_until(lambda: c.leader() not in (-1, old), SECOND)
    assert c.leader() != behind


def test_old_leader_is_reelected_if_the_target_stalls(make):
    c = make()
    old, target = c.leader(), followers(c)[0]
    c.run_for(SECOND)  # the target is up to date
    c.stall(target, 60 * SECOND)  # it cannot persist the next term
    assert c.hand_over(old, target + 1)
    write = c.put(old, b"k", b"v")
    assert wait_for(c, write, within_us=2 * SECOND) == [0]
    assert c.leader() == old
    assert c.states()[old]["term"] > 1


def test_invalid_transfer_requests_are_rejected(make):
    c = make()
    old, other = c.leader(), followers(c)[0]
    with pytest.raises(RequestError, match="not a voter"):
        c.ask_hand_over(old, 9)
    with pytest.raises(RequestError, match="the leader"):
        c.ask_hand_over(old, old + 1)
    with pytest.raises(UnavailableError, match=f"request to node {old + 1}"):
        c.ask_hand_over(other)
    c.stall(other, SECOND)
    c.put(old, b"k", b"v")
    c.ask_hand_over(old, other + 1)
    with pytest.raises(RequestError, match="wait for it"):
        c.ask_hand_over(old)


def test_new_leader_rejects_a_transfer_until_its_no_op_commits(make):
    """Writes pause during a transfer, but the leader's first entry must be written."""
    c = make()
    old = c.leader()
    c.run_for(SECOND)
    c.kill(old)
    assert c.run_until(lambda: c.leader() not in (-1, old), 10 * SECOND)
    leader = c.leader()
    with pytest.raises(UnavailableError, match="has just become leader"):
        c.ask_hand_over(leader)
    assert wait_for(c, c.put(leader, b"k", b"v")) == [0]
    c.ask_hand_over(leader)
