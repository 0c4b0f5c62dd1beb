"""A new leader truncates batches that a slow disk has not written yet."""

from __future__ import annotations

import gc
import random

import pytest

from tests.core.clusters import SECOND

DISK_FIRST, MEM_FIRST = 0, 1
NODES = 5


def split(c, minority):
    """Hold all frames between these nodes and the others, and return those links."""
    links = [
        (a, b) for a in range(NODES) for b in range(NODES) if (a in minority) != (b in minority)
    ]
    for link in links:
        c.hold(*link)
    return links


def reconnect(c, links):
    for link in links:
        c.keep(*link, [])
    c.heal()


def replicate_as_one_batch(c, leader, follower, sizes):
    c.hold(leader, follower)
    for size in sizes:
        c.put(leader, b"k", b"x" * size)
    c.run_for(100_000)
    frames = c.held(leader, follower)
    c.keep(leader, follower, [])
    for _, frame in frames:
        c.hand(leader, follower, frame)


def test_a_segment_is_not_synced_again_after_a_later_one(stage):
    """The truncated batch had opened two segments, so the flusher has synced the first of them."""
    c = stage(NODES, strategy=MEM_FIRST, segment_bytes=64 << 20)
    links = split(c, {0, 1})
    c.put(0, b"k", b"written at once")
    c.run_for(20_000)
    c.stall(1, 3 * SECOND)
    replicate_as_one_batch(c, 0, 1, [200_000, 700_000])
    assert c.run_until(lambda: c.leader() > 1, 2 * SECOND)
    reconnect(c, links)
    c.run_for(6 * SECOND)  # until the disk has caught up
    assert c.run_until(c.settled, 10 * SECOND)
    assert c.items(1) == c.items(c.leader())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_random_batches_violate_no_invariant(stage, seed):
    gc.collect()  # the simulated disks of the last seed
    r = random.Random(seed)
    strategy = r.choice((DISK_FIRST, MEM_FIRST, MEM_FIRST))
    c = stage(NODES, strategy=strategy, segment_bytes=r.choice((64, 1024, 65536)) << 10)
    for _ in range(3):
        leader = c.leader()
        follower = r.choice([node for node in range(NODES) if node != leader])
        links = split(c, {leader, follower})
        for _ in range(r.randint(1, 4)):
            if r.random() < 0.5:
                c.stall(r.choice((leader, follower, follower)), r.randrange(4 * SECOND))
            sizes = r.choices((10, 30_000, 200_000, 700_000), k=r.randint(1, 4))
            replicate_as_one_batch(c, leader, follower, sizes)
            c.run_for(r.choice((100, 3_000, 30_000)))
        c.run_for(r.randrange(2 * SECOND))
        reconnect(c, links)
        for _ in range(r.randrange(4)):
            c.put(r.randrange(NODES), b"k", b"x" * r.choice((10, 700_000)))
            c.run_for(r.randrange(SECOND))
        assert c.run_until(lambda: c.leader() >= 0 and c.settled(), 30 * SECOND)
