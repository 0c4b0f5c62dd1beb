"""Calls per second of the embedded Store against lmdb, SQLite and diskcache.

DiskFirst is compared with peers that fsync every put, and MemFirst with peers that never do. Keys
are visited in random order. The peers allow only one writer, so 100 threads of a Store are compared
with one thread of each. To take the disk out of the comparison, pass --dir /dev/shm.
"""

import random
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path

import dengine
from benchmarks.harness.program import (
    Measurements,
    argument_parser,
    in_turns,
    print_ratios,
    save,
    scratch,
)
from benchmarks.rivals import stores
from benchmarks.rivals.stores import Loops, OpenStore

THREADS = 100
PUTS_PER_THREAD = 200
FSYNC_KEYS = 1000  # at most, because preloading fsyncs each one
Loop = Callable[[Sequence[bytes]], None]


@contextmanager
def open_dengine(path: Path, fsync: bool, value: bytes) -> Iterator[Loops]:
    with dengine.open(path, strategy="DiskFirst" if fsync else "MemFirst") as store:
        yield stores.mapping_loops(store, value)


def rate(loop: Loop, keys: Sequence[bytes], seconds: float) -> float:
    """Return calls per second. The clock is read only after each tenth of the keys."""
    chunks = cycle([keys[i::10] for i in range(10)])
    calls, started = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - started) < seconds or not calls:
        chunk = next(chunks)
        loop(chunk)
        calls += len(chunk)
    return calls / elapsed


def ascending_rate(open_: OpenStore, options: Namespace) -> float:
    """Return the puts per second that fill a new store in key order, without fsync."""
    keys, value = [b"k%07d" % i for i in range(options.new_keys)], bytes(options.value_bytes)
    with scratch(options) as directory, open_(directory / "store", False, value) as loops:
        started = time.perf_counter()
        loops.put(keys)
        return len(keys) / (time.perf_counter() - started)


def threaded_rate(put: Loop, keys: Sequence[bytes]) -> float:
    """Return the total puts per second of many threads."""
    share, completed = random.Random(1).choices(keys, k=PUTS_PER_THREAD), []

    def work() -> None:
        put(share)
        completed.append(len(share))

    threads = [threading.Thread(target=work) for _ in range(THREADS)]
    started = time.perf_counter()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if len(completed) < THREADS:
        raise RuntimeError(f"{THREADS - len(completed)} writer threads failed")
    return sum(completed) / (time.perf_counter() - started)


def compare(options: Namespace, fsync: bool) -> Measurements:
    keys = [b"k%07d" % i for i in range(min(options.keys, FSYNC_KEYS) if fsync else options.keys)]
    openers = {"dengine": open_dengine, **stores.available(fsync=fsync, shared=False)}
    with scratch(options) as directory, ExitStack() as stack:
        opened = {
            name: stack.enter_context(open_(directory / name, fsync, bytes(options.value_bytes)))
            for name, open_ in openers.items()
        }
        for loops in opened.values():
            loops.put(keys)
        random.Random(1).shuffle(keys)
        puts = {
            name: partial(rate, loops.put, keys, options.seconds) for name, loops in opened.items()
        }
        gets = {
            name: partial(rate, loops.get, keys, options.seconds) for name, loops in opened.items()
        }
        if fsync:
            threaded = partial(threaded_rate, opened["dengine"].put, keys)
            workloads = {f"put, fsync, {THREADS} threads": puts | {"dengine": threaded}}
        else:
            new = {
                name: partial(ascending_rate, open_, options)
                for name, open_ in openers.items()
                if name in ("dengine", "lmdb")
            }
            workloads = {"get": gets, "put, no fsync": puts, "put, new ascending keys": new}
        return {
            f"store {name}": in_turns(name, options.rounds, systems)
            for name, systems in workloads.items()
        }


def main() -> None:
    parser = argument_parser(
        __doc__, rounds=9, seconds=0.2, keys=10_000, new_keys=200_000, value_bytes=256
    )
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst", "both"], default="both")
    options = parser.parse_args()
    results: Measurements = {}
    for strategy in ("MemFirst", "DiskFirst"):
        if options.strategy in (strategy, "both"):
            results |= compare(options, fsync=strategy == "DiskFirst")
    print_ratios("Embedded stores, one transaction per call", results, lambda _: "/s")
    save(options, results, stores.versions())


if __name__ == "__main__":
    main()
