"""A roll waits for no disk, and what that leaves undone is done before anything counts on it."""
import errno
import os

import pytest

from dengine.errors import StorageError
from tests.core.histories import DISK_FIRST, MEM_FIRST
from tests.core.small_logs import KB, MB, add, opened, write_all
from tests.sim.bench_log import LogBench, discard, found

STRATEGIES = pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
SEEDS = range(20)               # a power cut keeps a name that is not synced by chance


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
def test_a_roll_makes_no_sync_however_far_the_workers_are(strategy, jobs):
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
        while log.run_preparer():               # zeros that were ordered before the roll
            log.reap()
        assert log.records() == after_power_cut(disk)


def test_a_write_that_can_wait_leaves_the_file_to_the_maker():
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


def test_no_record_is_written_while_zeros_are_on_their_way():
    _, log = opened(strategy=MEM_FIRST)
    add(log, 3000)
    write_all(log)
    prepare(log)
    log.write_zeros(True)
    add(log, 3000)
    log.write()
    assert log.written == 1
    prepare(log)                                # the maker's next file changes nothing
    assert log.written == 1
    log.write_zeros(False)
    prepare(log)
    assert log.written == 2


def test_a_file_that_is_called_the_reserve_has_only_zeros():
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


def test_a_file_system_that_allocates_nothing_gets_zeros():
    disk, log = opened()
    disk.fail("write", 1, errno.EOPNOTSUPP)
    add(log, 3000)
    assert disk.durable(f"log/{1:016x}.seg") == bytes(16 * KB)


def test_a_start_makes_the_names_durable_that_it_believes():
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 3000, 3000)
        log.write()
        records = log.records()
        disk.kill()
        found(disk)
        assert after_power_cut(disk) == records


@pytest.mark.parametrize(("call", "error"), [("write", errno.ENOSPC), ("sync_dir", errno.EMFILE)])
def test_a_sync_that_could_not_begin_is_made_before_a_later_one_counts(call, error):
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 100)
        log.settle()
        add(log, 100)
        write_all(log)                          # the next sync begins with a mark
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
def test_no_name_counts_as_durable_after_a_failure_that_another_worker_was_told(strategy, error):
    disk, log = opened(strategy=strategy)
    add(log, 3000)
    log.settle()
    prepare(log)
    disk.fail("sync_dir", 1, error)
    assert log.run_preparer()                   # the turn has not heard of it yet
    add(log, 3000)
    log.write()
    with pytest.raises(StorageError, match="could not be synced"):
        log.finish_jobs()
    assert (len(log.segments), log.synced) == (2, 1)


def test_a_first_batch_that_found_no_room_follows_a_sync_again():
    for seed in SEEDS:
        disk, log = opened(seed=seed, strategy=MEM_FIRST)
        add(log, 3000)
        log.write()
        add(log, 3000)
        disk.fail("write", 2, errno.ENOSPC)     # behind the header
        log.write()
        log.finish_jobs()
        disk.advance(1_000_000)
        assert not log.is_stuck()
        log.settle()
        assert log.records() == after_power_cut(disk)


def test_a_roll_into_a_prepared_file_costs_the_flusher_one_sync_more():
    """Beside a busy disk each takes a second, and writes wait for all of them."""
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


def test_a_large_file_is_freed_in_steps(large):
    seer = os.open(large, os.O_PATH)            # which cannot read
    assert discard(bytes(large)) == 0
    left = os.fstat(seer).st_size
    os.close(seer)
    assert not large.exists()
    assert left < 20 * MB


def test_a_file_that_somebody_reads_stays_whole(large):
    with large.open("rb") as backup:
        discard(bytes(large), os.open(large, os.O_RDWR))
        assert not large.exists()
        assert len(backup.read()) == 20 * MB


def test_a_file_with_another_name_stays_whole(large):
    large.with_name("copy").hardlink_to(large)
    discard(bytes(large))
    assert not large.exists()
    assert large.with_name("copy").stat().st_size == 20 * MB
