"""Forked workers that read a store of 1 GB at random: `readonly=True` beside lmdb.

Values have 1,000 bytes. Each worker keeps one read transaction of lmdb. Memory is the sum of the
proportional set sizes of the parent and its workers.
"""

import os
import random
import re
import time
from collections.abc import Callable
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import dengine
from benchmarks.harness import program

VALUE_BYTES, BATCH, WORKERS = 1000, 10_000, 8
Get = Callable[[bytes], object]
FORK = get_context("fork")


def proportional_bytes() -> int:
    found = re.search(r"Pss: +(\d+)", Path("/proc/self/smaps_rollup").read_text())
    return 1024 * int(found[1]) if found else 0


def work(begin: Callable[[], Get], keys: int, seconds: float, barrier: Any, results: Any) -> None:
    get, draw, reads = begin(), random.Random(os.getpid()).random, 0
    barrier.wait()
    began = time.perf_counter()
    while (took := time.perf_counter() - began) < seconds:
        for _ in range(1000):
            get(b"%010d" % (draw() * keys))
        reads += 1000
    barrier.wait()
    results.put((reads / took, proportional_bytes()))
    barrier.wait()


def measure(workers: int, *arguments: Any) -> tuple[float, float]:
    """Return the total reads per second and the total memory."""
    barrier, results = FORK.Barrier(workers + 1, timeout=120), FORK.SimpleQueue()
    processes = [
        FORK.Process(target=work, args=(*arguments, barrier, results)) for _ in range(workers)
    ]
    for each in processes:
        each.start()
    barrier.wait()
    barrier.wait()
    rates, sizes = zip(*(results.get() for _ in processes), strict=True)
    size = sum(sizes) + proportional_bytes()
    barrier.wait()
    for each in processes:
        each.join()
    return sum(rates), size


def main() -> None:
    options = program.argument_parser(__doc__, rounds=5, seconds=1.0, keys=1_000_000).parse_args()
    versions = program.present({"lmdb": program.installed("lmdb")})
    names = range(options.keys)
    with program.scratch(options) as directory:
        with dengine.open(directory / "dengine", strategy="MemFirst") as store:
            for at in names[::BATCH]:
                store.update(
                    (b"%010d" % i, os.urandom(VALUE_BYTES)) for i in names[at : at + BATCH]
                )
        began, store = time.perf_counter(), dengine.open(directory / "dengine", readonly=True)
        print(f"loaded in {time.perf_counter() - began:.2f} s")
        systems: dict[str, Callable[[], Get]] = {"dengine": lambda: store.get}
        sizes = options.keys, options.seconds
        memory = [measure(count, systems["dengine"], *sizes)[1] for count in (WORKERS, 1)]
        if versions:
            import lmdb

            path = str(directory / "lmdb")
            with lmdb.open(path, map_size=1 << 36, sync=False) as env, env.begin(write=True) as txn:
                txn.cursor().putmulti(store.items(), append=True)
            systems["lmdb"] = lambda: lmdb.open(path, readonly=True, lock=False).begin().get
        runs = {name: partial(measure, WORKERS, begin, *sizes) for name, begin in systems.items()}
        found = program.in_turns("reads", options.rounds, runs)
    results = {"readonly get": {name: [rate for rate, _ in each] for name, each in found.items()}}
    program.print_ratios(f"{WORKERS} workers", results, lambda _: "/s")
    print(f"memory: {memory[0] / 1e6:,.0f} MB; with one worker {memory[1] / 1e6:,.0f} MB")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
