"""Embedded stores, each tuned for speed at the requested durability.

With `fsync` every put is on disk when it returns. Without it, a put survives kill -9 but not a
power cut. Every call is its own transaction, so a get always sees the latest put.
"""

import random
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from functools import cache, partial
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness.program import installed, present
from benchmarks.rivals.names import APSW, LMDB, LMDB_NO_WRITEMAP, SQLITE

BUSY_MS = 60_000  # how long SQLite waits for another writer
MAP_BYTES = 4 << 30  # the size of lmdb's sparse file, and the limit of SQLite's cache


class Loops(NamedTuple):
    """Functions that call the store once per key. The loop is inside to avoid a second call."""

    put: Callable[[Sequence[bytes]], None]
    get: Callable[[Sequence[bytes]], None]


OpenStore = Callable[[Path, bool, bytes], AbstractContextManager[Loops]]  # path, fsync and value


def mapping_loops(mapping: Any, value: bytes) -> Loops:
    def put(keys: Sequence[bytes]) -> None:
        for key in keys:
            mapping[key] = value

    def get(keys: Sequence[bytes]) -> None:
        for key in keys:
            mapping[key]

    return Loops(put, get)


def method_loops(
    put_one: Callable[[bytes, bytes], object], get_one: Callable[[bytes], object], value: bytes
) -> Loops:
    def put(keys: Sequence[bytes]) -> None:
        for key in keys:
            put_one(key, value)

    def get(keys: Sequence[bytes]) -> None:
        for key in keys:
            if get_one(key) is None:
                raise KeyError(key)

    return Loops(put, get)


@contextmanager
def open_lmdb(path: Path, fsync: bool, value: bytes, writemap: bool = True) -> Iterator[Loops]:
    import lmdb

    with lmdb.open(
        str(path),
        map_size=MAP_BYTES,
        sync=fsync,
        metasync=fsync,
        writemap=writemap,
        map_async=not fsync,
        meminit=False,
    ) as environment:

        def put(keys: Sequence[bytes]) -> None:
            for key in keys:
                transaction = environment.begin(write=True)  # `with` is slower
                transaction.put(key, value)
                transaction.commit()

        def get(keys: Sequence[bytes]) -> None:
            for key in keys:
                environment.begin().get(key)  # dropping the transaction ends it

        yield Loops(put, get)


@contextmanager
def open_sqlite(
    binding: str, path: Path, fsync: bool, value: bytes, *, shared: bool
) -> Iterator[Loops]:
    if binding == "apsw":
        import apsw

        connection = apsw.Connection(str(path))
    else:
        connection = sqlite3.connect(path, isolation_level=None)
    with closing(connection):
        cursor = connection.cursor()
        for statement in (
            f"PRAGMA busy_timeout = {BUSY_MS}",
            f"PRAGMA locking_mode = {'NORMAL' if shared else 'EXCLUSIVE'}",
            f"PRAGMA cache_size = -{MAP_BYTES >> 10}",
            "PRAGMA journal_mode = WAL",
            f"PRAGMA synchronous = {'FULL' if fsync else 'OFF'}",
            "CREATE TABLE IF NOT EXISTS kv (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID",
        ):
            cursor.execute(statement).fetchall()
        serials = count(random.getrandbits(63))  # SQLite may skip the write of an equal value
        tail = value[8:]

        def put(keys: Sequence[bytes]) -> None:
            for key in keys:
                changed = next(serials).to_bytes(8) + tail
                cursor.execute("INSERT OR REPLACE INTO kv VALUES (?, ?)", (key, changed))

        def get(keys: Sequence[bytes]) -> None:
            for key in keys:
                cursor.execute("SELECT value FROM kv WHERE key = ?", (key,)).fetchall()

        yield Loops(put, get)


@contextmanager
def open_diskcache(path: Path, fsync: bool, value: bytes) -> Iterator[Loops]:
    import diskcache

    with diskcache.Cache(
        str(path), eviction_policy="none", cull_limit=0, sqlite_synchronous=2 if fsync else 0
    ) as cache:  # FULL or OFF
        yield mapping_loops(cache, value)


@cache
def versions() -> dict[str, str]:
    """Return the versions of the stores that are installed."""
    packages = present({name: installed(name) for name in ("lmdb", "apsw", "diskcache")})
    return {"SQLite": sqlite3.sqlite_version} | packages


def available(*, fsync: bool, shared: bool) -> dict[str, OpenStore]:
    """Return how to open each installed store. `shared` admits other processes."""
    found: dict[str, OpenStore] = {SQLITE: partial(open_sqlite, "sqlite3", shared=shared)}
    if "apsw" in versions():
        found[APSW] = partial(open_sqlite, "apsw", shared=shared)
    if "lmdb" in versions():
        found[LMDB] = open_lmdb
        if fsync:
            found[LMDB_NO_WRITEMAP] = partial(open_lmdb, writemap=False)
    if "diskcache" in versions():
        found["diskcache"] = open_diskcache
    return found
