"""The embedded Store against lmdb, sqlite and RocksDB: nanoseconds a call, on disk and on tmpfs.

All are measured in turns, A B C A B C; medians, ratios and their spread are printed. DiskFirst is
compared with those that sync each transaction (sqlite: synchronous=FULL), MemFirst with those that
do not; all put once per transaction, and in batches: a tenth of the keys in each, which is one
transaction for the others. sqlite is measured with WAL, which syncs once as we do, and with the
rollback journal it comes with. lmdb reads twice: in a transaction for each get, which sees the
newest value as a Store does, and in one that stays open, which does not. The puts of 100 threads,
and of 100 tasks of an Engine, are compared with those of one thread of lmdb, which takes one
writer. What limits it: a Python loop around each call (about 20 ns, in all of them); the
processor's caches, for keys are read in random order (more --keys: slower); the interpreter's lock,
which 100 threads hand to each other; and with DiskFirst the disk.

The peers are set up for speed. Beside MemFirst lmdb has `writemap` and `map_async`, with which it
survives kill -9 too. Beside DiskFirst it syncs fully and runs with and without `writemap`, and the
faster counts in each row. sqlite keeps its lock, as a Store does, and has a cache for all its data.
"""

import asyncio
import math
import random
import sqlite3
import sys
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from importlib import metadata
from itertools import repeat
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import lmdb
import uvloop
from rocksdict import Options as RocksOptions
from rocksdict import Rdict, WriteBatch, WriteOptions

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.common import (
    TMPFS,
    Device,
    arguments,
    comma,
    console,
    machine,
    report,
    scratch,
    table,
)
from benchmarks.goals import spread
from dengine.config import Strategy

MAP_BYTES = 4 << 30             # of lmdb's sparse file
AT_ONCE = 100                   # threads or tasks
EACH = 2                        # times that each of these puts all keys it is given
PUT, GET, OPEN_GET, BATCH = "put", "get", "get, open txn", "put, in batches"
THREADS, TASKS = f"put, {AT_ONCE} threads", f"put, {AT_ONCE} tasks"
# The goals that ratios to lmdb on the disk are judged by.
GOALS = {
    ("DiskFirst", PUT): "store sync 1", ("DiskFirst", THREADS): "store sync 100",
    ("MemFirst", PUT): "store put lmdb", ("MemFirst", GET): "store get lmdb",
}
Call = Callable[[Sequence[bytes]], int | None]      # once per key, or as often as it says
Calls = dict[str, Call]


def of_mapping(mapping: Any, value: bytes) -> Calls:
    def put(keys: Sequence[bytes]) -> None:
        for key in keys:
            mapping[key] = value

    def get(keys: Sequence[bytes]) -> None:
        for key in keys:
            mapping[key]

    return {PUT: put, GET: get}


@contextmanager
def dengine_calls(path: Path, strategy: Strategy, value: bytes) -> Iterator[Calls]:
    with dengine.open(path, strategy=strategy) as store:
        calls = of_mapping(store, value)

        def threads(keys: Sequence[bytes]) -> int:
            all_ = [threading.Thread(target=calls[PUT], args=([*keys] * EACH,))
                    for _ in range(AT_ONCE)]
            for thread in all_:
                thread.start()
            for thread in all_:
                thread.join()
            return AT_ONCE * EACH * len(keys)

        def batch(keys: Sequence[bytes]) -> None:
            with store.batch() as batch:
                for key in keys:
                    batch[key] = value

        yield {**calls, BATCH: batch, THREADS: threads, OPEN_GET: calls[GET]}


@contextmanager
def engine_calls(path: Path, strategy: Strategy, value: bytes) -> Iterator[Calls]:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        engine = dengine.Engine.open(path, overrides={"raft.persistence.strategy": strategy})
        runner.run(engine.start())

        async def put(keys: Sequence[bytes]) -> None:
            for _ in range(EACH):
                for key in keys:
                    await engine.put(key, value)

        async def all_(keys: Sequence[bytes]) -> None:
            await asyncio.gather(*(put(keys) for _ in range(AT_ONCE)))

        def tasks(keys: Sequence[bytes]) -> int:
            runner.run(all_(keys))
            return AT_ONCE * EACH * len(keys)

        try:
            yield {TASKS: tasks}
        finally:
            runner.run(engine.close())


