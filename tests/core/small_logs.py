"""Helpers for tests that drive a log on a simulated disk step by step."""

import struct

from dengine._core.base.crc import checksum
from dengine._core.inspect.reader import HEADER_BYTES
from tests.core.histories import COMMAND, DISK_FIRST
from tests.sim.bench_log import LogBench
from tests.sim.disk import Disk

KB, MB = 1 << 10, 1 << 20
FIRST_CRC = checksum((7).to_bytes(8, "little"))  # CRC of the cluster id, which seeds the chain


def of_format(segment: bytes, number: int) -> bytes:
    """Return the segment with its header changed to format version `number`."""
    crc = checksum(segment[16:HEADER_BYTES], number - 1)
    return segment[:8] + struct.pack("<II", number, crc) + segment[16:]


def opened(
    strategy: int = DISK_FIRST,
    *,
    segment: int = 16 * KB,
    capacity: int = 0,
    seed: int = 3,
    **options: int,
) -> tuple[Disk, LogBench]:
    disk = Disk(seed, capacity or 2 * max(segment, 64 * KB))
    return disk, LogBench(disk, strategy=strategy, segment_bytes=segment, **options)


def add(log: LogBench, *sizes: int, term: int = 1, kind: int = COMMAND) -> None:
    for size in sizes:
        log.append(term, kind, b"x" * size)


def write_all(log: LogBench, commit: int = 0) -> None:
    """Run all pending jobs, except deferred syncs that are not yet due."""
    while True:
        log.write(commit)
        if log.run() + log.reap() == 0:
            return
