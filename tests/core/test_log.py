"""Record placement, segment rollover and truncation of the log, compared with a list."""

import errno
import random
from typing import Any

import pytest

from dengine.errors import CorruptionError, InvariantError, StorageError
from tests.core.histories import (
    COMMAND,
    DATA,
    DISK_FIRST,
    MEM_FIRST,
    NOOP,
    PAGE,
    crc_of,
)
from tests.core.small_logs import FIRST_CRC, KB, MB, add, opened, write_all
from tests.sim.bench_log import LogBench
from tests.sim.disk import Disk
from tests.sim.views import encode_record


# ------------------------------------------------------------------------------- records
def test_records_are_chained_from_the_cluster_id() -> None:
    _, log = opened()
    assert log.append(1, NOOP, b"") == 1
    assert log.append(2, COMMAND, b"payload") == 2
    first = encode_record(1, 1, NOOP, b"", FIRST_CRC)
    second = encode_record(2, 2, COMMAND, b"payload", crc_of(first))
    assert log.records() == [first, second]
    assert (log.last, log.last_term, log.last_crc) == (2, 2, crc_of(second))
    assert [log.crc_at(i) for i in range(3)] == [FIRST_CRC, crc_of(first), crc_of(second)]


def test_replicated_record_is_stored_byte_for_byte() -> None:
    _, log = opened()
    record = encode_record(4, 1, COMMAND, b"from the leader", FIRST_CRC)
    log.append_record(record)
    assert log.record(1) == record
    with pytest.raises(InvariantError, match="record 3 appended after 1"):
        log.append_record(encode_record(4, 3, COMMAND, b"", 0))


def test_index_outside_the_log_cannot_be_read() -> None:
    _, log = opened()
    add(log, 10)
    for index in (0, 2, 99):
        with pytest.raises(InvariantError, match="not in the log"):
            log.record(index)
        assert log.span(index, index, 100) is None
        assert log.place(index, index, 100) is None


@pytest.mark.parametrize("strategy", [DISK_FIRST, MEM_FIRST])
@pytest.mark.parametrize("seed", range(15))
def test_every_read_agrees_with_a_list(strategy: int, seed: int) -> None:
    """Reads any range from the tail, the read cache and the file, across rollovers and
    truncations."""
    r = random.Random(seed)
    disk, log = opened(strategy)
    model: list[bytes] = []
    term = 1
    for _ in range(120):
        if r.random() < 0.1:
            to = r.randrange(max(0, len(model) - 8), len(model) + 1)
            log.cut(to)
            del model[to:]
            term += 1
        add(log, r.randrange(900), term=term)
        model.append(log.record(len(model) + 1))
        if r.random() < 0.5:
            log.write()
        log.run(r.randrange(3))
        log.reap()
        first = r.randrange(1, len(model) + 1)
        last = r.randrange(first, len(model) + 1)
        size = r.choice([1, 500, 3000, MB])
        if r.random() < 0.1:
            disk.fail("read", 1, errno.EIO)
            log.span(first, last, size)  # either fails cleanly or does not read the file
            disk.repair()
        for piece in (log.span(first, last, size), from_file(disk, log, first, last, size)):
            if piece is not None:
                data, n = piece
                assert data == b"".join(model[first - 1 : first - 1 + n])
                assert n == 1 or (len(data) <= size and first + n - 1 <= last)
        assert log.record(first) == model[first - 1]
        assert log.crc_at(first) == crc_of(model[first - 1])
    assert log.records() == model


def from_file(disk: Disk, log: LogBench, first: int, last: int, size: int):
    """Read a range from the file, as follower catch-up does. Return None if it is not written
    yet."""
    if last > log.written:
        return None
    epoch, offset, n, count = log.place(first, last, size)
    name = f"{epoch:016x}.seg"
    path = f"log/{name}"
    return disk.read(path)[offset : offset + n], count


def test_unwritten_records_are_not_read_from_the_file() -> None:
    _, log = opened()
    add(log, 10, 10)
    write_all(log)
    add(log, 10)
    assert log.place(1, 3, MB)[3] == 2


def test_span_returns_as_many_records_as_fit() -> None:
    _, log = opened()
    add(log, 8, 8, 8)  # 40 bytes each
    assert [log.span(1, 3, n)[1] for n in (1, 79, 80, 119, 120, 1000)] == [1, 1, 2, 2, 3, 3]
    assert log.span(1, 2, 1000)[1] == 2


