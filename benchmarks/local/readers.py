"""Several processes read one directory at random: `connect` beside lmdb, without fsync.

Each workload has the same amount of data. The processes are new interpreters, so they inherit
nothing. Their memory is what one of them has to itself after reading.
"""

import os
import random
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import dengine
from benchmarks.harness import program
from benchmarks.harness.machine import anonymous_bytes
from benchmarks.report.figures import LIMIT
from benchmarks.rivals.stores import Loops, method_loops, open_lmdb

# The size of values, and the puts in 20 calls.
WORKLOADS = {"256 B": (256, 0), "256 B, 5% puts": (256, 1), "4 kB": (4000, 0)}
WORKLOADS["100 kB"] = 100_000, 0
STEP, DRAWN = 20, 400_000
MEMORY_BYTES = 5 * 10**6  # the goal
WORKER = (
    "import sys; from benchmarks.local.readers import work; "
    "work(sys.argv[1], *map(int, sys.argv[2:]))"
)
Process = subprocess.Popen[str]


def open_stores(directory: Path, value: bytes, stack: ExitStack) -> dict[str, Loops]:
    db = stack.enter_context(dengine.open(directory / "dengine", shared=True, strategy="MemFirst"))
    stores = {"dengine": method_loops(db.put, db.get, value)}
    if program.installed("lmdb"):
        stores["lmdb"] = stack.enter_context(open_lmdb(directory / "lmdb", False, value))
    return stores


def work(directory: str, count: int, size: int, puts: int) -> None:
    """For each line with a system and seconds, print the calls per second and the memory."""
    keys = [b"user/%011d" % random.randrange(count) for _ in range(DRAWN)]
    with ExitStack() as stack:
        stores = open_stores(Path(directory), os.urandom(size), stack)
        before, done = anonymous_bytes(), 0
        print(flush=True)
        for name, seconds in map(str.split, sys.stdin):
            (put, get), began, first = stores[name], time.perf_counter(), done
            while (took := time.perf_counter() - began) < float(seconds):
                at, done = done % DRAWN, done + STEP
                if puts:
                    put(keys[at : at + puts])
                get(keys[at + puts : at + STEP])
            print((done - first) / took, max(anonymous_bytes() - before, 1), flush=True)


def rate(workers: list[Process], name: str, seconds: float, note: Callable[[float], None]) -> float:
    for each in workers:
        print(name, seconds, file=each.stdin, flush=True)
    lines = [[*map(float, each.stdout.readline().split())] for each in workers if each.stdout]
    note(max(memory for _, memory in lines))
    return sum(calls for calls, _ in lines)


def compare(options: Namespace, label: str, memory: list[float]) -> dict[str, list[float]]:
    size, puts = WORKLOADS[label]
    count = options.store_mb * 10**6 // size
    with program.scratch(options) as directory, ExitStack() as stack:
        stores = open_stores(directory, os.urandom(size), stack)
        for store in stores.values():
            store.put([b"user/%011d" % i for i in range(count)])
        os.sync()
        command = [sys.executable, "-c", WORKER, *map(str, (directory, count, size, puts))]
        start = partial(subprocess.Popen, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        workers = [
            stack.enter_context(start(command, cwd=program.ROOT)) for _ in range(options.processes)
        ]
        assert all(each.stdout and each.stdout.readline() for each in workers)
        systems = {
            name: partial(rate, workers, name, options.seconds, memory.append) for name in stores
        }
        return program.warm_in_turns(label, options.rounds, systems)


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=9, seconds=0.4, processes=4, store_mb=128)
    options = parser.parse_args()
    versions = program.present({"lmdb": program.installed("lmdb")})
    memory: list[float] = []
    results = {f"readers: {label}": compare(options, label, memory) for label in WORKLOADS}
    results["readers: memory"] = {"dengine": [max(memory)], LIMIT: [MEMORY_BYTES]}
    program.print_ratios(
        "All processes together", results, lambda name: "B" if "memory" in name else "/s"
    )
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
