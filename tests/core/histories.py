"""Seeded random histories of a log on a simulated disk, checked against a list of records.

A history consists of several runs. Each run appends, truncates, writes and syncs records until it
crashes. The next run must recover every record that was reported as durable.
"""

import errno
import random
import struct
from contextlib import suppress

from dengine._core.base.crc import checksum
from dengine.errors import StorageError
from tests.sim.bench_log import LogBench
from tests.sim.disk import Disk

DISK_FIRST, MEM_FIRST = 0, 1
NOOP, COMMAND = 1, 2
PAGE = 4096
DATA = 3 * PAGE
ERRORS = [errno.EIO, errno.ENOSPC]
HEADER = struct.Struct("<QIIQQQQQQII")
MARK = struct.Struct("<IIQQQQQQII")


def term_of(record: bytes) -> int:
    return struct.unpack_from("<Q", record, 8)[0]


def crc_of(record: bytes) -> int:
    return struct.unpack_from("<I", record, 4)[0]


def marks(data: bytes) -> list[tuple[int, ...]]:
    """Return (sequence, epoch, offset, index, term, commit, crc) for each valid sync watermark."""
    found = []
    for page in (data[PAGE : 2 * PAGE], data[2 * PAGE : 3 * PAGE]):
        if len(page) == PAGE and page[:4] == b"mark":
            _, crc, *fields, record_crc, zero = MARK.unpack_from(page)
            if crc == checksum(page[8 : MARK.size]) and zero == 0:
                found.append((*fields, record_crc))
    return found


def chain(data: bytes) -> dict[int, tuple[int, int, int]]:
    """Map the end offset of each valid record in a segment to its (index, term, crc)."""
    *_, index, term, crc, _ = HEADER.unpack_from(data)
    ends, at = {DATA: (index, term, crc)}, DATA
    while at + 32 <= len(data):
        length, stored, term, index = struct.unpack_from("<IIQQ", data, at)
        if length < 32 or stored != checksum(data[at + 8 : at + length], crc):
            break
        at += (length + 7) & ~7
        crc = stored
        ends[at] = (index, term, crc)
    return ends


def newest_mark(disk: Disk, tier: str = "durable") -> tuple[int, ...] | None:
    every = [m for name in disk.names("log") for m in marks(getattr(disk, tier)(f"log/{name}"))]
    return max(every, default=None)


