"""Embedded stores, each tuned for speed at the requested durability.

With `fsync` every put is on disk when it returns. Without it, a put survives kill -9 but not a
power cut. Every call is its own transaction, so a get always sees the latest put.
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

MAP_BYTES = 4 << 30  # the size of lmdb's sparse file, and the limit of SQLite's cache


class Loops(NamedTuple):
    """Functions that call the store once per key. The loop is inside to avoid a second call."""

    put: Callable[[Sequence[bytes]], None]
    get: Callable[[Sequence[bytes]], None]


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
def open_sqlite(path: Path, fsync: bool, value: bytes) -> Iterator[Loops]:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        cursor = connection.cursor()
        cursor.execute("PRAGMA locking_mode = EXCLUSIVE")  # a Store holds its lock too
        cursor.execute(f"PRAGMA cache_size = -{MAP_BYTES >> 10}")
        cursor.execute("PRAGMA journal_mode = WAL")
        cursor.execute(f"PRAGMA synchronous = {'FULL' if fsync else 'OFF'}")
        cursor.execute("CREATE TABLE kv (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")

        def put(keys: Sequence[bytes]) -> None:
            for key in keys:
                cursor.execute("INSERT OR REPLACE INTO kv VALUES (?, ?)", (key, value))

        def get(keys: Sequence[bytes]) -> None:
            for key in keys:
                cursor.execute("SELECT value FROM kv WHERE key = ?", (key,)).fetchone()

        yield Loops(put, get)


@contextmanager
def open_diskcache(path: Path, fsync: bool, value: bytes) -> Iterator[Loops]:
    import diskcache

    with diskcache.Cache(
        str(path), eviction_policy="none", cull_limit=0, sqlite_synchronous=2 if fsync else 0
    ) as cache:  # FULL or OFF
        yield mapping_loops(cache, value)
