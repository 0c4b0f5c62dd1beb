"""Snapshot files: consistent despite concurrent writes, and refused if corrupt in any way."""

import random
import struct
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path

import lz4.block
import pytest

from dengine._core.base.crc import checksum
from dengine._core.snapshot.file import snapshot_name, sort_names
from dengine._core.store.kv import KV
from dengine.errors import CorruptionError, FormatError, InvariantError, StorageError
from tests.core.small_snapshots import (
    FRAME_HEADER,
    NAME,
    NEW,
    PAGE,
    loaded,
    several,
    small,
    store_of,
)
from tests.sim.bench_snapshot import LIMITS, ReaderBench, WriterBench, entries, put
from tests.sim.disk import CALL_NAMES, Disk
from tests.sim.store import check, limit_allocations, lookup, remove, store
from tests.store.resident_memory import resident_bytes

ENGINE, MACHINE, FOOTER, ANSWERS, LZ4 = 1, 2, 3, 4, 1


@pytest.fixture(autouse=True)
def unlimited_memory() -> Iterator[None]:
    yield
    limit_allocations()


def assert_refused(disk: Disk, *errors: type[StorageError], match: str | None = None) -> None:
    """Assert that both verifying and loading the snapshot fail."""
    for into in (None, KV()):
        with pytest.raises(errors, match=match) as caught:
            ReaderBench(disk, NAME, into).run()
        assert NAME in str(caught.value)
        assert "nothing was changed" in str(caught.value)
    assert disk.open_files == 0


# -------------------------------------------------------------------------------------- round trip
@pytest.mark.parametrize("seed", range(6))
def test_round_trip(seed: int, tmp_path: Path) -> None:
    kv, model = store_of(seed, 3000, 700)
    engine = random.Random(seed).randbytes([0, 1, LIMITS["frame"], LIMITS["frame"] + 1][seed % 4])
    disk = Disk(seed, 4 << 20)
    for where, directory in [(disk, "snapshot"), (None, str(tmp_path))]:
        WriterBench(where, directory, kv, engine).run()
        twin, found = loaded(where, f"{directory}/{snapshot_name(5)}")
        assert entries(twin) == model
        assert found == engine
        assert (twin.revision, twin.digest()) == (kv.revision, kv.digest())
    for n in range(500):  # the loaded store behaves like the original
        for each in (kv, twin):
            store(each, b"%05d" % (n * 7), b"after")
            remove(each, b"%05d" % (n * 11))
    check(twin)
    assert twin.digest() == kv.digest()


@pytest.mark.parametrize("value_bytes", [0, 30], ids=["the table grows", "it is reserved"])
def test_a_table_of_several_regions_is_loaded(value_bytes: int) -> None:
    disk, kv, rng = Disk(1, 16 << 20), KV(), random.Random(1)
    for n in range(120_000):
        store(kv, b"%06d" % n, rng.randbytes(value_bytes))
    WriterBench(disk, "snapshot", kv, b"").run()
    twin = loaded(disk, f"snapshot/{snapshot_name(5)}")[0]
    check(twin)
    assert all(
        lookup(twin, key) == lookup(kv, key) for key in (b"%06d" % n for n in range(120_001))
    )


@pytest.mark.long
def test_smallest_and_largest_keys_and_values() -> None:
    disk, kv, rng = Disk(1, 64 << 20), KV(), random.Random(1)
    for key in (b"k" * LIMITS["key"], b"\0", b"\0\0", b"\xff" * LIMITS["key"]):
        store(kv, key, b"")
    for n in range(3):
        store(kv, b"large%d" % n, rng.randbytes(LIMITS["value"]))
        store(kv, b"larger%d" % n, bytes(LIMITS["value"]))
    WriterBench(disk, "snapshot", kv).run()
    twin, engine = loaded(disk)
    assert entries(twin) == entries(kv)
    assert engine == b""
    assert len(disk.read(NAME)) < 3 * LIMITS["value"] + (256 << 10)  # random values stay raw


def test_empty_store() -> None:
    disk = Disk()
    assert WriterBench(disk, "snapshot", KV()).run() == 4  # create, footer, verify, rename
    twin, engine = loaded(disk)
    assert (twin.count, twin.revision, engine) == (0, 0, b"")


def test_header_describes_the_contents() -> None:
    disk, kv, _ = small()
    WriterBench(
        disk,
        "snapshot",
        kv,
        b"engine",
        index=2**64 - 1,
        term=11,
        crc=12,
        cluster=13,
        incarnation=14,
    ).run()
    reader = ReaderBench(disk, "snapshot/ffffffffffffffff.snap")
    assert reader.header == {
        "cluster": 13,
        "incarnation": 14,
        "index": 2**64 - 1,
        "term": 11,
        "crc": 12,
        "revision": kv.revision,
        "keys": kv.count,
        "engine_bytes": 6,
    }
    reader.close()


