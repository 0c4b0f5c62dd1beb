"""The everyday calls of each system, made by one caller in a process of its own.

That process runs this file alone, so that it can import the dengine of another checkout.
"""

import json
import os
import random
import select
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count, cycle, islice, pairwise
from pathlib import Path
from typing import Any, NamedTuple

BATCH = 500
VALUE = os.urandom(256)
LOAD = "load in batches of 500"
SCAN = "scan of all keys"
HOT = "get of hot keys"
LEASE_GET = "get, lease read"
HOT_KEYS = 1000
PACED = "paced puts"  # a command to a worker, which lasts until the next line of input
PACED_RATE = 1000  # per second
MAP_BYTES = 16 << 30
MAX_SHUFFLED = 1_000_000  # more keys are loaded in order, or SQLite would take many minutes
Calls = dict[str, Callable[..., object]]


class Setup(NamedTuple):
    """What a worker opens, and for how long it measures."""

    system: str  # a key of SYSTEMS
    where: str  # a path or an address
    keys: int
    seconds: float  # of a round
    load_rounds: int = 1  # each loads an equal share of the keys
    fsync: bool = False  # whether a local store syncs each commit
    shared: bool = True  # whether a local store admits other processes


def chooser(keys: list[bytes]) -> tuple[Callable[[], bytes], Callable[[], list[bytes]]]:
    """Return functions for one key and for 20. They cost far less than the fastest call."""
    drawn = [bytes(bytearray(key)) for key in random.choices(keys, k=min(2 * len(keys), 10**6))]
    groups = [drawn[i : i + 20] for i in range(0, len(drawn) - 19, 20)]
    return cycle(drawn).__next__, cycle(groups).__next__


def dengine_calls(setup: Setup, keys: list[bytes]) -> Calls:
    import dengine

    is_client = setup.where.startswith("http://")
    strategy: Any = "DiskFirst" if setup.fsync else "MemFirst"
    db: Any = (
        dengine.connect(setup.where)
        if is_client
        else dengine.open(setup.where, strategy=strategy, shared=setup.shared)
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
        HOT: lambda: db.get(hot_key()),
        LEASE_GET: lambda: db.get(any_key(), consistency="lease"),
        "get_many of 20": lambda: db.get_many(some()),
        "range of 10": lambda: list(db.items(any_key()[:-1])),
        SCAN: lambda: sum(1 for _ in db.items("user/")),
        "put": lambda: db.put(any_key(), VALUE),
        "add": lambda: db.add("n"),
        "transact on 2 keys": lambda: db.transact(partial(swap, any_key(), any_key())),
        "free lock": lock,
    }


def redis_calls(setup: Setup, keys: list[bytes]) -> Calls:
    import redis

    db: Any = redis.Redis.from_url(f"redis://{setup.where}")
    return calls_of_redis_client(db, keys)


def glide_calls(setup: Setup, keys: list[bytes]) -> Calls:
    from glide_sync import GlideClient, GlideClientConfiguration, NodeAddress

    host, port = setup.where.split(":")
    config = GlideClientConfiguration([NodeAddress(host, int(port))], request_timeout=20_000)
    db: Any = GlideClient.create(config)
    return calls_of_redis_client(db, keys)


def calls_of_redis_client(db: Any, keys: list[bytes]) -> Calls:
    any_key, _ = chooser(keys)
    return {
        LOAD: lambda part: db.mset(dict.fromkeys(part, VALUE)),
        "get": lambda: db.get(any_key()),
        "put": lambda: db.set(any_key(), VALUE),
    }


def etcd_calls(setup: Setup, keys: list[bytes]) -> Calls:
    import pyetcd

    host, port = setup.where.split(":")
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
        LEASE_GET: lambda: db.get(any_key(), serializable=True),  # asks no quorum either
        "get_many of 20": lambda: read(*some()),
        "range of 10": lambda: [
            (r.key, r.value) for r in db.get_prefix_response(any_key()[:-1]).kvs
        ],
        "put": lambda: db.put(any_key(), VALUE),
        "add": add,
        "transact on 2 keys": swap,
        "free lock": lock,
    }


def sqlite_calls(binding: str, setup: Setup, keys: list[bytes]) -> Calls:
    if binding == "apsw":
        import apsw

        db = apsw.Connection(setup.where)
    else:
        db = sqlite3.connect(setup.where, isolation_level=None)
    run = db.cursor().execute
    any_key, some = chooser(keys)
    hot_key, _ = chooser(keys[:HOT_KEYS])
    serial = count()
    for statement in (
        "pragma busy_timeout = 60000",
        f"pragma locking_mode = {'normal' if setup.shared else 'exclusive'}",
        "pragma journal_mode = wal",
        f"pragma mmap_size = {MAP_BYTES}",
        f"pragma cache_size = -{MAP_BYTES >> 10}",
        f"pragma synchronous = {'full' if setup.fsync else 'off'}",
        "create table if not exists t(k primary key, v) without rowid",
        "create table if not exists c as select 0 as n",
    ):
        run(statement).fetchall()
    many = f"select k, v from t where k in ({'?, ' * 19}?)"

    def get(key: bytes) -> object:
        return run("select v from t where k = ?", (key,)).fetchall()[0][0]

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
        HOT: lambda: get(hot_key()),
        "get_many of 20": lambda: run(many, some()).fetchall(),
        "range of 10": lambda: run(
            "select * from t where k >= ? order by k limit 10", (any_key()[:-1],)
        ).fetchall(),
        SCAN: lambda: sum(1 for _ in run("select * from t")),
        "put": lambda: put(any_key()),
        "add": lambda: run("update c set n = n + 1 returning n").fetchall(),
        "transact on 2 keys": swap,
    }


