"""Memory-mapped log I/O on a simulated disk that injects faults, torn writes and truncation."""

import errno

import pytest

from dengine.errors import CorruptionError, StorageError
from tests.core.histories import DATA, DISK_FIRST, MEM_FIRST
from tests.core.small_logs import KB, add, opened, write_all
from tests.sim.bench_log import LogBench

FIRST = f"log/{1:016x}.seg"


def synced_log(seed=3, **options):
    disk, log = opened(MEM_FIRST, segment=64 * KB, seed=seed, **options)
    add(log, 100)
    log.settle()
    return disk, log


@pytest.mark.parametrize(("mmap", "size", "stores"), [(1, 100, 1), (0, 100, 0), (1, 20 * KB, 0)])
def test_small_batches_go_through_the_mapping(mmap, size, stores):
    disk, log = synced_log(mmap=mmap)
    before = disk.stores
    add(log, size)
    log.write()
    assert (log.written, disk.stores - before) == (2, stores)


@pytest.mark.parametrize("seed", range(50))
def test_torn_mapped_write_is_discarded_and_never_overwritten(seed):
    disk, log = synced_log(seed)
    records = log.records()
    add(log, 3000)
    disk.end("write", 1)
    with pytest.raises(StorageError):
        log.write()
    disk.kill()
    log = LogBench(disk, segment_bytes=64 * KB)
    assert log.records() == records
    add(log, 10)
    log.settle()
    records = log.records()
    disk.power_cut()
    assert LogBench(disk, segment_bytes=64 * KB).records() == records


def test_write_fault_gets_its_errno_from_pwrite():
    disk, log = synced_log()
    add(log, 100)
    disk.fail("write", 1, errno.EIO)
    with pytest.raises(StorageError, match="Input/output error"):
        log.write()
    assert log.written == 1


def test_write_fault_on_a_truncated_file_is_not_retried():
    """pwrite would succeed and leave a hole."""
    disk, log = synced_log()
    disk.truncate(FIRST, DATA)
    add(log, 100)
    with pytest.raises(StorageError, match="truncated"):
        log.write()


@pytest.mark.parametrize("mmap", [0, 1])
def test_sync_detects_a_truncated_file(mmap):
    disk, log = synced_log(mmap=mmap)
    disk.truncate(FIRST, 32 * KB)
    add(log, 100)
    with pytest.raises(StorageError, match="truncated"):
        log.settle()


def test_read_fault_gets_its_error_from_pread():
    disk, log = synced_log()
    for _ in range(3):  # evicts the first record from memory
        add(log, 100)
        write_all(log)
    disk.truncate(FIRST, DATA)
    with pytest.raises(CorruptionError, match="truncated"):
        log.record(1)


def test_only_the_two_newest_segments_are_mapped():
    disk, log = synced_log()
    while len(log.segments) < 5:
        add(log, 10 * KB)
        write_all(log)
        while log.run_preparer():
            log.reap()
        assert disk.mappings <= 2
    log.close()
    assert disk.mappings == 0


@pytest.mark.parametrize("whole", [False, True])
def test_record_is_withdrawn_only_if_it_is_not_in_the_file(whole):
    disk, log = synced_log(mmap=0)
    end = log.segments[0][4]
    add(log, 100)
    disk.write(FIRST, end, log.record(2)[: None if whole else 50])  # written before the failure
    disk.fail("write", 1, errno.ENOSPC)
    log.write()
    assert log.written == 1
    assert log.retract() != whole
    assert log.last == 1 + whole


@pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
def test_write_at_the_end_does_not_hide_a_truncation(strategy):
    disk, log = opened(strategy, segment=64 * KB, mmap=0)
    add(log, 100)
    log.settle()
    disk.truncate(FIRST, DATA)
    add(log, 50 * KB)
    with pytest.raises(StorageError, match="truncated"):
        log.settle()