def unreadable(disk: Disk, path: str) -> None:
    for nth in range(1, 9):
        disk.fail("read", nth, errno.EIO)


def cut_short(disk: Disk, path: str) -> None:
    disk.put(path, disk.read(path)[: DATA + 20])


def changed(disk: Disk, path: str) -> None:
    disk.write(path, DATA + 40, b"?")  # in the payload of the first record


@pytest.mark.parametrize(
    ("damage", "error", "message"),
    [
        (unreadable, StorageError, "the log could not be read: Input/output error"),
        (cut_short, CorruptionError, "entry 1 was lost.*truncated"),
        (changed, CorruptionError, "entry 1 was changed"),
    ],
)
def test_unreadable_or_modified_segment_is_an_error(
    damage: Any, error: type[Exception], message: str
) -> None:
    """This includes the newest segments, on both the replication path and the apply path."""
    disk, log = opened()
    for _ in range(3):
        add(log, 100)
        write_all(log)
    assert log.span(1, 2, MB)[1] == 2
    log.write()
    damage(disk, f"log/{1:016x}.seg")
    assert log.span(1, 2, MB) is None  # the background read then finds the error too
    with pytest.raises(error, match=message):
        log.record(1)


def test_corrupt_record_does_not_hide_earlier_ones() -> None:
    disk, log = opened()
    for _ in range(4):
        add(log, 100)
        write_all(log)
    expected = [log.record(i) for i in (1, 2)]
    log.write()
    disk.write(f"log/{1:016x}.seg", DATA + 2 * len(expected[0]) + 40, b"?")
    assert [log.record(1), log.record(2)] == expected
    assert log.span(1, 2, MB) == (b"".join(expected), 2)


def test_zeroed_record_does_not_hide_later_ones() -> None:
    disk, log = opened()
    for _ in range(4):
        add(log, 100)
        write_all(log)
    expected = [log.record(i) for i in (2, 3)]
    log.write()
    disk.write(f"log/{1:016x}.seg", DATA, bytes(len(expected[0])))
    assert log.span(2, 3, MB) == (b"".join(expected), 2)
    log.write()
    assert [log.record(2), log.record(3)] == expected
    with pytest.raises(CorruptionError, match="entry 1 was changed"):
        log.crc_at(1)


def test_cached_spans_stay_valid_until_the_next_write() -> None:
    """The cache is bounded however far the peers lag. A background thread reads the rest."""
    disk, log = opened(segment=32 * MB, capacity=32 * MB)
    while len(log.segments) < 6 or log.segments[-1][3] < 2:
        add(log, MB - 100)
        write_all(log)
        log.run_preparer()
        log.reap()
    first = log.segments[-2][2]
    pieces = [log.span(i, i, MB) for i in range(first, first + 11)]
    assert [piece is not None for piece in pieces] == [True] * 8 + [False] * 3
    reads = disk.calls("read")
    assert [log.span(i, i, MB) for i in range(first, first + 8)] == pieces[:8]
    assert disk.calls("read") == reads  # a second peer hits the cache
    log.write()
    assert log.span(first + 10, first + 10, MB) is not None


# ------------------------------------------------------------------------------- segments
def test_segments_double_up_to_the_limit() -> None:
    _, log = opened(segment=8 * MB, capacity=16 * MB)
    while len(log.segments) < 10:
        add(log, 30 * KB)
        write_all(log)
        log.run_preparer()
        log.reap()
    assert [s[1] for s in log.segments] == [min(64 * KB << n, 8 * MB) for n in range(10)]
    assert log.stalls == 0


def test_large_record_gets_a_large_enough_segment() -> None:
    _, log = opened(segment=16 * KB, capacity=4 * MB)
    add(log, 10, MB, 10)
    write_all(log)
    sizes = [s[1] for s in log.segments]
    assert sizes[1] >= DATA + MB
    assert sizes[1] % PAGE == 0
    assert [len(r) for r in log.records()] == [48, MB + 32, 48]


def test_preallocated_segment_that_is_too_small_is_skipped() -> None:
    disk, log = opened(segment=16 * KB, capacity=4 * MB)
    add(log, 3000)
    write_all(log)
    log.run_preparer()
    log.reap()
    add(log, 100 * KB)
    log.settle()
    assert [s[0] for s in log.segments] == [1, 3]
    records = log.records()
    disk.power_cut()
    assert LogBench(disk, segment_bytes=16 * KB).records() == records