@pytest.mark.parametrize("seed", range(4))
def test_snapshot_reflects_the_state_at_its_start(seed: int) -> None:
    """Puts, in-place overwrites and deletes happen between the writer's steps."""
    kv, model = store_of(seed, 4000, 600)
    rng = random.Random(seed)
    disk = Disk(seed, 4 << 20)
    digest, revision = kv.digest(), kv.revision
    writer = WriterBench(disk, "snapshot", kv)
    while writer.step():
        for _ in range(400):
            key = b"%05d" % rng.randrange(8000)
            if rng.random() < 0.3:
                remove(kv, key)
            else:
                store(kv, key, rng.randbytes(rng.randrange(600)))
    twin, _ = loaded(disk)
    assert entries(twin) == model
    assert (twin.digest(), twin.revision) == (digest, revision)
    assert kv.digest() != digest
    check(kv)


def test_thread_writes_a_snapshot_while_the_store_changes(tmp_path: Path) -> None:
    kv, model = store_of(9, 4000, 600)
    writer = WriterBench(None, str(tmp_path), kv)
    thread = threading.Thread(target=writer.run)
    thread.start()
    n = 0
    while thread.is_alive():
        store(kv, b"%05d" % (n % 8000), b"new")
        remove(kv, b"%05d" % (n * 7 % 8000))
        n += 1
    thread.join()
    assert entries(loaded(None, f"{tmp_path}/{snapshot_name(5)}")[0]) == model


@pytest.mark.long
def test_work_per_step_and_memory_are_bounded() -> None:
    kv, disk = KV(), Disk(1, 24 << 20)
    for n in range(160):
        store(kv, b"%d" % n, random.Random(n).randbytes(100 << 10))
    tracemalloc.start()
    WriterBench(disk, "snapshot", kv).run()
    ReaderBench(disk, NAME).run()
    assert tracemalloc.get_traced_memory()[1] < 4 * LIMITS["frame_max"]
    tracemalloc.stop()
    writer, writes, unsynced = WriterBench(disk, "snapshot", kv), disk.calls("write"), 0
    syncs = disk.calls("sync")
    while writer.step():
        assert disk.calls("write") - writes <= 1
        writes = disk.calls("write")
        unsynced = max(unsynced, len(disk.read(NEW)) - len(disk.durable(NEW)))
    assert unsynced < LIMITS["sync"] + LIMITS["frame_max"]
    assert disk.calls("sync") - syncs == 2


def test_creating_a_writer_does_no_io() -> None:
    disk, kv, _ = small()
    before = [disk.calls(call) for call in CALL_NAMES]
    writer = WriterBench(disk, "snapshot", kv, index=6)
    assert [disk.calls(call) for call in CALL_NAMES] == before
    writer.close()
    assert [disk.calls(call) for call in CALL_NAMES] == before


# -------------------------------------------------------------------------------------- corruption
def test_every_flipped_bit_is_detected() -> None:
    disk, _, good = small()
    for bit in range(8 * len(good)):
        disk.flip(NAME, bit)
        with pytest.raises((CorruptionError, FormatError)):
            ReaderBench(disk, NAME).run()
        disk.flip(NAME, bit)
    assert disk.read(NAME) == good


def test_every_truncation_is_detected() -> None:
    disk, _, good = small()
    for size in range(len(good)):
        disk.put(NAME, good[:size])
        assert_refused(disk, CorruptionError)


def test_trailing_bytes_are_ignored() -> None:
    disk, kv, good = small()
    for more in (b"\0", b"\n", good):
        disk.put(NAME, good + more)
        for into in (None, KV()):
            ReaderBench(disk, NAME, into).run()
        assert into is not None
        assert into.count == kv.count > 0


@pytest.mark.parametrize("make", [small, several])
def test_every_zeroed_sector_is_detected(make: Callable[[], tuple[Disk, KV, bytes]]) -> None:
    disk, _, good = make()
    for at in range(0, len(good), 512):
        if any(good[at : at + 512]):
            disk.put(NAME, good[:at] + bytes(len(good[at : at + 512])) + good[at + 512 :])
            assert_refused(disk, CorruptionError, FormatError)


def frames_of(data: bytes) -> list[bytes]:
    at, found = PAGE, []
    while at < len(data):
        size = FRAME_HEADER + int.from_bytes(data[at + 4 : at + 8], "little")
        found.append(data[at : at + size])
        at += size
    return found


