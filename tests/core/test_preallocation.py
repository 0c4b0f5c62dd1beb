"""Segment rollover never blocks on the disk, and deferred work completes before it is relied on."""

import errno
import os

import pytest

from dengine.errors import StorageError
from tests.core.histories import DISK_FIRST, MEM_FIRST
from tests.core.small_logs import KB, MB, add, opened, write_all
from tests.sim.bench_log import LogBench, discard, found
from tests.support.features import needs_file_leases

STRATEGIES = pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
SEEDS = range(20)  # an unsynced file name survives a power failure at random


def syncs(disk):
    return disk.calls("sync") + disk.calls("sync_dir")


def prepare(log):
    assert log.run_preparer()
    log.reap()
    log.write()


def after_power_cut(disk):
    disk.power_cut()
    return LogBench(disk).records()


@STRATEGIES
@pytest.mark.parametrize("jobs", range(3))
def test_rollover_never_syncs_inline(strategy, jobs):
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=strategy)
        add(log, 3000)
        write_all(log)
        for _ in range(jobs):
            prepare(log)
        before = syncs(disk)
        add(log, 3000, 3000, 100 * KB)
        log.write()
        assert (len(log.segments), syncs(disk)) == (4, before)
        log.settle()
        while log.run_preparer():  # zeroing that was queued before the rollover
            log.reap()
        assert log.records() == after_power_cut(disk)


def test_deferrable_write_waits_for_background_allocation():
    disk, log = opened()
    add(log, 3000)
    opens = disk.calls("open")
    assert log.has_file_for(100)
    assert not log.has_file_for(100 * KB)
    assert not log.has_file_for(100 * KB)
    assert (disk.calls("open"), log.stalls) == (opens, 1)
    prepare(log)
    assert log.has_file_for(100 * KB)
    add(log, 100 * KB)
    assert (disk.calls("open"), log.stalls) == (opens + 1, 1)


def test_no_record_is_written_while_zeroing_is_in_flight():
    _, log = opened(strategy=MEM_FIRST)
    add(log, 3000)
    write_all(log)
    prepare(log)
    log.write_zeros(True)
    add(log, 3000)
    log.write()
    assert log.written == 1
    prepare(log)  # allocating the next file does not unblock it
    assert log.written == 1
    log.write_zeros(False)
    prepare(log)
    assert log.written == 2


def test_reserve_file_never_contains_records():
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST, capacity=4 * MB)
        log.keep_reserve()
        add(log, 3000)
        disk.fill(0)
        add(log, 3000)
        log.write()
        assert log.written < 2
        prepare(log)
        assert log.written == 2
        disk.power_cut()
        assert "reserve" not in disk.names("log")


def test_file_system_without_fallocate_gets_zeros():
    disk, log = opened()
    disk.fail("write", 1, errno.EOPNOTSUPP)
    add(log, 3000)
    assert disk.durable(f"log/{1:016x}.seg") == bytes(16 * KB)


def test_startup_makes_recovered_file_names_durable():
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 3000, 3000)
        log.write()
        records = log.records()
        disk.kill()
        found(disk)
        assert after_power_cut(disk) == records


@pytest.mark.parametrize(("call", "error"), [("write", errno.ENOSPC), ("sync_dir", errno.EMFILE)])
def test_sync_that_could_not_start_is_retried_before_a_later_one_counts(call, error):
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 100)
        log.settle()
        add(log, 100)
        write_all(log)  # the next sync starts by writing a watermark
        add(log, 3000, 3000, 3000)
        log.write()
        disk.fail(call, 1, error)
        log.finish_jobs()
        assert log.is_stuck()
        disk.advance(1_000_000)
        assert not log.is_stuck()
        log.settle()
        assert log.records() == after_power_cut(disk)


@STRATEGIES
@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_directory_sync_failure_in_another_worker_is_fatal(strategy, error):
    disk, log = opened(strategy=strategy)
    add(log, 3000)
    log.settle()
    prepare(log)
    disk.fail("sync_dir", 1, error)
    assert log.run_preparer()  # the failure is not reaped yet
    add(log, 3000)
    log.write()
    with pytest.raises(StorageError, match="could not be synced"):
        log.finish_jobs()
    assert (len(log.segments), log.synced) == (2, 1)


def test_first_batch_retried_after_enospc_is_still_ordered_after_a_sync():
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 3000)
        log.write()
        add(log, 3000)
        disk.fail("write", 2, errno.ENOSPC)  # the write after the header
        log.write()
        log.finish_jobs()
        disk.advance(1_000_000)
        assert not log.is_stuck()
        log.settle()
        assert log.records() == after_power_cut(disk)


def test_rollover_into_a_preallocated_file_costs_one_extra_sync():
    """On a busy disk each sync can take a second, and writes wait for all of them."""
    disk, log = opened(strategy=MEM_FIRST)
    add(log, 100)
    write_all(log)
    prepare(log)
    prepare(log)
    before = syncs(disk)
    for size in (100, 3000, 3000):
        add(log, size)
        log.write()
    log.finish_jobs()
    assert (len(log.segments), log.synced, syncs(disk)) == (2, 4, before + 2)


# ------------------------------------------------------------------ large files, on the real kernel
@pytest.fixture
def large(tmp_path):
    path = tmp_path / "large"
    with path.open("wb") as file:
        file.truncate(20 * MB)
    return path


@needs_file_leases
def test_large_file_is_freed_in_steps(large):
    fd = os.open(large, os.O_PATH)  # does not count as a reader
    assert discard(bytes(large)) == 0
    left = os.fstat(fd).st_size
    os.close(fd)
    assert not large.exists()
    assert left < 20 * MB


def test_file_open_for_reading_is_not_truncated(large):
    with large.open("rb") as backup:
        discard(bytes(large), os.open(large, os.O_RDWR))
        assert not large.exists()
        assert len(backup.read()) == 20 * MB


def test_hard_linked_file_is_not_truncated(large):
    large.with_name("copy").hardlink_to(large)
    discard(bytes(large))
    assert not large.exists()
    assert large.with_name("copy").stat().st_size == 20 * MB
