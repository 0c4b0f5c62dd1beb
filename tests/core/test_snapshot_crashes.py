"""Writing a snapshot is atomic under every crash and every failed system call."""

import errno
import os
import random

import pytest

from dengine._core.node import control
from dengine._core.snapshot.file import sort_names
from dengine.errors import CorruptionError, InvariantError, StorageError
from tests.core.clusters import SECOND, drop_past, followers, wait_for, write
from tests.core.small_snapshots import FRAME_HEADER, NAME, NEW, PAGE, loaded, store_of
from tests.sim.bench_snapshot import WriterBench, remove_names
from tests.sim.cluster import Cluster
from tests.sim.disk import Disk

CALLS = ("open", "write", "sync", "drop", "size", "read", "rename", "sync_dir")
STATE = store_of(4, 1000, 1200)[0]  # several frames


def new_writer(disk: Disk) -> WriterBench:
    """Return a writer for STATE, on a disk that already has an older snapshot."""
    if "0000000000000003.snap" not in disk.names("snapshot"):
        WriterBench(disk, "snapshot", STATE, b"older", index=3).run()
    return WriterBench(disk, "snapshot", STATE, b"newer")


def list_calls() -> list[tuple[str, int]]:
    """Return (call, ordinal) for every system call made while writing a snapshot."""
    disk = Disk(0, 2 << 20)
    new_writer(disk).close()
    before = {call: disk.calls(call) for call in CALLS}
    new_writer(disk).run()
    return [(call, n + 1) for call in CALLS for n in range(disk.calls(call) - before[call])]


FAULT_POINTS = list_calls()


def check_recovery(disk: Disk, complete: bool | None = None) -> None:
    names, stale = sort_names(disk.names("snapshot"))
    assert complete is None or (len(names) == 2) == complete
    expected = {"0000000000000005.snap": b"newer", "0000000000000003.snap": b"older"}
    for name in names:
        kv, engine = loaded(disk, f"snapshot/{name}")
        assert (kv.digest(), engine) == (STATE.digest(), expected[name])
    remove_names(disk, "snapshot", stale)
    assert disk.names("snapshot") == sorted(names)
    assert "0000000000000003.snap" in names


@pytest.mark.parametrize("seed", range(5))
def test_power_failure_after_each_step(seed: int) -> None:
    steps = 0
    while True:
        disk = Disk(seed, 2 << 20)
        writer = new_writer(disk)
        more = True
        for _ in range(steps):
            more = writer.step()
        disk.power_cut()
        check_recovery(disk, complete=not more)
        writer.close()
        if not more:
            break
        steps += 1
    assert steps > 8


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.long
def test_power_failure_at_each_call(seed: int) -> None:
    for call, nth in FAULT_POINTS:
        for keep in (None, 0, 8, 20):
            disk = Disk(seed, 2 << 20)
            new_writer(disk).close()
            if keep is None or call != "write":
                disk.fail(call, nth, errno.EIO)
            else:  # a partial write
                disk.shorten(nth, keep)
                disk.fail("write", nth + 1, errno.EIO)
            disk.fail("unlink", 2, errno.EIO)  # suppresses the cleanup
            with pytest.raises(StorageError):
                new_writer(disk).run()
            disk.power_cut()
            check_recovery(disk)


def run_writer(disk: Disk, writers: list[WriterBench]) -> None:
    writers.append(new_writer(disk))
    writers[0].run()


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_failed_call_leaves_no_partial_file(error: int) -> None:
    for call, nth in FAULT_POINTS:
        disk = Disk(nth, 2 << 20)
        new_writer(disk).close()
        disk.fail(call, nth, error)
        writers: list[WriterBench] = []
        with pytest.raises(StorageError, match=os.strerror(error)):
            run_writer(disk, writers)
        assert disk.open_files == 0
        after = ["0000000000000003.snap"]
        if call == "sync_dir":  # already renamed, though not durably
            after.append("0000000000000005.snap")
        assert disk.names("snapshot") == after
        for writer in writers:
            writer.close()
            with pytest.raises(InvariantError):
                writer.step()
        writer = new_writer(disk)  # the next snapshot is unaffected
        writer.run()
        check_recovery(disk, complete=True)


