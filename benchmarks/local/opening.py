"""The time from the start of a process to its first read of a large store.

dengine and Redis load a snapshot into memory. lmdb reads only the pages that it needs. Keys are
written in random order, half of each 256-byte value is compressible, and the files are cached.

After `kill -9`, dengine also replays a log of single puts.

Each round counts the faster of two starts: a virtual machine may give free memory to its host, and
the program that next touches it then takes seconds longer.
"""

import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import dengine
from benchmarks.harness import program
from benchmarks.harness.load import HOST
from benchmarks.rivals import redis
from benchmarks.rivals.stores import MAP_BYTES
from tests.support.cluster import eventually

BATCH = 1000
STARTS = 2
LIMIT_S = 600.0
SNAPSHOT_ONLY = ("--appendonly", "no")
READ_DENGINE = """
import sys, dengine
with dengine.open(sys.argv[1]) as db:
    print(len(db[b"user/%011d" % 0]), flush=True)
"""
READ_LMDB = """
import sys, lmdb
with lmdb.open(sys.argv[1]) as db:
    print(len(db.begin().get(b"user/%011d" % 0)), flush=True)
"""
WRITE_AND_KILL = """
import os, random, sys, dengine
db, keys = dengine.open(sys.argv[1], strategy="MemFirst"), int(sys.argv[2])
for n in random.sample(range(keys), keys):
    db[b"user/%011d" % n] = random.randbytes(128) * 2
os.kill(os.getpid(), 9)
"""
Start = Callable[[], float]


def batches(keys: int) -> Iterator[dict[bytes, bytes]]:
    draw = random.Random(1)
    order = draw.sample(range(keys), keys)
    for at in range(0, keys, BATCH):
        yield {b"user/%011d" % n: draw.randbytes(128) * 2 for n in order[at : at + BATCH]}


def time_script(script: str, directory: Path) -> float:
    """Return the seconds until the script prints a line."""
    began = time.perf_counter()
    with subprocess.Popen(
        [sys.executable, "-c", script, directory],
        cwd=program.ROOT,
        env=os.environ | {"PYTHONDONTWRITEBYTECODE": ""},
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout
        process.stdout.readline()
        seconds = time.perf_counter() - began
        process.stdout.read()
    if process.returncode:
        raise RuntimeError(f"the script exited with status {process.returncode}")
    return seconds


def prepare_dengine(directory: Path, keys: int) -> Start:
    with dengine.open(directory) as db:
        for batch in batches(keys):
            db.update(batch)
        db.snapshot()
    return partial(time_script, READ_DENGINE, directory)


def after_kill(directory: Path, keys: int) -> float:
    """Time only the first start, since that repairs the log and may take a snapshot."""
    command = [sys.executable, "-c", WRITE_AND_KILL, str(directory), str(keys)]
    if subprocess.run(command, cwd=program.ROOT, check=False).returncode != -signal.SIGKILL:
        raise RuntimeError("the writer ended before it killed itself")
    return time_script(READ_DENGINE, directory)


def prepare_lmdb(directory: Path, keys: int) -> Start:
    import lmdb

    with lmdb.open(str(directory), map_size=MAP_BYTES, sync=False, writemap=True) as db:
        for batch in batches(keys):
            with db.begin(write=True) as transaction:
                transaction.cursor().putmulti(batch.items())
    return partial(time_script, READ_LMDB, directory)


def prepare_redis(directory: Path, keys: int) -> Start:
    from redis import Redis

    def start() -> float:
        began = time.perf_counter()
        with redis.running(directory, *SNAPSHOT_ONLY) as (port, _):
            eventually("Redis loads", lambda: redis.call(port, "DBSIZE") == f":{keys}", LIMIT_S)
            return time.perf_counter() - began

    with (
        redis.running(directory, *SNAPSHOT_ONLY) as (port, _),
        Redis(HOST, port, socket_timeout=LIMIT_S) as db,
    ):
        for batch in batches(keys):
            db.mset(batch)
        db.save()
    return start


def fastest(start: Start) -> float:
    return min(start() for _ in range(STARTS))


def main() -> None:
    options = program.argument_parser(__doc__, rounds=7, keys=1_000_000).parse_args()
    versions = program.present(
        {"lmdb": program.installed("lmdb"), "Redis": program.installed("redis") and redis.version()}
    )
    prepare = {"dengine": prepare_dengine, "lmdb": prepare_lmdb, "Redis": prepare_redis}
    with program.scratch(options) as directory:
        starts = {
            name: partial(fastest, prepare[name](directory / name, options.keys))
            for name in ["dengine", *versions]
        }
        os.sync()
        results = {"opening": program.in_turns("opening", options.rounds, starts)}
        results["after kill -9"] = {"dengine": [after_kill(directory / "killed", options.keys)]}
    program.print_ratios(f"Until the first read of {options.keys:,} keys", results, lambda _: "s")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