def test_preallocation_starts_when_the_active_segment_is_a_sixteenth_full() -> None:
    disk, log = opened(segment=256 * KB, first=256 * KB)
    add(log, 2 * KB)
    write_all(log)
    assert log.run_preparer() == 0
    add(log, 2 * KB)
    write_all(log)
    assert log.run_preparer() == 1
    assert disk.names("log") == [f"{1:016x}.seg", f"{2:016x}.seg"]
    log.reap()
    add(log, 150 * KB)
    write_all(log)
    while log.run_preparer():
        log.reap()
        log.write()
    assert disk.durable(f"log/{2:016x}.seg") == bytes(256 * KB)
    add(log, 100 * KB)
    assert (len(log.segments), log.stalls) == (2, 0)


def test_next_segment_is_zeroed_gradually() -> None:
    """Zeroing it all at once would monopolize the disk and a CPU."""
    disk, log = opened(segment=MB, first=MB)
    filled = []
    while sum(filled) < MB:
        add(log, 20 * KB)
        write_all(log)
        writes = disk.calls("write")
        while log.run_preparer():
            log.reap()
            log.write()
        filled.append((disk.calls("write") - writes) * 16 * KB)  # an upper bound
    assert len(log.segments) == 1
    assert len(filled) > 10
    assert max(filled) < 100 * KB
    while len(log.segments) == 1:
        add(log, 20 * KB)
        write_all(log)
    assert log.segments[1][1] == MB
    assert log.stalls == 0


def test_log_that_outruns_preallocation_skips_zeroing() -> None:
    """It does not fall back to smaller segments either, since each keeps a file open."""
    disk, log = opened(segment=8 * MB, capacity=8 * MB, first=MB)
    add(log, 100 * KB)
    write_all(log)
    log.run_preparer()
    log.reap()  # the next file is allocated
    writes = disk.calls("write")
    add(log, *[900 * KB] * 12)
    assert [s[1] for s in log.segments] == [MB, 2 * MB, 4 * MB, 8 * MB]
    assert disk.calls("write") == writes + 2  # allocations count as writes
    assert log.stalls == 2
    log.settle()
    records = log.records()
    disk.power_cut()
    assert LogBench(disk, segment_bytes=8 * MB).records() == records


def test_rollover_does_not_wait_for_an_unstarted_job() -> None:
    """The worker thread may be starved. The job needs no sync, so the step does it inline."""
    disk, log = opened()
    add(log, 3000)
    write_all(log)  # queues the job without running it
    add(log, 3000)
    assert (len(log.segments), log.stalls) == (2, 1)
    log.settle()
    assert log.run_preparer()
    log.reap()
    add(log, 3000)
    log.settle()
    disk.power_cut()
    assert len(LogBench(disk).records()) == 3


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EMFILE, errno.ENOMEM])
def test_segment_creation_is_retried_after_a_transient_error(error: int) -> None:
    disk, log = opened(capacity=8 * MB)  # the reserve has 4 MiB
    add(log, 3000)
    disk.fail("open", 1, error)
    write_all(log)
    log.run_preparer()
    log.reap()
    assert log.full
    disk.advance(1_000_000)
    for _ in range(4):
        log.write()
        log.run_preparer()
        log.reap()
    assert not log.full


def test_stale_job_does_not_mark_a_new_segment_as_preallocated() -> None:
    """This must hold even if the new segment reuses the memory of the old one."""
    for _ in range(50):
        _, log = opened(segment=16 * KB, capacity=4 * MB)
        add(log, 3000)
        write_all(log)
        add(log, 100 * KB)  # waits for the next segment, which is too small
        log.write()  # queues another
        log.reap()  # reaps the old job
        add(log, 90 * KB)
        log.settle()
        log.run_preparer()
        log.reap()
        assert len(log.records()) == 3


def test_full_disk_error_names_the_cause() -> None:
    for call in ("open", "write", "sync", "rename", "sync_dir"):
        disk, log = opened()
        disk.fail(call, 1, errno.ENOSPC)
        with pytest.raises(StorageError, match="No space left on device"):
            add(log, 10), log.settle()


def test_records_never_span_segments() -> None:
    _, log = opened()
    for _ in range(40):
        add(log, 700)
    for _, size, _, _, end in log.segments:
        assert end <= size
    assert len(log.segments) > 3


