"""When an entry counts as written, synced and durable under each persistence strategy."""

import errno

import pytest

from dengine.errors import StorageError
from tests.core.histories import DISK_FIRST, MEM_FIRST, NOOP, newest_mark
from tests.core.small_logs import FIRST_CRC, KB, MB, add, opened, write_all
from tests.sim.bench_log import SYNC, WRITE, LogBench
from tests.sim.disk import Disk
from tests.sim.views import encode_record

INLINE = 512 * KB


# ------------------------------------------------------------------------------- DiskFirst
def test_disk_first_is_durable_after_the_sync() -> None:
    disk, log = opened()
    add(log, 10, 10)
    assert (log.written, log.synced, log.durable()) == (0, 0, 0)
    log.write()
    assert log.next_job[0] == WRITE  # the header page
    log.run(1)
    assert log.next_job == (WRITE | SYNC, False, 2, 1)
    log.run(1)
    assert log.durable() == 0
    log.reap()
    assert (log.written, log.synced, log.durable()) == (2, 2, 2)
    disk.power_cut()
    assert LogBench(disk).last == 2


def test_disk_first_batches_records_while_a_sync_is_in_progress() -> None:
    disk, log = opened()
    add(log, 10)
    log.write()
    jobs = log.jobs
    for _ in range(5):
        add(log, 10)
        log.write()
    assert log.jobs == jobs
    log.run()
    log.reap()
    syncs = disk.calls("sync")
    write_all(log)
    assert log.durable() == 6
    assert disk.calls("sync") == syncs + 1


def test_rollover_syncs_each_segment_before_the_next_counts() -> None:
    disk, log = opened()
    add(log, 2000, 2000, 2000, 2000)
    log.write()
    while log.run(1):
        log.reap()
        floor = log.durable()
        copy = Disk(log.jobs, 128 * KB)
        for path in disk.files():
            copy.put(path, disk.durable(path))
        assert LogBench(copy, segment_bytes=16 * KB).last >= floor
    assert log.durable() == 4


def test_failed_sync_is_fatal() -> None:
    disk, log = opened()
    add(log, 2000, 2000, 2000)  # spans a rollover, so more jobs are queued
    log.write()
    disk.fail("sync", 1, errno.EIO)
    syncs = disk.calls("sync")
    log.run()
    with pytest.raises(StorageError, match="could not be synced: Input/output error"):
        log.reap()
    assert log.durable() == 0
    assert disk.calls("sync") == syncs + 1  # never retried
    assert log.refresh() == 0
    assert newest_mark(disk) is None


# ------------------------------------------------------------------------------- MemFirst
def test_mem_first_is_durable_after_the_write() -> None:
    disk, log = opened(MEM_FIRST)
    add(log, 10, 10)
    log.write()
    assert (log.written, log.synced, log.durable()) == (2, 0, 2)
    disk.kill()
    assert LogBench(disk).last == 2


def test_mem_first_deferred_sync_covers_all_earlier_writes() -> None:
    _, log = opened(MEM_FIRST)
    add(log, 10)
    log.write()
    assert log.next_job == (SYNC, True, 1, 1)
    for _ in range(9):
        add(log, 10)
        log.write()
    assert log.jobs == 1
    log.run()
    log.reap()
    assert log.synced == 10
    log.write()
    assert log.jobs == 0


def test_sync_is_queued_while_anything_is_unsynced() -> None:
    _, log = opened(MEM_FIRST)
    add(log, 10)
    log.write()
    log.run()  # started, so later writes need another sync
    add(log, 10)
    log.write()
    assert log.jobs == 1
    log.reap()
    assert log.synced == 1
    log.run()
    log.reap()
    assert log.synced == 2


def test_sync_of_one_segment_does_not_cover_the_next() -> None:
    _, log = opened(MEM_FIRST)
    add(log, 10)
    log.write()  # queues a deferred sync of the first segment
    add(log, 15 * KB)
    log.write()
    log.run(2)  # superseded by the sync for the rollover
    log.reap()
    assert log.synced == 1, "the second record is in another segment"
    log.run()
    log.reap()
    assert log.synced == 2, "the second segment has its own sync"


def test_mem_first_writes_large_batches_through_the_flusher() -> None:
    _, log = opened(MEM_FIRST, segment=8 * MB, capacity=8 * MB)
    add(log, INLINE, 10)
    log.write()
    assert (log.written, log.durable()) == (0, 0)
    log.run()
    log.reap()
    assert log.durable() == 2
    write_all(log)
    assert log.synced == 2