@contextmanager
def lmdb_calls(
    path: Path, strategy: Strategy, value: bytes, writemap: bool = True
) -> Iterator[Calls]:
    sync = strategy == "DiskFirst"
    with lmdb.open(str(path), map_size=MAP_BYTES, sync=sync, metasync=sync, writemap=writemap,
                   map_async=not sync, meminit=False) as environment:

        def put(keys: Sequence[bytes]) -> None:
            for key in keys:
                transaction = environment.begin(write=True)     # `with` is slower
                transaction.put(key, value)
                transaction.commit()

        def batch(keys: Sequence[bytes]) -> None:
            with environment.begin(write=True) as transaction:
                transaction.cursor().putmulti(zip(keys, repeat(value)))

        def get(keys: Sequence[bytes]) -> None:
            for key in keys:
                environment.begin().get(key)    # the transaction ends with its last reference

        def get_open(keys: Sequence[bytes]) -> None:
            with environment.begin() as transaction:
                for key in keys:
                    transaction.get(key)

        yield {PUT: put, BATCH: batch, THREADS: put, TASKS: put, GET: get, OPEN_GET: get_open}


@contextmanager
def sqlite_calls(
    path: Path, strategy: Strategy, value: bytes, journal: str = "WAL"
) -> Iterator[Calls]:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        cursor = connection.cursor()
        cursor.execute("PRAGMA locking_mode = EXCLUSIVE")
        cursor.execute(f"PRAGMA cache_size = -{MAP_BYTES >> 10}")
        cursor.execute(f"PRAGMA journal_mode = {journal}")
        cursor.execute(f"PRAGMA synchronous = {'FULL' if strategy == 'DiskFirst' else 'OFF'}")
        cursor.execute("CREATE TABLE kv (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")
        insert = "INSERT OR REPLACE INTO kv VALUES (?, ?)"

        def put(keys: Sequence[bytes]) -> None:
            for key in keys:
                cursor.execute(insert, (key, value))

        def batch(keys: Sequence[bytes]) -> None:
            cursor.execute("BEGIN")
            cursor.executemany(insert, zip(keys, repeat(value)))
            cursor.execute("COMMIT")

        def get(keys: Sequence[bytes]) -> None:
            for key in keys:
                cursor.execute("SELECT value FROM kv WHERE key = ?", (key,)).fetchone()

        yield {PUT: put, BATCH: batch, GET: get}


@contextmanager
def rocksdb_calls(path: Path, strategy: Strategy, value: bytes) -> Iterator[Calls]:
    with closing(Rdict(str(path), RocksOptions(raw_mode=True))) as rocksdb:
        writes = WriteOptions()
        writes.sync = strategy == "DiskFirst"
        rocksdb.set_write_options(writes)

        def batch(keys: Sequence[bytes]) -> None:
            written = WriteBatch(raw_mode=True)
            for key in keys:
                written[key] = value
            rocksdb.write(written, writes)

        yield {**of_mapping(rocksdb, value), BATCH: batch}


OURS = "dengine"
ROLLBACK = "sqlite, rollback"
NO_MAP = "lmdb, without writemap"
CONTENDERS = [OURS, "lmdb", NO_MAP, "sqlite", ROLLBACK, "rocksdb"]


@dataclass
class Row:
    """One operation: of each contender the nanoseconds a call of each round."""

    strategy: Strategy
    op: str
    place: str                          # "disk" or "tmpfs"
    ns: dict[str, list[float]]
    mb_s: float                         # what the device got, in our last puts

    def ratios(self, peer: str) -> list[float]:
        return [b / a for a, b in zip(self.ns[OURS], self.ns[peer], strict=True)]

    def keep_faster_lmdb(self) -> None:
        """The median decides, since the best of each round would favour lmdb by chance."""
        if NO_MAP in self.ns:
            self.ns["lmdb"] = min(self.ns["lmdb"], self.ns.pop(NO_MAP), key=median)

    def shown(self, peer: str) -> str:
        return spread(self.ratios(peer)) if peer in self.ns else ""


