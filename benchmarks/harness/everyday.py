"""The everyday calls of each system, made by one caller in a process of its own.

That process runs this file alone, so that it can import the dengine of another checkout. `where` is
a URL, or a path that ends in "-fsync" if each commit is to be synced.
"""

import os
import random
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any

BATCH, VALUE = 500, os.urandom(256)
LOAD, SCAN = "load in batches of 500", "scan of all keys"
HOT, HOT_KEYS = "get of hot keys", 1000
MAX_SHUFFLED = 1_000_000  # more keys are loaded in order, or SQLite would take many minutes
Calls = dict[str, Callable[..., object]]


def chooser(keys: list[bytes]) -> tuple[Callable[[], bytes], Callable[[], list[bytes]]]:
    """Return functions for one key and for 20. They cost far less than the fastest call."""
    drawn = [bytes(bytearray(key)) for key in random.choices(keys, k=min(2 * len(keys), 10**6))]
    groups = [drawn[i : i + 20] for i in range(0, len(drawn) - 19, 20)]
    return cycle(drawn).__next__, cycle(groups).__next__


def dengine_calls(kind: str, where: str, keys: list[bytes]) -> Calls:
    import dengine

    strategy: Any = "DiskFirst" if where.endswith("-fsync") else "MemFirst"
    db: Any = (
        dengine.Client(where)
        if kind == "client"
        else dengine.open(where, strategy=strategy, shared=kind == "connect")
    )
    (any_key, some), (hot_key, _) = chooser(keys), chooser(keys[:HOT_KEYS])

    def load(part: list[bytes]) -> None:
        with db.batch() as batch:
            for key in part:
                batch[key] = VALUE

    def swap(a: bytes, b: bytes, txn: Any) -> None:
        txn[a], txn[b] = txn[b], txn[a]

    def lock() -> None:
        with db.lock("job"):
            pass

    return {
        LOAD: load,
        "get": lambda: db.get(any_key()),
        **({} if kind == "client" else {HOT: lambda: db.get(hot_key())}),
        "get_many of 20": lambda: db.get_many(some()),
        "range of 10": lambda: list(db.items(any_key()[:-1])),
        SCAN: lambda: sum(1 for _ in db.items("user/")),
        "put": lambda: db.put(any_key(), VALUE),
        "add": lambda: db.add("n"),
        "transact on 2 keys": lambda: db.transact(partial(swap, any_key(), any_key())),
        "free lock": lock,
    }


def redis_calls(url: str, keys: list[bytes]) -> Calls:
    import redis

    db: Any = redis.Redis.from_url(url)
    any_key, some = chooser(keys)

    def swap() -> None:
        def body(pipe: Any) -> None:
            first, second = pipe.get(a), pipe.get(b)
            pipe.multi()
            pipe.set(a, second).set(b, first)

        db.transaction(body, a := any_key(), b := any_key())

    def lock() -> None:
        with db.lock("job", timeout=10):
            pass

    return {
        LOAD: lambda part: db.mset(dict.fromkeys(part, VALUE)),
        "get": lambda: db.get(any_key()),
        "get_many of 20": lambda: db.mget(some()),
        "put": lambda: db.set(any_key(), VALUE),
        "add": lambda: db.incr("n"),
        "transact on 2 keys": swap,
        "free lock": lock,
    }


def etcd_calls(address: str, keys: list[bytes]) -> Calls:
    import pyetcd

    host, port = address.split(":")
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    db = pyetcd.client(host, int(port), grpc_options=options)
    ops, (any_key, some), session = db.transactions, chooser(keys), db.lease(3600)

    def read(*names: bytes) -> list[Any]:
        return [rows[0] for rows in db.transaction([], [*map(ops.get, names)], [])[1]]

    def add() -> None:
        value, meta = db.get("n")
        unchanged = ops.mod("n") == (meta.mod_revision if meta else 0)
        assert db.transaction([unchanged], [ops.put("n", str(int(value or 0) + 1))], [])[0]

    def swap() -> None:
        a, b, *_ = set(some())  # etcd refuses two puts of one key
        (first, of_a), (second, of_b) = read(a, b)
        unchanged = [ops.mod(a) == of_a.mod_revision, ops.mod(b) == of_b.mod_revision]
        assert db.transaction(unchanged, [ops.put(a, second), ops.put(b, first)], [])[0]

    def lock() -> None:  # with a session's lease, as in Go; the library's own takes three commits
        assert db.put_if_not_exists("job", "", session)
        db.delete("job")

    return {
        LOAD: lambda part: db.transaction([], [ops.put(key, VALUE) for key in part], []),
        "get": lambda: db.get(any_key()),
        "get_many of 20": lambda: read(*some()),
        "range of 10": lambda: [
            (r.key, r.value) for r in db.get_prefix_response(any_key()[:-1]).kvs
        ],
        SCAN: lambda: sum(1 for _ in db.get_prefix_response("user/").kvs),
        "put": lambda: db.put(any_key(), VALUE),
        "add": add,
        "transact on 2 keys": swap,
        "free lock": lock,
    }