def test_missing_duplicate_or_reordered_frames_are_detected() -> None:
    disk, _, good = several()
    frames = frames_of(good)
    assert len(frames) > 6
    WriterBench(disk, "snapshot", store_of(2, 9, 30)[0], index=6).run()
    other = disk.read("snapshot/0000000000000006.snap")
    changed = [[*frames[:i], *frames[i + 1 :]] for i in range(len(frames))]
    changed += [[*frames[:i], frames[i], *frames[i:]] for i in range(len(frames) - 1)]
    changed += [
        [*frames[:i], frames[i + 1], frames[i], *frames[i + 2 :]] for i in range(len(frames) - 1)
    ]
    changed += [frames_of(other), [*frames[:-1], frames_of(other)[-1]]]
    for each in changed:
        disk.put(NAME, good[:PAGE] + b"".join(each))
        assert_refused(disk, CorruptionError)


def item(key: bytes, value: bytes = b"", create: int = 1, mod: int = 1, version: int = 1) -> bytes:
    return struct.pack("<IIQQQQ", len(key), len(value), create, mod, version, 0) + key + value


def forged(
    frames: list[tuple[int, bytes]] | None = None,
    *,
    keys: int = 1,
    engine: int = 0,
    footer: tuple[int, int, int] | None = None,
    flags: int = 0,
    zero: int = 0,
    raw: int | None = None,
    format: int = 1,
    page_end: bytes = b"\0",
    header_zero: int = 0,
) -> bytes:
    """Return a snapshot with valid checksums. The options set inconsistent or invalid fields."""
    frames = [(MACHINE, item(b"key"))] if frames is None else frames
    header = struct.pack("<QQQQIIQQQ", 7, 9, 5, 2, 3, header_zero, 10, keys, engine)
    page = (header + bytes(PAGE - 16 - len(header)))[:-1] + page_end
    crc = checksum(page, format)
    out = b"dgnesnap" + struct.pack("<II", format, crc) + page
    if footer is None:
        footer = (len(frames), sum(len(stored) for _, stored in frames), keys)
    for kind, stored in [*frames, (FOOTER, struct.pack("<QQQ", *footer))]:
        size = raw if raw is not None and kind != FOOTER else len(stored)
        head = struct.pack("<IIBBH", len(stored), size, kind, flags if kind != FOOTER else 0, zero)
        crc = checksum(head + stored, crc)
        out += crc.to_bytes(4, "little") + head + stored
    return out


INVALID = {
    "frames": forged(footer=(2, 43, 1)),
    "bytes": forged(footer=(1, 44, 1)),
    "keys": forged(footer=(1, 43, 2)),
    "keys of the header": forged(keys=2, footer=(1, 43, 1)),
    "many keys": forged(keys=2**64 - 1, footer=(1, 43, 1)),
    "bytes of the engine": forged(engine=1),
    "many bytes of the engine": forged(engine=2**64 - 1),
    "two equal keys": forged([(MACHINE, item(b"a") * 2)], keys=2),
    "descending keys": forged([(MACHINE, item(b"ab") + item(b"a"))], keys=2),
    "descending frames": forged([(MACHINE, item(b"b")), (MACHINE, item(b"a"))], keys=2),
    "a long key": forged([(MACHINE, item(bytes(4097)))]),
    "a long value": forged([(MACHINE, item(b"a", bytes((16 << 20) + 1)))]),
    "an item that is cut": forged([(MACHINE, item(b"abc")[:-1])]),
    "half an item": forged([(MACHINE, item(b"abc") + bytes(20))]),
    "modified before creation": forged([(MACHINE, item(b"a", create=2, mod=1))]),
    "modified after the store revision": forged([(MACHINE, item(b"a", mod=11))]),
    "created at revision 0": forged([(MACHINE, item(b"a", create=0))]),
    "version 0": forged([(MACHINE, item(b"a", version=0))]),
    "engine frame after the store": forged([(MACHINE, item(b"a")), (ENGINE, b"x")], engine=1),
    "results of another length": forged([(ANSWERS, bytes(49)), (MACHINE, item(b"a"))]),
    "results after the store": forged([(MACHINE, item(b"a")), (ANSWERS, bytes(48))]),
    "an empty frame": forged([(ENGINE, b"")], keys=0),
    "two lengths": forged(raw=44),
    "a length above the limit": forged(raw=LIMITS["frame_max"] + 1),
    "a huge length": forged(raw=2**32 - 1, flags=LZ4),
    "overstated raw length": forged(
        [(MACHINE, lz4.block.compress(b"x" * 99, store_size=False))],
        raw=LIMITS["frame_max"],
        flags=LZ4,
    ),
    "no lz4": forged([(MACHINE, b"\xff" * 20)], raw=99, flags=LZ4),
    "a short footer": forged([(FOOTER, bytes(8))]),
    "format 0": forged(format=0),
    "a flipped bit of the format": forged()[:8] + b"\2" + forged()[9:],
}
NEWER = {
    "kind": forged([(MACHINE, item(b"key")), (10, b"x")]),
    "kind 0": forged([(0, b"x")]),
    "flag": forged(flags=2),
    "frame field": forged(zero=1),
    "format": forged(format=6),
    "header field": forged(header_zero=1),
    "header": forged(page_end=b"\1"),
}