def test_cleanup_calls_may_fail() -> None:
    for call, nth in [("close", 1), ("close", 2), ("unlink", 1)]:
        disk = Disk(1, 2 << 20)
        new_writer(disk).close()
        disk.fail(call, nth, errno.EIO)
        writer = new_writer(disk)
        writer.run()
        check_recovery(disk, complete=True)


def test_full_disk_at_any_offset() -> None:
    disk = Disk(1, 2 << 20)
    new_writer(disk).run()
    size = len(disk.read(NAME))
    for left in (0, 1, PAGE, PAGE + 8, PAGE + FRAME_HEADER, size // 2, size - 1):
        disk = Disk(1, 2 << 20)
        new_writer(disk).close()
        disk.fill(left)
        with pytest.raises(StorageError, match="No space left on device"):
            run_writer(disk, [])
        assert disk.names("snapshot") == ["0000000000000003.snap"]
        disk.free()
        writer = new_writer(disk)
        writer.run()
        check_recovery(disk, complete=True)


@pytest.mark.parametrize("seed", range(20))
def test_file_corrupted_on_disk_is_not_renamed(seed: int) -> None:
    """A bit flips after the sync. Reading the file back must detect it."""
    disk = Disk(seed, 2 << 20)
    writer = new_writer(disk)
    before = disk.calls("sync")
    while disk.calls("sync") == before:
        writer.step()
    disk.flip(NEW, random.Random(seed).randrange(8 * PAGE, 8 * len(disk.read(NEW))))
    with pytest.raises(CorruptionError, match=r"snap\.new, offset"):
        writer.run()
    assert disk.names("snapshot") == ["0000000000000003.snap"]
    assert disk.open_files == 0


def test_closing_at_any_step_leaves_no_partial_file() -> None:
    steps, more = 0, True
    while more:
        disk = Disk(1, 2 << 20)
        writer = new_writer(disk)
        for _ in range(steps):
            more = writer.step()
        writer.close()
        writer.close()
        assert len(disk.names("snapshot")) == (1 if more else 2)
        assert disk.open_files == 0
        steps += 1


@pytest.mark.parametrize("seed", range(1, 9))
def test_log_is_deleted_only_after_the_snapshot_name_is_durable(seed: int) -> None:
    """The node is killed after renaming an installed snapshot, but before syncing the directory. It
    restarts from that snapshot, acknowledges a write and loses power. The write must survive."""
    c = Cluster(
        seed, nodes=3, segment_bytes=16 << 10, snapshot_entries=1 << 30, snapshot_keep_bytes=0
    )
    try:
        c.start()
        assert c.run_until(c.settled, 5 * SECOND)
        leader, (other, node) = c.leader(), followers(c)
        write(c, 30, node=leader)
        control.request_snapshot(c.nodes[node].driver)
        assert c.run_until(lambda: c.snapshots(node), 5 * SECOND)
        write(c, 5, node=leader)
        c.kill(node)
        write(c, 200, node=leader)
        drop_past(c, leader)
        assert c.first(leader) > 100, "the node needs the snapshot"
        before = c.snapshots(node)
        for nth in range(1, 9):  # other directory syncs may come first
            c.boot(node)
            c.fail(node, "sync_dir", nth)
            c.run_until(lambda: not c.nodes[node].alive or c.snapshots(node) != before, SECOND)
            if c.snapshots(node) != before:
                break
            if c.nodes[node].alive:
                c.kill(node)
            c.repair(node)
        if c.nodes[node].alive:
            c.kill(node)
        c.repair(node)
        c.kill(other)
        late = c.put(leader, b"late", b"v", 60 * SECOND)
        c.boot(node)
        assert wait_for(c, late, within_us=60 * SECOND) == [0]
        c.kill(node, power=True)
        c.boot(node)
        c.run_for(SECOND)
        assert c.items(node).get(b"late") == b"v" or c.states()[node]["recovering"]
    finally:
        c.close()
