"""The file of a segment that nothing needs becomes the next one."""
from __future__ import annotations

from tests.core.small_logs import KB, add, opened, write_all
from tests.sim.bench_log import LogBench


def with_a_dead_segment():
    """Of three the second was cut off, and the third was synced once."""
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


def test_nothing_of_the_old_one_is_left():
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


def test_a_dead_one_leaves_a_full_disk_without_another_write():
    disk, log = with_a_dead_segment()
    disk.fill(0)
    log.keep_reserve()
    assert log.full
    write_all(log)
    log.bury()
    prepare_all(log)
    assert f"{2:016x}.seg" not in disk.names("log")
