"""Builds small single-node data directories with a real Store.

*closed*: stopped cleanly, so the sync watermark covers everything. *killed*: the watermark is
followed by an acknowledged entry, an unacknowledged entry and a torn one. *started again*: a killed
directory that was reopened, written to and closed, so the torn entry is obsolete.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import msgspec

from dengine import config
from dengine._core.inspect.reader import PAGE, SEGMENT_DATA
from dengine._core.node import status
from dengine._node.datadir import Directory, Setup, setup_of
from dengine.cli.fsck.scan import scan_directory
from dengine.store import Store
from tests.campaigns.torture.start import PATH, digests, records_of, start
from tests.sim.disk import Disk
from tests.support.background import drop_past, settle
from tests.support.cluster import eventually

SEGMENT = 16 << 10  # bytes: the header, the watermarks and one page of records
VALUE = b"v" * 150
CAPACITY = 4 << 20  # maximum file size on the simulated disk, enough for the reserve
WAIT_S = 30.0


@dataclass
class Victim:
    """A directory to damage: its files by path, and what startup must recover from it."""

    name: str
    files: dict[str, bytes]
    setup: Setup
    records: list[bytes]
    digests: list[int]  # of the store after each number of records
    hard_state: tuple[int, int]  # term, vote
    proven: int  # last entry that the sync watermark covers
    acknowledged: int  # last acknowledged entry

    @cached_property
    def kinds(self) -> dict[str, str]:
        """The kind of each file, by path."""
        used = sorted(p for p in self.files if p.endswith(".seg") and any(self.files[p]))
        kinds = dict.fromkeys(self.files, "prepared segment") | dict.fromkeys(used, "older segment")
        snapshots = sorted(p for p in self.files if p.endswith(".snap"))
        kinds |= dict.fromkeys(snapshots, "newest snapshot") | dict.fromkeys(
            snapshots[:-1], "older snapshot"
        )
        return kinds | {used[-1]: "newest segment", f"{PATH}/meta": "meta"}


def small_store(path: Path, strategy: config.Strategy) -> Store:
    """Open a Store with smaller segments than the configuration normally allows."""
    settings = config.single(path, strategy=strategy)
    log = msgspec.structs.replace(settings.log, segment_bytes=SEGMENT)
    return Store(Directory(path), msgspec.structs.replace(settings, log=log))


def fill(store: Store, first: int, count: int) -> None:
    for i in range(first, first + count):
        store[b"key %d" % (i % 20)] = b"%d " % i + VALUE


def contents(path: Path) -> dict[str, bytes]:
    """Return `meta`, the segments and the snapshots as kill -9 would leave them.

    The reserve is omitted, because it holds no data and startup recreates it.
    """
    while True:
        with contextlib.suppress(FileNotFoundError):  # a new segment may be renamed meanwhile
            return read_files(path)


def read_files(path: Path) -> dict[str, bytes]:
    files = [
        path / "meta",
        *sorted((path / "log").glob("*.seg*")),
        *sorted((path / "snapshot").iterdir()),
    ]
    return {f"{PATH}/{file.relative_to(path)}": file.read_bytes() for file in files}


def closed(path: Path, strategy: config.Strategy, puts: int) -> dict[str, bytes]:
    with small_store(path, strategy) as store:
        fill(store, 0, puts)
    return contents(path)


def killed(path: Path, strategy: config.Strategy, puts: int) -> dict[str, bytes]:
    """Combine the watermarks from before the last three puts with two and a half of those puts."""
    with small_store(path, strategy) as store:
        fill(store, 0, puts)
        settle(store)
        last = puts + 3  # after the configuration, the cluster version and the term's no-op
        before = contents(path)
        fill(store, puts, 3)
        after = contents(path)
        found = scan_directory(str(path))
    newest = found.live[-1]
    *_, torn = [r for r in found.records(newest, 1, last + 3) if r["type"] == "record"]
    name = f"{PATH}/{newest.name}"
    if not any(before[name][:PAGE]):
        raise AssertionError("the last puts opened a segment: use another number of puts")
    half = torn["offset"] + torn["length"] // 2
    kept = before[name][:SEGMENT_DATA] + after[name][SEGMENT_DATA:half]
    return {**before, name: kept.ljust(len(after[name]), b"\0")}


def started_again(path: Path, strategy: config.Strategy, puts: int) -> dict[str, bytes]:
    for name, data in killed(path, strategy, puts).items():
        (path / name.removeprefix(PATH + "/")).write_bytes(data)
    with small_store(path, strategy) as store:
        fill(store, puts, 3)
    return contents(path)


def compacted(path: Path, strategy: config.Strategy, puts: int) -> dict[str, bytes]:
    """Return two snapshots and the log since the older one, which ends in mid-segment.

    The files from before the compaction are saved in `WHOLE`.
    """
    with small_store(path, strategy) as store:
        fill(store, 0, puts)
        whole = contents(path)
        drop_past(store)
        fill(store, puts, 2)
        store.snapshot()
        fill(store, puts + 2, 2)
        assert status.report(store._driver)["first"] > 1
    eventually(
        "the first segment is deleted",
        lambda: f"{PATH}/log/{1:016x}.seg" not in contents(path),
        WAIT_S,
    )
    WHOLE[path] = whole
    return contents(path)


def saved(path: Path, strategy: config.Strategy, puts: int) -> dict[str, bytes]:
    """Return an uncompacted log and a snapshot that ends in the middle of a segment."""
    with small_store(path, strategy) as store:
        fill(store, 0, puts - 5)
        store.snapshot()
        fill(store, puts - 5, 5)
    return contents(path)


def loaded(files: dict[str, bytes], disk: Disk) -> None:
    """Make the disk hold exactly these files."""
    for path in disk.paths():
        if path not in files:
            disk.remove(path)
    for path, data in files.items():
        disk.put(path, data)


def victim(where: Path, strategy: config.Strategy, how: str, puts: int) -> Victim:
    path = where / f"{strategy}-{how}"
    files = HOW[how](path, strategy, puts)
    setup = setup_of(config.single(path, strategy=strategy), from_directory=True)
    setup.segment_bytes = SEGMENT
    disk = Disk(1, CAPACITY)
    disk.keep_no_memo()
    loaded(files, disk)
    records = records_of(disk, setup)
    disk.kill()
    if path in WHOLE:  # prepend the records that compaction removed
        loaded(WHOLE.pop(path), disk)
        first = int(records[0][16:24][::-1].hex(), 16)
        records = records_of(disk, setup)[: first - 1] + records
        disk.kill()
        loaded(files, disk)
    last = len(records)
    proven = last - 2 if how == "killed" else last
    found = start(disk, setup, records)
    return Victim(
        f"{strategy}, {how}",
        files,
        setup,
        records,
        digests(records),
        (found.term, found.vote),
        proven,
        min(proven + 1, last),
    )


HOW = {
    "closed": closed,
    "killed": killed,
    "started again": started_again,
    "compacted": compacted,
    "saved": saved,
}
WHOLE: dict[Path, dict[str, bytes]] = {}