def sqlite_calls(mmap_bytes: int, where: str, keys: list[bytes]) -> Calls:
    db = sqlite3.connect(where, isolation_level=None)
    run, (any_key, some), serial = db.execute, chooser(keys), count()
    db.executescript(
        f"pragma journal_mode = wal; pragma mmap_size = {mmap_bytes};"
        f"pragma synchronous = {'full' if where.endswith('-fsync') else 'off'};"
        "create table t(k primary key, v) without rowid; create table c(n); insert into c values(0)"
    )
    many = f"select k, v from t where k in ({'?, ' * 19}?)"

    def get(key: bytes) -> object:
        return run("select v from t where k = ?", (key,)).fetchone()[0]

    def put(key: bytes) -> None:  # SQLite would skip an equal value
        run("replace into t values(?, ?)", (key, next(serial).to_bytes(8) + VALUE[8:]))

    def load(part: list[bytes]) -> None:
        run("begin")
        db.executemany("replace into t values(?, ?)", [(key, VALUE) for key in part])
        run("commit")

    def swap() -> None:
        run("begin immediate")
        get(a := any_key()), get(b := any_key())
        put(a)
        put(b)
        run("commit")

    return {
        LOAD: load,
        "get": lambda: get(any_key()),
        "get_many of 20": lambda: run(many, some()).fetchall(),
        "range of 10": lambda: run(
            "select * from t where k >= ? order by k limit 10", (any_key()[:-1],)
        ).fetchall(),
        SCAN: lambda: sum(1 for _ in run("select * from t")),
        "put": lambda: put(any_key()),
        "add": lambda: run("update c set n = n + 1 returning n").fetchall(),
        "transact on 2 keys": swap,
    }


def lmdb_calls(where: str, keys: list[bytes]) -> Calls:
    import lmdb

    sync, (any_key, some) = where.endswith("-fsync"), chooser(keys)
    env = lmdb.open(where, map_size=1 << 34, sync=sync, writemap=not sync, map_async=not sync)
    begin, hot_key = env.begin, chooser(keys[:HOT_KEYS])[0]  # dropping a transaction ends it

    def load(part: list[bytes]) -> None:
        with begin(write=True) as txn:
            txn.cursor().putmulti([(key, VALUE) for key in part])

    def ten() -> list[Any]:
        (cursor := begin().cursor()).set_range(any_key()[:-1])
        return list(islice(cursor, 10))

    def put() -> None:
        txn = begin(write=True)  # `with` is slower
        txn.put(any_key(), VALUE)
        txn.commit()

    def add() -> None:
        txn = begin(write=True)
        txn.put(b"n", b"%d" % (int(txn.get(b"n", 0)) + 1))
        txn.commit()

    def swap() -> None:
        txn = begin(write=True)
        first, second = txn.get(a := any_key()), txn.get(b := any_key())
        txn.put(a, second)
        txn.put(b, first)
        txn.commit()

    return {
        LOAD: load,
        "get": lambda: begin().get(any_key()),
        HOT: lambda: begin().get(hot_key()),
        "get_many of 20": lambda: list(map(begin().get, some())),
        "range of 10": ten,
        SCAN: lambda: sum(1 for _ in begin().cursor()),
        "put": put,
        "add": add,
        "transact on 2 keys": swap,
    }


def diskcache_calls(where: str, keys: list[bytes]) -> Calls:
    import diskcache

    sync = 2 if where.endswith("-fsync") else 0
    db = diskcache.Cache(where, eviction_policy="none", sqlite_synchronous=sync)

    def lock() -> None:
        with diskcache.Lock(db, "job", expire=10):
            pass

    return {"free lock": lock}  # its other calls are those of SQLite, with more work


SYSTEMS: dict[str, Callable[[str, list[bytes]], Calls]] = {
    **{kind: partial(dengine_calls, kind) for kind in ("client", "connect", "open")},
    "Redis": redis_calls,
    "etcd": etcd_calls,
    "SQLite": partial(sqlite_calls, 0),
    "SQLite with mmap": partial(sqlite_calls, 1 << 34),
    "lmdb": lmdb_calls,
    "diskcache": diskcache_calls,
}


def work(system: str, where: str, size: int, rounds: int, seconds: float) -> None:
    """Print the names of the calls, then the seconds per call for each name that is read."""
    keys = [b"user/%011d" % i for i in range(size)]
    if size <= MAX_SHUFFLED:
        random.Random(1).shuffle(keys)
    calls = SYSTEMS[system](where, keys)
    shares = (keys[i * size // rounds : (i + 1) * size // rounds] for i in range(rounds))
    calls.get(LOAD, len)(keys[:1])  # connects, and imports what it needs
    print(*calls, sep=",", flush=True)
    for name in map(str.strip, sys.stdin):
        share = next(shares) if name == LOAD else []
        began, done = time.perf_counter(), len(share)
        for at in range(0, len(share), BATCH):
            calls[name](share[at : at + BATCH])
        while not done or (not share and time.perf_counter() - began < seconds):
            call, times = calls[name], 1 if name == SCAN else done // 4 + 1
            for _ in range(times):
                call()
            done += size if name == SCAN else times
        print((time.perf_counter() - began) / done, flush=True)


@contextmanager
def worker(tree: Path, *arguments: object) -> Iterator[dict[str, Callable[[], float]]]:
    """Run `work` in a process that imports dengine from `tree`. Any failed call ends it."""
    with subprocess.Popen(
        [sys.executable, "-P", __file__, *map(str, arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(tree)},
        text=True,
    ) as process:
        assert process.stdout is not None
        lines = process.stdout

        def measure(name: str) -> float:
            print(name, file=process.stdin, flush=True)
            return float(lines.readline())

        yield {name: partial(measure, name) for name in lines.readline().strip().split(",")}


if __name__ == "__main__":
    work(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), float(sys.argv[5]))
