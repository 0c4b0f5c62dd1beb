"""Log corruption in entries that a snapshot covers must not lose the entries after the snapshot."""

from __future__ import annotations

import errno

import pytest

from dengine._core.node import control
from dengine.errors import CorruptionError
from tests.core.clusters import SECOND, followers, write
from tests.sim.nodes import PATH

PAGE = 4096
SEGMENT = f"{PATH}/log/{1:016x}.seg"


def killed_after_snapshot(make, after, **options):
    """Kill a single node that has a snapshot of about 40 entries, followed by `after` more."""
    c = make(1, snapshot_entries=1 << 30, snapshot_keep_bytes=0, **options)
    write(c, 40)
    c.run_for(SECOND)
    control.request_snapshot(c.nodes[0].driver)
    assert c.run_until(lambda: c.snapshots(0), SECOND)
    write(c, after)
    before = c.items(0), c.states()[0]["last"]
    c.kill(0)
    return c, before


def corrupt(c, what):
    disk = c.nodes[0].disk
    if what == "entry":
        disk.flip(SEGMENT, 8 * (3 * PAGE + 3000))
    elif what == "sector":
        disk.write(SEGMENT, 3 * PAGE + 1024, bytes(512))
    else:  # also corrupt the first record, from which the header could be rebuilt
        disk.flip(SEGMENT, 8 * 20 if what == "header" else 8 * 8 + 1)  # format version
        disk.flip(SEGMENT, 8 * (3 * PAGE + 40))


@pytest.mark.parametrize("what", ["entry", "sector", "header", "format"])
@pytest.mark.parametrize("after", [1, 30, 300])
@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
def test_entries_after_the_snapshot_survive(make, strategy, after, what):
    """Holds with or without a sync watermark for them, and across later segments."""
    c, before = killed_after_snapshot(make, after, strategy=strategy, segment_bytes=64 << 10)
    corrupt(c, what)
    for _ in range(2):
        c.boot(0)
        assert c.run_until(c.settled, 5 * SECOND)
        assert c.items(0) == before[0]
        assert "a snapshot covers entries up to" in " ".join(c.nodes[0].driver.core.warnings)
        assert not c.states()[0]["recovering"]
        write(c, 5)  # the log stays writable and recoverable
        before = c.items(0), 0
        c.kill(0)


def test_corruption_after_the_snapshot_prevents_startup(make):
    c, _ = killed_after_snapshot(make, 30, segment_bytes=1 << 20)
    c.boot(0)
    c.run_for(SECOND)
    position = c.place(0, c.states()[0]["snapshot"] + 3)
    c.stop(0)
    corrupt(c, "entry")
    c.nodes[0].disk.flip(SEGMENT, 8 * (position[1] + 40))
    with pytest.raises(CorruptionError, match=r"entries up to \d+ were synced"):
        c.boot(0)


def test_watermarks_of_a_replaced_log_are_ignored(make):
    """A partitioned ex-leader has a longer log from an earlier term, which a snapshot replaces. It
    is killed twice during startup while deleting the old segments."""
    c = make(3, segment_bytes=16 << 10, snapshot_entries=30, snapshot_keep_bytes=0)
    old = c.leader()
    write(c, 5, node=old)
    for other in followers(c):
        c.cut(old, other)
    for i in range(150):
        c.put(old, b"never", b"%d" % i + b"." * 100)
    assert c.run_until(lambda: c.leader() not in (old, -1), 9 * SECOND)
    write(c, 60, node=c.leader())
    c.run_for(SECOND)
    c.heal()
    assert c.run_until(lambda: c.nodes[old].driver.core.transfer.installed, 20 * SECOND)
    c.kill(old)
    for unlinked in (1, 2):
        for nth in range(unlinked + 1, 30):
            c.nodes[old].disk.fail("unlink", nth, errno.EIO)
        c.boot(old)
        assert not c.states()[old]["recovering"], c.nodes[old].driver.core.warnings
        c.nodes[old].disk.repair()
        c.kill(old)
    c.boot(old)
    assert not c.states()[old]["recovering"], c.nodes[old].driver.core.warnings
    assert c.run_until(c.settled, 15 * SECOND)