def test_forged_file_without_defects_loads() -> None:
    disk = Disk()
    disk.put(NAME, forged())
    assert entries(loaded(disk)[0]) == [(b"key", b"", 1, 1, 1, 0)]


@pytest.mark.parametrize("defect", INVALID)
def test_invalid_contents_are_refused_with_bounded_memory(defect: str) -> None:
    disk = Disk(1, max(1 << 21, 2 * len(INVALID[defect]) >> 20 << 20))
    disk.put(NAME, INVALID[defect])
    tracemalloc.start()
    assert_refused(disk, CorruptionError)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 2 * LIMITS["frame_max"] + len(INVALID[defect])


@pytest.mark.parametrize("keys", [20_000_000, 2**64 - 1])
def test_the_number_of_keys_in_a_header_reserves_little(keys: int) -> None:
    """The store's memory is not Python's, so `tracemalloc` misses it."""
    disk, kv, before = Disk(), KV(), resident_bytes()
    disk.put(NAME, forged(keys=keys))
    with pytest.raises(CorruptionError):
        ReaderBench(disk, NAME, kv).run()
    assert resident_bytes() - before < 16 << 20


@pytest.mark.parametrize("what", NEWER)
def test_newer_format_is_recognized(what: str) -> None:
    disk = Disk()
    disk.put(NAME, NEWER[what])
    assert_refused(disk, FormatError, match="newer format")


# ---------------------------------------------------------------------------------- files, limits
def test_out_of_memory_while_loading() -> None:
    disk, _, _ = several()
    for n in range(40):
        reader = ReaderBench(disk, NAME, KV())
        limit_allocations(n)
        with pytest.raises(MemoryError):
            reader.run()
        limit_allocations()
    loaded(disk)


def test_modes_and_symbolic_links(tmp_path: Path) -> None:
    directory, mine = tmp_path / "snapshot", tmp_path / "mine"
    directory.mkdir()
    mine.write_bytes(b"mine")
    for name in (NAME, NEW):
        (tmp_path / name).symlink_to(mine)
    with pytest.raises(StorageError, match="could not be opened"):
        ReaderBench(None, str(tmp_path / NAME))
    WriterBench(None, str(directory), store_of(1, 9, 30)[0]).run()
    assert mine.read_bytes() == b"mine"
    assert [p.name for p in directory.iterdir()] == [snapshot_name(5)]
    assert (tmp_path / NAME).lstat().st_mode == 0o100600


def test_missing_directory_or_file() -> None:
    with pytest.raises(StorageError, match=r"created: No such file or directory"):
        WriterBench(None, "/nowhere", KV()).run()
    with pytest.raises(StorageError, match=r"opened: No such file or directory"):
        ReaderBench(None, "/nowhere.snap")


def test_sort_names() -> None:
    names = [
        "0000000000000010.snap",
        "000000000000000f.snap",
        "0000000000000100.snap",
        "0000000000000009.snap.new",
        "0000000000000001.snap",
        "notes",
        "1.snap",
        "x.new",
        "000000000000000F.snap",
        "0000000000000001.snap.old",
    ]
    found, stale = sort_names(names)
    assert found == [
        "0000000000000100.snap",
        "0000000000000010.snap",
        "000000000000000f.snap",
        "0000000000000001.snap",
    ]
    assert stale == ["0000000000000009.snap.new"]
    assert sort_names([]) == ([], [])


def test_internal_limits() -> None:
    disk, kv, _ = small()
    with pytest.raises(InvariantError, match="the limit is"):
        WriterBench(disk, "snapshot", KV(), bytes(LIMITS["engine"] + 1))
    with pytest.raises(InvariantError, match="non-empty"):
        ReaderBench(disk, NAME, kv)
    put(kv, bytes(LIMITS["key"] + 1), bytes(LIMITS["value"]), 0)
    with pytest.raises(InvariantError, match="above the size limit"):
        WriterBench(disk, "snapshot", kv, index=9).run()
    assert disk.names("snapshot") == ["0000000000000005.snap"]
    assert disk.open_files == 0
