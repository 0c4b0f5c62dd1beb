"""Calls per second of the embedded Store against lmdb, SQLite and diskcache.

DiskFirst is compared with peers that fsync every put, and MemFirst with peers that never do. Keys
are visited in random order. lmdb allows only one writer, so 100 threads of a Store are compared
with one thread of lmdb. To take the disk out of the comparison, pass --dir /dev/shm.
"""

import random
import sqlite3
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median

import dengine
from benchmarks.harness.program import (
    Measurements,
    argument_parser,
    comma_separated,
    in_turns,
    installed,
    present,
    print_table,
    save,
    scratch,
)
from benchmarks.report.figures import amount
from benchmarks.rivals import stores
from benchmarks.rivals.stores import Loops

THREADS = 100
PUTS_PER_THREAD = 200
FSYNC_KEYS = 1000  # at most, because preloading fsyncs each one
NO_WRITEMAP = "lmdb without writemap"
Open = Callable[[Path, bool, bytes], AbstractContextManager[Loops]]
Loop = Callable[[Sequence[bytes]], None]
PEERS: dict[str, tuple[Open, str | None]] = {  # name -> how to open it, installed version
    "lmdb": (stores.open_lmdb, installed("lmdb")),
    "SQLite": (stores.open_sqlite, sqlite3.sqlite_version),
    "diskcache": (stores.open_diskcache, installed("diskcache")),
}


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


def ascending_rate(open_: Open, options: Namespace) -> float:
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


def compare(options: Namespace, peers: Sequence[str], fsync: bool) -> Measurements:
    keys = [b"k%07d" % i for i in range(min(options.keys, FSYNC_KEYS) if fsync else options.keys)]
    openers: dict[str, Open] = {"dengine": open_dengine} | {peer: PEERS[peer][0] for peer in peers}
    if fsync and "lmdb" in peers:  # the faster setting depends on the file system
        openers[NO_WRITEMAP] = partial(stores.open_lmdb, writemap=False)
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
            threaded = {name: put for name, put in puts.items() if name.startswith("lmdb")}
            workloads = {
                "put, fsync": puts,
                f"put, fsync, {THREADS} threads": {
                    "dengine": partial(threaded_rate, opened["dengine"].put, keys),
                    **threaded,
                },
            }
        else:
            new = {
                name: partial(ascending_rate, open_, options)
                for name, open_ in openers.items()
                if name in ("dengine", "lmdb")
            }
            workloads = {"get": gets, "put, no fsync": puts, "put, new ascending keys": new}
        results = {
            f"store {name}": in_turns(name, options.rounds, systems)
            for name, systems in workloads.items()
        }
    for rates in results.values():
        if NO_WRITEMAP in rates:  # by median: the best of each round would reward noise
            rates["lmdb"] = max(rates["lmdb"], rates.pop(NO_WRITEMAP), key=median)
    return results


def main() -> None:
    parser = argument_parser(
        __doc__, rounds=7, seconds=0.5, keys=10_000, new_keys=200_000, value_bytes=256
    )
    names = [name.lower() for name in PEERS]
    parser.add_argument(
        "--peers",
        type=comma_separated(str.lower),
        default=names,
        help=f"default: {','.join(names)}",
    )
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst", "both"], default="both")
    options = parser.parse_args()
    if unknown := set(options.peers) - set(names):
        parser.error(f"unknown peer {', '.join(sorted(unknown))}; choose from {', '.join(names)}")
    versions = present({name: PEERS[name][1] for name in PEERS if name.lower() in options.peers})
    results: Measurements = {}
    for strategy in ("MemFirst", "DiskFirst"):
        if options.strategy in (strategy, "both"):
            results |= compare(options, list(versions), fsync=strategy == "DiskFirst")
    systems = ["dengine", *versions]
    print_table(
        "Embedded stores, one transaction per call",
        ["", *(f"{system} {versions.get(system, '')}".strip() for system in systems)],
        (
            [
                name.removeprefix("store "),
                *(amount(median(rates[s]), "/s") if s in rates else "" for s in systems),
            ]
            for name, rates in results.items()
        ),
    )
    save(options, results, versions)


if __name__ == "__main__":
    main()