# -------------------------------------------------------------------------------------- truncation
def test_truncation_opens_a_segment_anchored_at_the_last_entry() -> None:
    _, log = opened()
    add(log, 10, 10, 10)
    write_all(log)
    log.cut(2)
    add(log, 20, term=2)
    write_all(log)
    assert [(epoch, first, count) for epoch, _, first, count, _ in log.segments] == [
        (1, 1, 2),
        (2, 3, 1),
    ]
    assert (log.last, log.last_term, log.durable()) == (3, 2, 3)


def test_records_truncated_before_their_write_are_never_written() -> None:
    disk, log = opened()
    add(log, 10)
    write_all(log)
    add(log, 100)
    log.cut(1)
    write_all(log)
    assert b"x" * 100 not in disk.read(f"log/{1:016x}.seg")


def test_earlier_job_counts_only_up_to_the_truncation_point() -> None:
    _, log = opened()
    add(log, 10, 10, 10)
    log.write()
    log.cut(1)
    add(log, 10, 10, term=2)
    log.run()
    log.reap()
    assert (log.written, log.synced) == (1, 1)
    write_all(log)
    assert log.synced == 3


def test_earlier_job_counts_only_up_to_the_lower_of_two_truncations() -> None:
    _, log = opened()
    add(log, *[10] * 9)
    log.write()
    log.cut(4)
    add(log, 10, 10, 10, term=2)  # entries 5 to 7, not yet written
    log.cut(6)
    add(log, 10, term=3)
    log.run()
    log.reap()
    assert (log.written, log.synced) == (4, 4)
    write_all(log)
    assert log.durable() == 7


def test_earlier_deferred_sync_counts_only_up_to_the_truncation_point() -> None:
    _, log = opened(MEM_FIRST)
    add(log, *[10] * 5)
    log.write()
    log.cut(2)
    add(log, 10, 10, term=2)
    log.run()
    log.reap()
    assert log.synced == 2
    log.write()
    write_all(log)
    assert log.synced == 4


def test_truncated_segments_stay_until_the_next_start() -> None:
    disk, log = opened()
    for _ in range(4):
        add(log, 2000)
        write_all(log)
    log.cut(1)
    add(log, 10, term=2)
    log.settle()
    before = disk.names("log")
    records = log.records()
    log.close()
    disk.kill()
    log = LogBench(disk)
    assert log.records() == records
    assert len(disk.names("log")) < len(before)


@pytest.mark.parametrize("syncs", range(4))
@pytest.mark.parametrize("crash", [Disk.kill, Disk.power_cut])
def test_crash_after_truncating_several_segments_is_recoverable(syncs: int, crash: Any) -> None:
    """While the newest watermark is in a dead segment, the segments before it must be kept too."""
    disk, log = opened()
    while len(log.segments) < 5:
        add(log, 600)
        write_all(log)
        log.run_preparer()
    log.refresh()
    log.cut(2)
    for _ in range(syncs):
        add(log, 10, term=2)
        log.write()
        log.finish_jobs()
        log.bury()
        while log.run_preparer():
            pass
    log.bury()
    while log.run_preparer():
        pass
    expected = log.records()
    crash(disk)
    found = LogBench(disk, segment_bytes=16 * KB).records()
    assert found == expected or syncs == 0
    assert found[:2] == expected[:2]


def test_truncation_outside_the_log_is_refused() -> None:
    _, log = opened()
    add(log, 10)
    with pytest.raises(InvariantError):
        log.cut(2)


def test_close_closes_every_file() -> None:
    disk, log = opened()
    for _ in range(6):
        add(log, 2000)
        write_all(log)
    log.cut(2)
    add(log, 10, term=2)
    log.settle()
    log.close()
    assert disk.open_files == 0


def test_batch_of_many_segments_on_a_stalled_disk() -> None:
    """Each rollover queues a sync of the previous segment. The job queue must not overflow."""
    _, log = opened(MEM_FIRST, segment=8 * KB, capacity=1 * MB, threshold=1)
    add(log, 100, kind=NOOP)
    write_all(log)
    add(log, *[2500] * 80)  # 80 segments, within the limit of an inline write
    for _ in range(5):
        log.write()  # the flusher does not run
    add(log, *[2500] * 80)
    write_all(log)
    assert log.written == log.last == 161
    log.hurry()
    write_all(log)
    assert log.synced == 161
