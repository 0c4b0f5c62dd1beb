"""Disks that are slow, or that hang while the term and vote are being saved."""

from __future__ import annotations

import pytest

from tests.core.clusters import SECOND, wait_for, write

DISK_FIRST, MEM_FIRST = 0, 1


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


def keep_writing(c, seconds, nodes=(0, 1, 2)):
    """Write 50 times a second, and return the statuses."""
    puts = []
    for n in range(50 * seconds):
        puts.append(c.put(nodes[n % len(nodes)], b"k", b"v").fail_over())
        c.run_for(SECOND // 50)
    return set(wait_for(c, *puts))


@pytest.mark.long
@pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
@pytest.mark.parametrize("sync_ms", [400, 800, 1500])
def test_cluster_makes_progress_if_all_disks_are_slow(stage, strategy, sync_ms):
    c = stage(3, strategy=strategy, segment_bytes=1 << 20)
    write(c, 2, size=100_000)  # leaves the small first segment; a new one takes two more syncs
    term = c.states()[0]["term"]
    c.sync_us = sync_ms * 1000
    assert keep_writing(c, 15) == {0}
    assert (c.leader(), c.states()[0]["term"]) == (0, term)
    c.kill(0)
    assert c.run_until(lambda: c.leader() > 0, 20 * SECOND), c.states()
    c.run_for(4 * c.sync_us)
    assert keep_writing(c, 5, (1, 2)) == {0}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_election_ends_although_votes_take_long_to_save(make, seed):
    c = make(seed=seed, nodes=3 + 2 * (seed % 2))
    old = c.leader()
    c.sync_us = 800_000
    c.kill(old)
    assert c.run_until(lambda: c.leader() not in (-1, old), 20 * SECOND), c.states()


def test_leader_with_a_stalled_disk_stays_if_the_others_cannot_commit(stage):
    c = stage(3, strategy=DISK_FIRST)
    c.kill(2)
    c.stall(0, 20 * SECOND)
    c.put(0, b"k", b"v")
    assert not c.run_until(lambda: c.leader() != 0, 6 * SECOND)
    c.boot(2)
    assert c.run_until(lambda: c.leader() > 0, 12 * SECOND)


def test_retry_completes_when_its_first_attempt_is_applied(stage):
    c = stage(3, strategy=DISK_FIRST, segment_bytes=1 << 20)
    write(c, 2, size=100_000)
    c.sync_us = 2 * SECOND
    first = c.put(0, b"k", b"v", idempotency=b"k" * 16, repeated=True)
    c.run_for(SECOND)
    second = c.put(1, b"k", b"v", idempotency=b"k" * 16, repeated=True)
    assert wait_for(c, first) == wait_for(c, second, within_us=SECOND // 4) == [0]
    assert first.revision == second.revision


def test_leader_with_a_hung_disk_steps_down_in_the_end(stage):
    """The others may need entries that it cannot read, or reach only each other."""
    c = stage(3, strategy=DISK_FIRST)
    c.kill(2)
    c.stall(0, 60 * SECOND)
    c.put(0, b"k", b"v")
    assert c.run_until(lambda: c.leader() != 0, 11 * SECOND)