def ns_per_call(call: Call, keys: Sequence[bytes], seconds: float) -> float:
    """Over whole slices of the keys, for at least `seconds`. A call that makes more or less than
    one for each key says how many."""
    calls = made = 0
    size = max(1, len(keys) // 10)
    began = time.perf_counter_ns()
    while (spent := time.perf_counter_ns() - began) < seconds * 1e9:
        at = calls % len(keys)
        slice_ = keys[at : at + size]
        made += call(slice_) or len(slice_)
        calls += len(slice_)
    return spent / made


def compare(options: Namespace, place: str, directory: Path, strategy: Strategy) -> list[Row]:
    keys = [f"k{i:07d}".encode() for i in range(options.keys)]
    value = bytes(options.value_bytes)
    names = [n for n in CONTENDERS if n.split(",")[0] in options.peers.split(",") or n == OURS]
    names = [n for n in names if n != NO_MAP or strategy == "DiskFirst"]
    rows: dict[str, Row] = {}
    with (
        dengine_calls(directory / OURS, strategy, value) as ours,
        lmdb_calls(directory / "lmdb", strategy, value) as theirs,
        lmdb_calls(directory / "no map", strategy, value, writemap=False) as no_map,
        engine_calls(directory / "engine", strategy, value) as engine,
        sqlite_calls(directory / "sqlite", strategy, value) as others,
        sqlite_calls(directory / "rollback", strategy, value, "DELETE") as rollback,
        rocksdb_calls(directory / "rocksdb", strategy, value) as rocksdb,
    ):
        ours |= engine
        calls = {OURS: ours, "lmdb": theirs, "sqlite": others, ROLLBACK: rollback,
                 "rocksdb": rocksdb, NO_MAP: no_map}
        if strategy == "DiskFirst":
            keys = keys[:1000]
        for name in names:                      # each key exists before anything is measured
            for at in range(0, len(keys), 100):
                calls[name][BATCH](keys[at:at + 100])
        random.Random(1).shuffle(keys)
        for turn in range(options.rounds):
            for op in ours:
                row = rows.setdefault(op, Row(strategy, op, place, {}, math.nan))
                for name in (n for n in names if op in calls[n]):
                    with console.status(f"{strategy}, {place}, {op}, {name}, round {turn + 1}"):
                        device = Device(directory)
                        row.ns.setdefault(name, []).append(
                            ns_per_call(calls[name][op], keys, options.seconds))
                        if name == OURS and op in (PUT, BATCH, THREADS, TASKS):
                            row.mb_s = device.mb_s
    for row in rows.values():
        row.keep_faster_lmdb()
    return list(rows.values())


def opening(directory: Path) -> float:
    """Seconds to open a new Store; the median of some."""
    took = []
    for i in range(20):
        began = time.perf_counter()
        store = dengine.open(directory / f"new{i}")
        took.append(time.perf_counter() - began)
        store.close()
    return median(took)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=5, help="of which the median is taken")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--peers", default="lmdb,sqlite,rocksdb")
    parser.add_argument("--places", type=comma(str), default=["disk", "tmpfs"])
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst", "both"], default="both")
    options = parser.parse_args()
    both: list[Strategy] = ["MemFirst", "DiskFirst"]
    shown = table(
        f"Store, lmdb {lmdb.__version__} and sqlite {sqlite3.sqlite_version}, values of "
        f"{options.value_bytes} B, {options.keys} keys of 8 B",
        "-strategy", "-operation", "-on", "ns", "MB/s", "times lmdb", "times sqlite",
        "with rollback", "times rocksdb",
    )
    rows: list[Row] = []
    with scratch(options) as directory, TemporaryDirectory(dir=TMPFS) as memory:
        for strategy in both if options.strategy == "both" else [options.strategy]:
            for place, at in (("disk", directory / strategy), ("tmpfs", Path(memory) / strategy)):
                if place in options.places:
                    at.mkdir()
                    rows += compare(options, place, at, strategy)
        opened = opening(directory)
    for row in sorted(rows, key=lambda r: (r.strategy, r.op)):
        shown.add_row(
            row.strategy, row.op, row.place, f"{median(row.ns[OURS]):,.0f}",
            "" if math.isnan(row.mb_s) else f"{row.mb_s:.1f}", row.shown("lmdb"),
            row.shown("sqlite"), row.shown(ROLLBACK), row.shown("rocksdb"))
    console.print(shown, f"a new Store opens in {1000 * opened:.1f} ms", machine(), sep="\n")
    figures = [asdict(row) for row in rows]
    report(options, [*figures, {"opening_s": opened}], {
        goal: row.ratios("lmdb") for row in rows if row.place == "disk" and "lmdb" in row.ns
        and (goal := GOALS.get((row.strategy, row.op)))},
        f"lmdb {lmdb.__version__}, sqlite {sqlite3.sqlite_version}, "
        f"rocksdict {metadata.version('rocksdict')}")


if __name__ == "__main__":
    main()
