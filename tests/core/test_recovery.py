"""Log recovery: random crash histories, and exhaustive corruption of a small log."""

import errno
import struct
from itertools import pairwise

import pytest

from dengine._core.base.crc import checksum
from dengine.errors import CorruptionError, FormatError, StorageError
from tests.core.histories import (
    COMMAND,
    DATA,
    DISK_FIRST,
    HEADER,
    MEM_FIRST,
    NOOP,
    PAGE,
    History,
    crc_of,
    marks,
)
from tests.core.small_logs import of_format
from tests.sim.bench_log import LogBench, found
from tests.sim.disk import Disk
from tests.sim.views import encode_record

SEGMENT = 16 << 10
SEEDS = 2000
BATCHES = 20


@pytest.mark.parametrize(
    "batch", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, BATCHES))]
)
def test_no_history_loses_or_invents_an_entry(batch: int) -> None:
    for seed in range(batch * SEEDS // BATCHES, (batch + 1) * SEEDS // BATCHES):
        history = History(seed)
        for _ in range(6):
            try:
                history.run_until_crash(history.random.choice([5, 20, 60]))
            except Exception as error:
                raise AssertionError(f"seed {seed}") from error


def test_histories_are_deterministic() -> None:
    def run() -> list[object]:
        history = History(11)
        for _ in range(4):
            history.run_until_crash(40)
        return [history.disk.files(), history.model, history.disk.now_us]

    assert run() == run()


def test_recovery_scan_is_read_only() -> None:
    """Repeated scans give the same result. Only the repair after the scan modifies files."""
    disk = Disk(5, 2 * SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT, strategy=MEM_FIRST)
    log.append(1, NOOP, b"")
    log.settle(1)
    log.append(1, COMMAND, b"x" * 30)
    log.write(1)
    disk.write(name(1), log.segments[0][4], b"torn")
    before = disk.files()
    for _ in range(2):
        state = found(disk)
        assert (state.last, state.commit, state.configs) == (2, 1, [])
        assert not state.corrupt
        assert "discarding a torn tail after entry 2" in state.warnings[0]
        assert disk.files() == before


# ------------------------------------------------------------------------------------- a small log
def small(segments: int = 2) -> tuple[dict[str, bytes], list[bytes]]:
    """Return the files and records of a cleanly closed log, all covered by a sync watermark."""
    disk = Disk(5, 2 * SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.append(1, NOOP, b"")
    log.append(1, COMMAND, b"x" * 30)
    log.settle(1)
    while len(log.segments) < segments:
        log.append(1, COMMAND, b"y" * 1500)
        log.settle(1)
    log.append(2, COMMAND, b"last")
    log.settle(2)
    records = log.records()
    log.close()
    return {path: data for path, data in disk.files().items() if path.endswith(".seg")}, records


def disk_with(files: dict[str, bytes]) -> Disk:
    disk = Disk(1, 2 * SEGMENT)
    for path, data in files.items():
        disk.put(path, data)
    return disk


def recovered(disk: Disk) -> list[bytes] | None:
    """Return the recovered records, or None if recovery failed without modifying any file."""
    before = disk.files()
    try:
        return LogBench(disk, segment_bytes=SEGMENT).records()
    except (CorruptionError, FormatError):
        assert disk.holds(before)
        return None
    finally:
        disk.kill()


def name(epoch: int) -> str:
    return f"log/{epoch:016x}.seg"


@pytest.mark.parametrize("damage", [b"\xff", bytes(PAGE)], ids=["byte", "page"])
def test_corrupt_header_is_rebuilt_from_the_first_record(damage: bytes) -> None:
    files, records = small(3)
    for path, data in files.items():
        disk = disk_with({**files, path: damage + data[len(damage) :]})
        assert recovered(disk) == records
        assert disk.read(path)[:PAGE] == data[:PAGE]


@pytest.mark.parametrize("cut", [1, 512, PAGE, 5000])
def test_shortened_file_is_extended_again(cut: int) -> None:
    files, records = small(3)
    for path, data in files.items():
        disk = disk_with({**files, path: data[:-cut]})
        assert recovered(disk) == (records if not any(data[-cut:]) else None)
        if not any(data[-cut:]):
            assert disk.read(path) == data


def test_intact_log_is_recovered() -> None:
    files, records = small()
    assert sorted(files) == [name(1), name(2)]
    assert recovered(disk_with(files)) == records


@pytest.mark.long
def test_every_flipped_bit_is_refused_or_changes_nothing() -> None:
    """Covers headers, watermarks, records and the bytes after them. Padding is not checksummed."""
    files, records = small()
    for path, data in files.items():
        used = len(data.rstrip(b"\0"))
        ranges = [
            (0, 128),
            (PAGE, PAGE + 128),
            (2 * PAGE, 2 * PAGE + 128),
            (DATA, min(used + 64, len(data))),
        ]
        for start, end in ranges:
            for bit in range(8 * start, 8 * end):
                disk = disk_with(files)
                disk.flip(path, bit)
                found = recovered(disk)
                if found is not None and found != records:
                    assert same_but_padding(found, records), f"{path}, bit {bit}"


def same_but_padding(found: list[bytes], records: list[bytes]) -> bool:
    lengths = [struct.unpack_from("<I", r)[0] for r in records]
    return [r[:n] for r, n in zip(found, lengths, strict=True)] == [
        r[:n] for r, n in zip(records, lengths, strict=True)
    ]


def test_every_zeroed_block_is_refused_or_changes_nothing() -> None:
    files, records = small()
    for path, data in files.items():
        for block in range(0, len(data), 512):
            disk = disk_with(files)
            disk.write(path, block, bytes(512))
            assert recovered(disk) in (None, records), f"{path}, block {block}"


@pytest.mark.long
def test_every_truncation_is_refused_or_changes_nothing() -> None:
    """Excludes truncating the newest file within its watermarks, which leaves no evidence of
    loss."""
    files, records = small()
    for path, data in files.items():
        for size in range(len(data)):
            if path == name(2) and size < 2 * PAGE + 80:
                continue
            disk = disk_with(files)
            disk.truncate(path, size)
            assert recovered(disk) in (None, records), f"{path}, {size} bytes"


@pytest.mark.parametrize("segments", [2, 3])
def test_missing_segment_is_refused(segments: int) -> None:
    files, _ = small(segments)
    for path in sorted(files)[:-1]:
        disk = disk_with(files)
        disk.remove(path)
        assert recovered(disk) is None


def synced_once(segments: int) -> Disk:
    """Return the disk of a log killed after the first sync of its newest segment."""
    disk = Disk(5, 2 * SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT)
    while len(log.segments) < segments:
        log.append(1, COMMAND, b"y" * 1500)
        log.write()
        log.run()
        log.reap()
    disk.kill()
    return disk


def test_missing_segment_known_only_from_a_watermark_is_refused() -> None:
    disk = synced_once(3)
    assert marks(disk.read(name(3)))[0][1] == 2
    disk.remove(name(2))
    with pytest.raises(CorruptionError, match=r"0002\.seg is missing"):
        LogBench(disk, segment_bytes=SEGMENT)


def test_previous_segment_records_a_new_segment_after_its_first_sync() -> None:
    disk = synced_once(2)
    disk.remove(name(2))
    with pytest.raises(CorruptionError, match=r"0002\.seg is missing"):
        LogBench(disk, segment_bytes=SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT, single_node=False)
    while len(log.segments) < 2:
        log.append(1, COMMAND, b"z" * 1500)
        log.settle()
    assert log.segments[-1][0] == 3  # file names are never reused


def test_log_without_watermarks_is_recovered_from_the_crc_chain() -> None:
    """With both watermarks corrupt, every record that continues the chain is accepted."""
    files, records = small()
    disk = disk_with(files)
    for path in files:
        for page in (1, 2):
            disk.write(path, page * PAGE, b"\xff" * 64)
    assert recovered(disk) == records


def test_segment_of_another_node_is_refused() -> None:
    files, _ = small()
    for wrong in ({"cluster": 8}, {"incarnation": 8}):
        with pytest.raises(FormatError, match="another node, cluster or log position"):
            LogBench(disk_with(files), segment_bytes=SEGMENT, **wrong)
    disk = disk_with(files)
    disk.put(name(3), files[name(2)])  # a copy under another name
    assert recovered(disk) is None


def test_newer_format_is_refused() -> None:
    files, _ = small()
    newer = {**files, name(2): of_format(files[name(2)], 2)}
    with pytest.raises(FormatError, match="newer format"):
        LogBench(disk_with(newer), segment_bytes=SEGMENT)


def test_unknown_record_type_is_refused_and_not_skipped() -> None:
    files, records = small()
    record = encode_record(2, len(records) + 1, 99, b"from the future", crc_of(records[-1]))
    used = LogBench(disk_with(files), segment_bytes=SEGMENT).segments[-1][4]
    disk = disk_with(files)
    disk.write(name(2), used, record)
    with pytest.raises(FormatError, match="a type unknown to this version"):
        LogBench(disk, segment_bytes=SEGMENT)


def test_leftovers_of_preallocation_are_removed() -> None:
    files, records = small()
    disk = disk_with({**files, "log/0000000000000003.seg.new": b"half"})
    log = LogBench(disk, segment_bytes=SEGMENT)
    assert log.records() == records
    assert disk.names("log") == ["0000000000000001.seg", "0000000000000002.seg"]


# --------------------------------------------------------------------------------- torn tails
def test_torn_tail_is_discarded_by_starting_a_new_segment() -> None:
    """Readable records after the first bad one are discarded, but not overwritten."""
    files, records = small(1)
    end = DATA + sum(map(len, records))
    good = encode_record(2, len(records) + 1, COMMAND, b"lost", crc_of(records[-1]))
    bad = bytearray(encode_record(2, len(records) + 2, COMMAND, b"torn" * 200, crc_of(good)))
    bad[300] ^= 1
    after = encode_record(2, len(records) + 3, COMMAND, b"readable", crc_of(bytes(bad)))
    disk = disk_with(files)
    disk.write(name(1), end, good + bad + after)
    log = LogBench(disk, segment_bytes=SEGMENT)
    assert log.records() == [*records, good]
    assert "torn tail" in log.found.warnings[0]
    log.append(3, COMMAND, b"new")
    log.settle()
    now = log.records()
    assert disk.read(name(1))[end:].startswith(good + bad + after)
    log.close()
    assert recovered(disk) == now == [*records, good, now[-1]]


def test_zeroed_block_before_readable_data_is_a_torn_tail() -> None:
    files, records = small(1)
    end = DATA + sum(map(len, records))
    disk = disk_with(files)
    disk.write(name(1), end + 512, b"readable, but behind a block of zeros")
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.append(3, COMMAND, b"z" * 900)
    log.settle()
    assert len(log.segments) == 2
    assert disk.read(name(1))[end : end + 512] == bytes(512)


@pytest.mark.parametrize("size", [1, 2, None], ids=["last byte", "last two", "all"])
def test_tail_of_equal_bytes_is_not_appended_to(size: int | None) -> None:
    files, records = small(1)
    size = size or len(files[name(1)]) - DATA - sum(map(len, records))
    disk = disk_with(files)
    disk.write(name(1), len(files[name(1)]) - size, b"\xff" * size)
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.append(3, COMMAND, b"new")
    log.settle()
    assert len(log.segments) == 2


def test_clean_tail_is_appended_to_in_place() -> None:
    files, records = small(1)
    disk = disk_with(files)
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.append(3, COMMAND, b"new")
    log.settle()
    assert len(log.segments) == 1
    assert log.records()[:-1] == records


def test_lost_header_does_not_resurrect_old_records() -> None:
    """A segment whose records survived a power failure without its header must not be reused."""
    files, records = small(1)
    new = encode_record(2, len(records) + 1, COMMAND, b"a" * 100, crc_of(records[-1]))
    following = encode_record(2, len(records) + 2, COMMAND, b"b", crc_of(new))
    disk = disk_with(files)
    disk.put(name(2), (bytes(DATA) + new + following).ljust(SEGMENT, b"\0"))
    log = LogBench(disk, segment_bytes=SEGMENT)
    assert log.records() == records
    log.cut(log.last)  # the next record opens a segment
    log.append_record(new)
    log.settle()
    log.close()
    assert recovered(disk) == [*records, new]


def test_bad_record_below_the_watermark_is_corruption() -> None:
    """The error names the file, the offset and the entry."""
    files, records = small(1)
    disk = disk_with(files)
    disk.flip(name(1), 8 * (DATA + len(records[0]) + 40))
    with pytest.raises(CorruptionError, match=r"0001\.seg, offset 12320: entry 2 does not match"):
        LogBench(disk, segment_bytes=SEGMENT)


# -------------------------------------------------------------------------- truncation and anchors
def conflict(disk: Disk, strategy: int = DISK_FIRST) -> LogBench:
    """Return a log whose entries 4 to 6 were truncated and replaced."""
    log = LogBench(disk, strategy=strategy, segment_bytes=SEGMENT)
    for i in range(6):
        log.append(1, COMMAND, b"old %d" % i)
    log.settle()
    log.cut(3)
    log.append(2, COMMAND, b"new")
    return log


def test_truncated_suffix_stays_discarded() -> None:
    disk = Disk(1, 2 * SEGMENT)
    log = conflict(disk)
    log.settle()
    records = log.records()
    assert len(records) == 4
    disk.power_cut()
    for _ in range(3):
        log = LogBench(disk, segment_bytes=SEGMENT)
        assert log.records() == records
        disk.power_cut()


def test_anchor_must_match_the_previous_entry() -> None:
    """The CRC must match as well as the index and term."""
    disk = Disk(1, 2 * SEGMENT)
    conflict(disk).settle()
    disk.kill()
    files = disk.files()
    for offset, size in ((48, 8), (56, 8), (64, 4)):  # anchor's index, term, crc
        data = bytearray(files[name(2)])
        data[offset] ^= 1
        struct.pack_into("<I", data, 12, checksum(bytes(data[16 : HEADER.size])))
        assert size
        assert recovered(disk_with({**files, name(2): bytes(data)})) is None


def test_anchor_from_another_log_truncates_nothing() -> None:
    """The index and term match but the CRC differs. The segment was never synced, so it is
    ignored."""
    files, records = small(1)
    used = HEADER.unpack_from(files[name(1)])
    for crc, expected in [(crc_of(records[0]), 1), (crc_of(records[0]) ^ 1, len(records))]:
        record = encode_record(2, 2, COMMAND, b"of another log", crc)
        header = bytearray(HEADER.pack(*used[:6], 2, 1, 1, crc, 0))
        struct.pack_into("<I", header, 12, checksum(bytes(header[16:])))
        disk = disk_with(files)
        disk.put(name(2), (bytes(header).ljust(DATA, b"\0") + record).ljust(used[3], b"\0"))
        log = LogBench(disk, segment_bytes=SEGMENT)
        assert log.records()[:expected] == records[:expected]
        assert (log.records()[1] == record) == (expected == 1)


def test_truncating_the_first_configuration_is_not_corruption() -> None:
    disk = Disk(1, 2 * SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.append(1, 3, b"first configuration")
    log.append(1, NOOP, b"")
    log.settle()
    log.cut(0)
    log.append(2, 3, b"of the next leader")
    log.settle()
    disk.kill()
    log = LogBench(disk, segment_bytes=SEGMENT)
    assert (log.last, log.found.configs) == (1, [1])
    disk.kill()
    log = LogBench(disk, segment_bytes=SEGMENT)
    log.cut(0)
    log.append(3, NOOP, b"")
    log.settle()
    disk.kill()
    assert LogBench(disk, segment_bytes=SEGMENT).found.configs == []


def test_second_restart_after_a_truncation_finds_the_same_log() -> None:
    """The newest watermark refers to a dead segment. Deleting it must not look like data loss."""
    disk = Disk(1, 2 * SEGMENT)
    log = LogBench(disk, segment_bytes=SEGMENT)
    for i in range(3):
        log.append(1, COMMAND, b"%d" % i * 1500)
        log.settle()  # entry 3 is in the second segment
    assert len(log.segments) == 2
    log.cut(1)
    log.append(2, COMMAND, b"new")
    log.write()
    log.run()  # this sync writes the dead segment's watermark
    disk.kill()
    for _ in range(2):
        log = LogBench(disk, segment_bytes=SEGMENT)
        assert log.last == 2
        disk.kill()


def test_crash_while_startup_deletes_dead_segments() -> None:
    for seed in range(200):
        disk = Disk(seed, 2 * SEGMENT)
        log = LogBench(disk, segment_bytes=SEGMENT)
        for i in range(9):
            log.append(1, COMMAND, b"%d" % i * 1500)
            log.settle()
        log.cut(1)
        log.append(2, COMMAND, b"new")
        log.settle()
        records = log.records()
        disk.kill()
        for call in ("write", "sync_dir"):
            disk.fail(call, 1, errno.EIO)
            with pytest.raises(StorageError):
                LogBench(disk, segment_bytes=SEGMENT)
            disk.power_cut()
        assert LogBench(disk, segment_bytes=SEGMENT).records() == records


# ----------------------------------------------------------------------- durability after recovery
def test_recovered_records_are_durable() -> None:
    """After a kill, recovery syncs the page cache first, so a power failure loses nothing it
    found."""
    for seed in range(100):
        disk = Disk(seed, 2 * SEGMENT)
        log = LogBench(disk, strategy=MEM_FIRST, segment_bytes=SEGMENT)
        for i in range(5):
            log.append(1, COMMAND, b"%d" % i * 300)
        log.write()
        disk.kill()
        records = LogBench(disk, strategy=MEM_FIRST, segment_bytes=SEGMENT).records()
        assert len(records) == 5
        disk.power_cut()
        assert LogBench(disk, segment_bytes=SEGMENT).records() == records


def test_page_cache_is_not_trusted_after_a_failed_sync() -> None:
    """The kernel marks the pages clean despite the failure, so recovery must read from the disk."""
    for seed in range(100):
        disk = Disk(seed, 2 * SEGMENT)
        log = LogBench(disk, segment_bytes=SEGMENT)
        log.append(1, COMMAND, b"safe")
        log.settle()
        log.append(1, COMMAND, b"lie" * 1000)
        log.write()
        disk.fail("sync", 1, errno.EIO)
        log.run()
        with pytest.raises(StorageError):
            log.reap()
        disk.kill()
        records = LogBench(disk, segment_bytes=SEGMENT).records()
        disk.power_cut()
        assert LogBench(disk, segment_bytes=SEGMENT).records() == records


def test_failed_sync_prevents_startup() -> None:
    files, _ = small()
    disk = disk_with(files)
    disk.fail("sync", 1, errno.EIO)
    with pytest.raises(StorageError, match="could not be synced"):
        LogBench(disk, segment_bytes=SEGMENT)
    assert disk.files() == files


def test_unsynced_file_name_is_synced_at_startup() -> None:
    """The node was killed between renaming a preallocated segment and syncing the directory."""
    for seed in range(50):
        disk = Disk(seed, 2 * SEGMENT)
        log = LogBench(disk, segment_bytes=SEGMENT)
        log.append(1, COMMAND, b"x" * 1200)
        log.settle()
        log.append(1, COMMAND, b"x" * 1200)
        log.write()
        disk.fail("sync_dir", 1, errno.EIO)
        log.run_preparer()
        disk.kill()
        log = LogBench(disk, segment_bytes=SEGMENT)
        while len(log.segments) < 2:
            log.append(1, COMMAND, b"x" * 1200)
            log.settle()
        records = log.records()
        disk.power_cut()
        assert LogBench(disk, segment_bytes=SEGMENT).records() == records


def test_watermark_sequence_continues_after_a_restart() -> None:
    files, _ = small(1)
    disk = disk_with(files)
    sequences = []
    for _ in range(4):
        log = LogBench(disk, segment_bytes=SEGMENT)
        log.append(3, COMMAND, b"more")
        log.settle(1)
        log.close()
        sequences.append(max(m[0] for m in marks(disk.durable(name(1)))))
        assert LogBench(disk, segment_bytes=SEGMENT).found.commit == 1
        disk.kill()
    assert all(b > a for a, b in pairwise(sequences))
