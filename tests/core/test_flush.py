"""The flusher: sync watermarks never overstate what is durable, and the thread loses no job."""

import errno
import os
import select
import time
from pathlib import Path

import pytest

from dengine.errors import StorageError
from tests.core.histories import COMMAND, DISK_FIRST, MEM_FIRST, History, marks, newest_mark
from tests.sim.bench_log import LogBench
from tests.sim.disk import Disk

SEGMENT = 256 << 10
FAR_US = 600_000_000  # long enough that a deferred sync never becomes due
TIMEOUT_S = 20


def on_disk(**options: int) -> tuple[Disk, LogBench]:
    disk = Disk(1, 2 * SEGMENT)
    return disk, LogBench(disk, segment_bytes=SEGMENT, **options)


def in_files(directory: Path, **options: int) -> LogBench:
    return LogBench(None, str(directory), segment_bytes=SEGMENT, **options)


def batch(log: LogBench, n: int = 1, commit: int = 0) -> None:
    for _ in range(n):
        log.append(1, COMMAND, b"entry")
    log.write(commit)


# --------------------------------------------------------------------------------- sync watermarks
@pytest.mark.parametrize("seed", range(100))
def test_watermarks_are_valid_at_every_step(seed: int) -> None:
    history = History(seed)
    sequence = 0
    for _ in range(120):
        history.step()
        history.check_watermarks()
        mark = newest_mark(history.disk)
        assert (mark[0] if mark else 0) >= sequence
        sequence = mark[0] if mark else 0


def test_each_sync_writes_the_watermark_of_the_previous_one() -> None:
    disk, log = on_disk()
    for i in range(1, 6):
        batch(log, commit=i - 1)
        log.run()
        log.reap()
        mark = newest_mark(disk)
        if i == 1:
            assert mark is None
        else:
            sequence, epoch, _, index, term, commit, _ = mark
            assert (sequence, epoch, index, term, commit) == (i - 1, 1, i - 1, 1, i - 2)


def test_newest_watermark_is_never_overwritten() -> None:
    disk, log = on_disk()
    for i in range(1, 8):
        batch(log)
        log.run()
        log.reap()
        found = sorted(m[0] for m in marks(disk.durable(f"log/{1:016x}.seg")))
        assert found == [n for n in (i - 2, i - 1) if n > 0]


def test_idle_refresh_updates_the_watermark_once() -> None:
    disk, log = on_disk()
    batch(log, 3)
    log.run()
    log.reap()
    assert log.refresh() == 0
    assert newest_mark(disk)[3] == 3
    syncs = disk.calls("sync")
    assert log.refresh() == 0
    assert disk.calls("sync") == syncs


def test_watermark_excludes_unsynced_records() -> None:
    disk, log = on_disk(strategy=MEM_FIRST)
    batch(log, 3)
    assert log.refresh() == 0
    assert newest_mark(disk, "read") is None
    log.run()
    batch(log, 3)
    assert log.refresh() == 0
    assert newest_mark(disk)[3] == 3


def test_watermark_commit_index_is_capped_at_the_last_entry() -> None:
    disk, log = on_disk()
    batch(log, 2, commit=99)
    log.run()
    log.refresh()
    assert newest_mark(disk)[5] == 2


@pytest.mark.parametrize("call", ["write", "sync"])
def test_no_watermark_is_written_after_a_failure(call: str) -> None:
    """Jobs queued after the failed one must neither run nor advance the watermark."""
    disk, log = on_disk()
    batch(log)
    log.settle()
    before = newest_mark(disk)
    log.append(1, COMMAND, b"x" * 40_000)
    log.append(1, COMMAND, b"x" * 40_000)  # in the next segment
    log.write()
    disk.fail(call, 1, errno.EIO)
    log.run()
    assert log.refresh() == 0
    with pytest.raises(StorageError):
        log.reap()
    assert newest_mark(disk) == before
    disk.power_cut()
    assert LogBench(disk, segment_bytes=SEGMENT).last >= 1


def test_failed_sync_is_never_retried() -> None:
    disk, log = on_disk()
    batch(log)
    log.run()
    log.reap()
    batch(log)
    disk.fail("write", 1, errno.EIO)
    log.run()
    syncs, writes = disk.calls("sync"), disk.calls("write")
    assert log.refresh() == 0  # although no watermark covers the first sync yet
    assert (disk.calls("sync"), disk.calls("write")) == (syncs, writes)


