"""The file of an obsolete segment is reused for the next segment."""

from __future__ import annotations

from tests.core.small_logs import KB, add, opened, write_all
from tests.sim.bench_log import LogBench


def with_a_dead_segment():
    """Return a log of three segments. The second is truncated away, and the third was synced
    once."""
    disk, log = opened(segment=256 * KB, first=256 * KB)
    add(log, 100, 200 * KB, 100 * KB)
    write_all(log)
    log.cut(1)
    add(log, 100, term=2)
    write_all(log)
    return disk, log


def prepare_all(log):
    while log.run_preparer():
        log.reap()


def test_recycled_segment_is_zeroed():
    disk, log = with_a_dead_segment()
    add(log, 100, term=2)
    write_all(log)
    opens = disk.calls("open")
    log.bury()
    prepare_all(log)
    assert disk.calls("open") == opens
    records = log.records()
    disk.power_cut()
    assert disk.names("log") == [f"{epoch:016x}.seg" for epoch in (1, 3, 4)]
    assert disk.read(f"log/{4:016x}.seg") == bytes(256 * KB)
    assert LogBench(disk, segment_bytes=256 * KB).records() == records


def test_dead_segment_is_deleted_from_a_full_disk_without_a_further_write():
    disk, log = with_a_dead_segment()
    disk.fill(0)
    log.keep_reserve()
    assert log.full
    write_all(log)
    log.bury()
    prepare_all(log)
    assert f"{2:016x}.seg" not in disk.names("log")
