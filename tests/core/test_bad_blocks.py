"""A bad block on the leader's disk must not keep a follower from catching up."""

from __future__ import annotations

import errno

import pytest

from dengine._core.node import control
from tests.core.clusters import SECOND, drop_past, followers, write
from tests.sim.nodes import PATH


@pytest.fixture
def make(make):
    """Factory for three nodes with small segments, of which one follower has been killed."""

    def build(**options):
        c = make(
            3, segment_bytes=16 << 10, snapshot_entries=1 << 30, snapshot_keep_bytes=0, **options
        )
        leader = c.leader()
        lagging = followers(c)[1]
        write(c, 30, node=leader)
        c.run_for(SECOND)
        c.kill(lagging)
        return c, leader, lagging

    return build


def assert_catches_up(c, lagging):
    c.boot(lagging)
    assert c.run_until(c.settled, 120 * SECOND), c.states()
    assert c.items(lagging) == c.items(c.leader())
    assert not c.states()[lagging]["diverged"]


@pytest.mark.parametrize("idle", [True, False])
@pytest.mark.parametrize("offset", [-100, 40], ids=["frame", "header"])
def test_corrupt_newest_snapshot_is_replaced(make, offset, idle):
    """The follower detects the corruption and requests another snapshot, even on an idle
    cluster."""
    c, leader, lagging = make()
    write(c, 200, node=leader)
    drop_past(c, leader)
    write(c, 1 if idle else 5, node=leader)
    control.request_snapshot(c.nodes[leader].driver)
    c.run_for(SECOND)
    write(c, 5 * (not idle), node=leader)
    assert c.first(leader) > 30
    path = f"{PATH}/snapshot/{c.snapshots(leader)[-1]}"
    size = len(c.nodes[leader].disk.read(path))
    c.nodes[leader].disk.flip(path, 8 * (offset % size))
    assert_catches_up(c, lagging)
    assert "taking a new one" in " ".join(c.nodes[leader].driver.core.warnings)
    assert c.nodes[leader].driver.core.checkpoint.taken == 3


@pytest.mark.parametrize("nth", range(1, 6))
def test_transient_log_read_error(make, nth):
    c, leader, lagging = make()
    write(c, 200, node=leader)
    c.nodes[leader].disk.fail("read", nth, errno.EIO)
    assert_catches_up(c, lagging)
    assert c.leader() == leader


def test_corrupt_copy_of_followers_last_entry(make):
    """The leader sends a wrong checksum for it, so the follower considers its own log diverged
    until a snapshot replaces it."""
    c, leader, lagging = make()
    epoch, offset = c.place(leader, c.states()[leader]["last"])
    write(c, 200, node=leader)
    c.nodes[leader].disk.write(f"{PATH}/log/{epoch:016x}.seg", offset // 512 * 512, bytes(512))
    assert_catches_up(c, lagging)


def test_persistent_log_read_error(make):
    """Records after the unreadable block cannot be verified against it."""
    c, leader, lagging = make()
    write(c, 200, node=leader)
    for nth in range(1, 7):
        c.nodes[leader].disk.fail("read", nth, errno.EIO)
    assert_catches_up(c, lagging)
    assert c.leader() == leader