# ---------------------------------------------------------------------------------- flusher thread
def test_thread_syncs_written_records(tmp_path: Path) -> None:
    log = in_files(tmp_path)
    log.start()
    for i in range(1, 50):
        batch(log, i % 5 + 1)
        log.finish_jobs()
        assert log.durable() == log.last
    records = log.records()
    log.close()
    log = in_files(tmp_path)
    assert log.records() == records
    assert log.found.warnings == []
    log.close()


def test_deferred_sync_waits_until_expedited(tmp_path: Path) -> None:
    log = in_files(tmp_path, strategy=MEM_FIRST, interval_us=FAR_US)
    log.start()
    batch(log, 3)
    assert (log.durable(), log.synced, log.jobs) == (3, 0, 1)
    batch(log, 3)
    log.hurry()
    log.finish_jobs()
    assert log.synced == 6
    log.close()


def test_threshold_expedites_a_deferred_sync(tmp_path: Path) -> None:
    log = in_files(tmp_path, strategy=MEM_FIRST, interval_us=FAR_US, threshold=10)
    log.start()
    batch(log, 9)
    assert log.jobs == 1
    batch(log, 1)
    log.finish_jobs()
    assert log.synced == 10
    log.close()


def test_deferred_sync_runs_when_due(tmp_path: Path) -> None:
    log = in_files(tmp_path, strategy=MEM_FIRST, interval_us=1000)
    log.start()
    batch(log)
    log.finish_jobs()
    assert log.synced == 1
    log.close()


def test_later_job_expedites_a_deferred_sync(tmp_path: Path) -> None:
    """Jobs run in order, so none may be blocked by a timer."""
    log = in_files(tmp_path, strategy=MEM_FIRST, interval_us=FAR_US)
    log.start()
    batch(log)
    for _ in range(6):
        log.append(1, COMMAND, b"x" * 50_000)  # a large batch, written by the flusher
    log.write()
    log.finish_jobs(but=1)  # its own sync is deferred
    assert log.written == 7
    assert log.synced >= 1
    log.close()


def test_stop_completes_all_jobs_and_writes_a_watermark(tmp_path: Path) -> None:
    for strategy in (DISK_FIRST, MEM_FIRST):
        directory = tmp_path / str(strategy)
        directory.mkdir()
        log = in_files(directory, strategy=strategy, interval_us=FAR_US)
        log.start()
        batch(log, 5)
        log.stop()
        assert log.jobs == 0
        log.reap()
        assert log.synced == 5
        data = (directory / f"{1:016x}.seg").read_bytes()
        assert max(marks(data))[3] == 5
        log.close()


def test_idle_thread_refreshes_the_watermark(tmp_path: Path) -> None:
    log = in_files(tmp_path)
    log.start()
    batch(log, 4)
    log.finish_jobs()
    path = tmp_path / f"{1:016x}.seg"
    deadline = time.monotonic() + TIMEOUT_S
    while not marks(path.read_bytes()):
        assert time.monotonic() < deadline
    assert max(marks(path.read_bytes()))[3] == 4
    log.close()


def test_each_job_signals_the_eventfd(tmp_path: Path) -> None:
    event = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
    try:
        log = in_files(tmp_path)
        log.start(event)
        batch(log)
        jobs = 2  # the header page, then the record
        while jobs:
            assert select.select([event], [], [], TIMEOUT_S)[0]
            jobs -= os.eventfd_read(event)
        log.reap()
        assert log.synced == 1
        log.close()
    finally:
        os.close(event)


def test_thread_reports_a_failed_sync_and_stops_syncing() -> None:
    disk, log = on_disk()
    batch(log)
    log.settle()
    log.start()
    batch(log)
    syncs = disk.calls("sync")
    log.stop()
    log.reap()
    assert log.synced == 2

    disk, log = on_disk()
    batch(log)
    disk.fail("sync", 1, errno.EIO)
    syncs = disk.calls("sync")
    log.start()
    with pytest.raises(StorageError, match="Input/output error"):
        log.finish_jobs()
    log.stop()
    assert disk.calls("sync") == syncs + 1


def test_failed_sync_of_an_idle_watermark_is_reported() -> None:
    disk, log = on_disk()
    batch(log)
    disk.fail("sync", 2, errno.EIO)  # the first sync is for the batch
    log.start()
    log.stop()
    with pytest.raises(StorageError, match="Input/output error"):
        log.reap()


def test_thread_starts_and_stops_without_jobs(tmp_path: Path) -> None:
    for _ in range(20):
        log = in_files(tmp_path)
        log.start()
        log.stop()
        log.stop()
        log.close()
    assert os.listdir(tmp_path) == []