class History:
    """A log that is crashed and recovered repeatedly. `model` holds the expected records."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.disk = Disk(seed, 1 << 17)
        self.strategy = self.random.randrange(2)
        self.segment_bytes = self.random.choice([16, 20, 32]) << 10
        self.largest = self.random.choice([40, 600, 5000])
        self.model: list[bytes] = []
        self.accepted: dict[tuple[int, int], bytes] = {}
        self.open()

    def open(self, only_kill: bool = False) -> None:
        """Recover the log. Sometimes recovery first hits an I/O error, followed by another
        crash."""
        again = [self.disk.kill] if only_kill else [self.disk.kill, self.disk.power_cut]
        if self.random.random() < 0.2:
            call = self.random.choice(["sync_dir", "unlink", "write", "open", "read"])
            self.disk.fail(call, self.random.randrange(1, 6), errno.EIO)
            with suppress(StorageError):
                self.recover()
            self.random.choice(again)()
        self.recover()

    def recover(self) -> None:
        self.strategy ^= self.random.random() < 0.1  # the setting may change across restarts
        self.log = LogBench(
            self.disk,
            strategy=self.strategy,
            segment_bytes=self.segment_bytes,
            threshold=self.random.choice([1, 5, 100]),
            interval_us=self.random.choice([0, 20000]),
        )
        self.found = self.log.records()
        self.versions = [self.found]
        self.model = list(self.found)
        self.durable_floor = 0
        self.term = self.log.last_term + 1

    def run_until_crash(self, steps: int) -> None:
        """Run up to `steps` operations, then crash. Sometimes an I/O error ends the run early."""
        faulty = self.random.random() < 0.2
        if faulty:
            call = self.random.choice(["write", "sync", "sync", "sync_dir", "open", "rename"])
            self.disk.fail(call, self.random.randrange(1, 12), self.random.choice(ERRORS))
        try:
            for _ in range(steps):
                self.step()
        except StorageError:
            assert faulty
            self.crash(["kill", "power"])
        else:
            self.crash(["kill", "power"] if faulty else ["kill", "power", "power", "stop"])

    # ---------------------------------------------------------------------------------- operations
    def step(self) -> None:
        self.random.choices(
            [self.append, self.write, self.run_job, self.cut, self.copy, self.prepare, self.idle],
            [30, 25, 30, 4, 4, 5, 3],
        )[0]()
        assert self.log.last == len(self.model)
        durable = self.log.durable()
        assert durable <= self.log.written <= self.log.last
        self.durable_floor = max(self.durable_floor, durable)

    def append(self) -> None:
        for _ in range(self.random.choice([1, 1, 2, 5])):
            self.term += self.random.random() < 0.05
            kind = NOOP if self.random.random() < 0.1 else COMMAND
            size = 0 if kind == NOOP else self.random.randrange(self.largest)
            index = self.log.append(self.term, kind, self.random.randbytes(size))
            assert index == len(self.model) + 1
            self.model.append(self.log.record(index))

    def copy(self) -> None:
        """Re-append a truncated record byte for byte, as another leader might."""
        for version in reversed(self.versions[:-1]):
            n = len(self.model)
            if version[:n] == self.model and len(version) > n:
                self.log.append_record(version[n])
                self.model.append(version[n])
                self.term = max(self.term, term_of(version[n]))
                return

    def cut(self) -> None:
        to = self.random.randrange(max(0, len(self.model) - 6), len(self.model) + 1)
        self.versions[-1] = list(self.model)
        self.durable_floor = min(self.durable_floor, to)
        self.log.cut(to)
        del self.model[to:]
        self.versions.append(self.model)
        self.term += 1

    def write(self) -> None:
        self.log.write(self.random.choice([0, len(self.model)]))

    def run_job(self) -> None:
        self.log.run(self.random.choice([1, 1, 2, 100]))
        if self.random.random() < 0.7:
            self.log.reap()
            self.log.bury()

    def prepare(self) -> None:
        self.log.run_preparer()

    def idle(self) -> None:
        self.disk.advance(self.random.choice([10_000, 100_000, 1_000_000]))
        if self.log.jobs == 0:
            error = self.log.refresh()
            if error:
                raise StorageError(f"errno {error}")

    # ------------------------------------------------------------------------------------- crashes
    def crash(self, ways: list[str]) -> None:
        """End the run with a kill, a power failure or a clean shutdown, then recover and verify."""
        how = self.random.choice(ways)
        self.versions[-1] = list(self.model)
        floor = self.durable_floor
        if how == "stop":
            self.log.settle(0)
            floor = len(self.model)
            self.log.close()
            self.disk.kill()
        elif how == "power":
            if self.strategy == MEM_FIRST:
                floor = self.log.synced
            self.disk.power_cut()
        else:
            floor = self.log.written if "stop" in ways else min(floor, self.log.synced)
            self.disk.kill()
        self.check_watermarks()
        kept = self.model[:floor]
        versions = self.versions
        self.open(only_kill=how == "kill" and self.strategy == MEM_FIRST)
        assert self.model[:floor] == kept, f"{how} lost durable records"
        assert any(v[: len(self.model)] == self.model for v in versions), f"{how}: unknown log"
        self.check_not_overwritten()

    def check_watermarks(self) -> None:
        """Assert that every durable sync watermark points to a durable record."""
        segments = {name: self.disk.durable(f"log/{name}") for name in self.disk.names("log")}
        chains = {}
        for data in segments.values():
            for _, epoch, offset, index, term, _, crc in marks(data):
                if (name := f"{epoch:016x}.seg") in segments:
                    if name not in chains:
                        chains[name] = chain(segments[name])
                    assert chains[name][offset] == (index, term, crc)

    def check_not_overwritten(self) -> None:
        """Assert that no recovered record is overwritten while its segment file exists."""
        names = set(self.disk.names("log"))
        for (epoch, offset), record in list(self.accepted.items()):
            name = f"{epoch:016x}.seg"
            if name in names:
                data = self.disk.read(f"log/{name}")
                assert data[offset : offset + len(record)] == record
            else:
                del self.accepted[epoch, offset]
        for i, record in enumerate(self.model, 1):
            epoch, offset, size, count = self.log.place(i, i, 1)
            assert (size, count) == (len(record), 1)
            self.accepted[epoch, offset] = record