@pytest.mark.parametrize("seed", range(30))
def test_large_batch_across_a_rollover_leaves_no_hole(seed: int) -> None:
    """The previous segment must be synced before a sync of the next one counts."""
    disk = Disk(seed, 2 * MB)
    log = LogBench(disk, strategy=MEM_FIRST, segment_bytes=64 * MB, first=MB)
    add(log, 10)
    log.settle()
    add(log, *[100 * KB] * 12)
    log.write()
    log.run()
    log.reap()
    assert len(log.segments) == 2
    log.write()
    log.run()  # the deferred sync, of the second segment only
    log.reap()
    assert log.synced == 13
    disk.power_cut()
    assert LogBench(disk, segment_bytes=MB).last == 13


@pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
def test_no_op_is_durable_only_once_synced(strategy: int) -> None:
    _, log = opened(strategy)
    add(log, 10)
    add(log, 0, kind=NOOP)
    add(log, 10)
    log.write()
    assert log.durable() == (1 if strategy == MEM_FIRST else 0)
    log.run()
    log.reap()
    assert log.durable() == 3


def test_every_unsynced_no_op_holds_back_the_durable_index() -> None:
    """Covers the older of two no-ops, and no-ops before and after a truncation."""
    _, log = opened(MEM_FIRST)
    add(log, 10)
    add(log, 0, kind=NOOP)
    add(log, 10)
    add(log, 0, kind=NOOP, term=2)
    log.write()
    assert log.durable() == 1
    log.cut(3)
    assert log.durable() == 1
    add(log, 10, term=3)
    log.write()
    assert log.durable() == 1

    _, log = opened(MEM_FIRST)
    add(log, *[10] * 7)
    add(log, 0, kind=NOOP)
    log.write()
    log.cut(6)
    add(log, 0, kind=NOOP, term=2)
    log.write()
    assert log.durable() == 6
    write_all(log)
    assert log.durable() == 7


def test_replicated_no_op_is_durable_only_once_synced() -> None:
    _, log = opened(MEM_FIRST)
    log.append_record(encode_record(1, 1, NOOP, b"", FIRST_CRC))
    log.write()
    assert log.durable() == 0
    log.run()
    log.reap()
    assert log.durable() == 1


def test_overdue_sync_holds_back_the_durable_index() -> None:
    """A power failure may lose at most max_unflushed_ms of acknowledged writes."""
    disk, log = opened(MEM_FIRST, max_unflushed_us=200_000)
    add(log, 10)
    log.write()
    disk.advance(200_000)
    assert log.durable() == 1
    disk.advance(1)
    assert log.durable() == 0
    log.run()
    log.reap()
    assert log.durable() == 1
    assert log.unsynced_us == 0


def test_partial_sync_does_not_reset_the_age_of_unsynced_writes() -> None:
    """The sync of a full segment does not cover later writes to the next one."""
    disk, log = opened(MEM_FIRST, max_unflushed_us=200_000)
    add(log, 10)
    log.write()  # queues a deferred sync of the first segment
    add(log, 15 * KB)
    log.write()
    disk.advance(150_000)
    log.run(2)
    log.reap()
    assert (log.synced, log.durable()) == (1, 2)
    disk.advance(60_000)
    assert log.durable() == 1


def test_truncating_all_unsynced_records_leaves_nothing_overdue() -> None:
    disk, log = opened(MEM_FIRST)
    add(log, 10)
    log.settle()
    add(log, 10)
    log.write()
    log.cut(1)
    disk.advance(1_000_000)
    assert log.unsynced_us == 0
    add(log, 10, term=2)
    log.write()
    assert log.durable() == 2


def test_short_write_is_resumed() -> None:
    for keep in (1, 511, 4096):
        for nth in (1, 2):
            disk, log = opened(MEM_FIRST)
            add(log, 10)  # the first rollover writes zeros
            disk.shorten(nth, keep)
            add(log, 2000)
            log.write()
            assert log.durable() == 2
            disk.kill()
            assert LogBench(disk).last == 2


def test_failed_write_is_fatal() -> None:
    disk, log = opened(MEM_FIRST)
    add(log, 10)
    disk.fail("write", 2, errno.EIO)
    with pytest.raises(StorageError, match="could not be written: Input/output error"):
        log.write()
    assert log.durable() == 0
