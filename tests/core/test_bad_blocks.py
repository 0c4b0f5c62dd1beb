"""One place of a leader's disk is bad: whoever needs what lay there gets it another way."""
from __future__ import annotations

import errno

import pytest

from dengine._core.node import control
from tests.core.clusters import SECOND, followers, write
from tests.sim.nodes import PATH


@pytest.fixture
def make(make):
    """Three nodes with small segments; the second follower is away, and what it needs is old."""
    def build(**options):
        c = make(3, segment_bytes=16 << 10, snapshot_entries=1 << 30, snapshot_keep_bytes=0,
                 **options)
        leader = c.leader()
        away = followers(c)[1]
        write(c, 30, node=leader)
        c.run_for(SECOND)
        c.kill(away)
        return c, leader, away

    return build


def catches_up(c, away):
    c.boot(away)
    assert c.run_until(c.settled, 120 * SECOND), c.states()
    assert c.items(away) == c.items(c.leader())
    assert not c.states()[away]["diverged"]


@pytest.mark.parametrize("idle", [True, False])
@pytest.mark.parametrize("offset", [-100, 40], ids=["frame", "header"])
def test_the_newest_snapshot(make, offset, idle):
    """The follower finds it damaged, and asks again; also where nobody writes."""
    c, leader, away = make()
    write(c, 200, node=leader)
    for _ in range(2):
        control.request_snapshot(c.nodes[leader].driver)
        c.run_for(SECOND)
        write(c, 5 * (not idle), node=leader)
        if idle and len(c.snapshots(leader)) == 1:
            write(c, 1, node=leader)
    assert c.first(leader) > 30
    path = f"{PATH}/snapshot/{c.snapshots(leader)[-1]}"
    size = len(c.nodes[leader].disk.read(path))
    c.nodes[leader].disk.flip(path, 8 * (offset % size))
    catches_up(c, away)
    assert "taking a new one" in " ".join(c.nodes[leader].driver.core.notes)
    assert c.nodes[leader].driver.core.checkpoint.taken == 3


@pytest.mark.parametrize("nth", range(1, 6))
def test_a_block_of_the_log_that_cannot_be_read(make, nth):
    c, leader, away = make()
    write(c, 200, node=leader)
    c.nodes[leader].disk.fail("read", nth, errno.EIO)
    catches_up(c, away)
    assert c.leader() == leader


def test_the_entry_that_the_follower_ends_with(make):
    """The leader says another checksum of it: the follower takes its own log for a diverged one,
    until the snapshot has taken its place."""
    c, leader, away = make()
    epoch, offset = c.place(leader, c.states()[leader]["last"])
    write(c, 200, node=leader)
    c.nodes[leader].disk.write(f"{PATH}/log/{epoch:016x}.seg", offset // 512 * 512, bytes(512))
    catches_up(c, away)


def test_a_place_that_stays_unreadable(make):
    """What lies behind it cannot be checked against it."""
    c, leader, away = make()
    write(c, 200, node=leader)
    for nth in range(1, 7):
        c.nodes[leader].disk.fail("read", nth, errno.EIO)
    catches_up(c, away)
    assert c.leader() == leader