def lmdb_calls(setup: Setup, keys: list[bytes], writemap: bool = True) -> Calls:
    import lmdb

    any_key, some = chooser(keys)
    env = lmdb.open(
        setup.where,
        map_size=MAP_BYTES,
        sync=setup.fsync,
        writemap=writemap,
        map_async=not setup.fsync,
        meminit=False,
        lock=setup.shared,
    )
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


def diskcache_calls(setup: Setup, keys: list[bytes]) -> Calls:
    import diskcache

    sync = 2 if setup.fsync else 0
    db = diskcache.Cache(setup.where, eviction_policy="none", sqlite_synchronous=sync)

    def lock() -> None:
        with diskcache.Lock(db, "job", expire=10):
            pass

    return {"free lock": lock}  # its other calls are those of SQLite, with more work


SYSTEMS: dict[str, Callable[[Setup, list[bytes]], Calls]] = {  # named as in rivals/names.py
    "dengine": dengine_calls,
    "Redis (redis-py)": redis_calls,
    "Redis (glide)": glide_calls,
    "etcd": etcd_calls,
    "SQLite (sqlite3)": partial(sqlite_calls, "sqlite3"),
    "SQLite (apsw)": partial(sqlite_calls, "apsw"),
    "lmdb": lmdb_calls,
    "lmdb (no writemap)": partial(lmdb_calls, writemap=False),
    "diskcache": diskcache_calls,
}


def time_load(load: Callable[[list[bytes]], object], keys: list[bytes]) -> float:
    """Return the seconds per key."""
    began = time.perf_counter()
    for at in range(0, len(keys), BATCH):
        load(keys[at : at + BATCH])
    return (time.perf_counter() - began) / len(keys)


def time_call(call: Callable[[], object], seconds: float) -> float:
    """Return the seconds per call. The clock is read less often as the calls add up."""
    began = time.perf_counter()
    done = 0
    while not done or time.perf_counter() - began < seconds:
        times = done // 4 + 1
        for _ in range(times):
            call()
        done += times
    return (time.perf_counter() - began) / done


def time_scan(scan: Callable[[], object], setup: Setup) -> float:
    """Return the seconds per key."""

    def checked() -> None:
        if (found := scan()) != setup.keys:
            raise RuntimeError(f"a scan found {found} of {setup.keys} keys")

    return time_call(checked, setup.seconds) / setup.keys


def put_paced(put: Callable[[], object]) -> float:
    """Put on a schedule until the next line of input, and return the rate that was reached."""
    print(flush=True)
    began = time.perf_counter()
    done = 0
    stopped = False
    while not stopped:
        put()
        done += 1
        wait = max(0, began + done / PACED_RATE - time.perf_counter())
        stopped = any(select.select([sys.stdin], [], [], wait))
    sys.stdin.readline()
    return done / (time.perf_counter() - began)


def work(setup: Setup) -> None:
    """Print the names of the calls, then a measurement for each name that is read."""
    keys = [b"user/%011d" % i for i in range(setup.keys)]
    if setup.keys <= MAX_SHUFFLED:
        random.Random(1).shuffle(keys)
    calls = SYSTEMS[setup.system](setup, keys)
    bounds = pairwise(i * setup.keys // setup.load_rounds for i in range(setup.load_rounds + 1))
    if LOAD in calls:
        calls[LOAD](keys[:1])  # connects, and imports what it needs
    print(json.dumps(list(calls)), flush=True)
    for name in map(str.strip, sys.stdin):
        if name == LOAD:
            start, end = next(bounds)
            result = time_load(calls[LOAD], keys[start:end])
        elif name == SCAN:
            result = time_scan(calls[SCAN], setup)
        elif name == PACED:
            result = put_paced(calls["put"])
        else:
            result = time_call(calls[name], setup.seconds)
        print(result, flush=True)


class Worker:
    """The controlling side of a process that runs `work`. Any failed call ends that process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.calls: list[str] = json.loads(self._read())

    def measure(self, name: str) -> float:
        """Run one round of a call."""
        return float(self._ask(name))

    def start_puts(self) -> None:
        self._ask(PACED)

    def stop_puts(self) -> float:
        """Return the puts per second since `start_puts`."""
        return float(self._ask("stop"))

    def _ask(self, line: str) -> str:
        print(line, file=self.process.stdin, flush=True)
        return self._read()

    def _read(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"a worker exited with status {self.process.wait()}")
        return line


@contextmanager
def worker(tree: Path, setup: Setup) -> Iterator[Worker]:
    """Run `work` in a process that imports dengine from `tree`."""
    with subprocess.Popen(
        [sys.executable, "-P", __file__, json.dumps(setup)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(tree)},
        text=True,
    ) as process:
        yield Worker(process)


def rounds_of(call: str, workers: dict[str, Worker]) -> dict[str, Callable[[], float]]:
    """Return a function that runs one round, for each system that has the call."""
    return {
        name: partial(each.measure, call) for name, each in workers.items() if call in each.calls
    }


if __name__ == "__main__":
    # A library may log to standard output, which must carry only the results.
    sys.stdout = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    work(Setup(*json.loads(sys.argv[1])))
