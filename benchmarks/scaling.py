"""How the cost grows: with clients, size of a value, nodes, keys, and the log behind.

Clients, values and nodes: embedded puts and linearizable reads in MemFirst, a closed loop of tasks
in the leader's process; 100 tasks, 256 B and three nodes but for what is varied. Three and five
nodes are measured in turns. Keys: one thread on a Store, in random order. The log: two Stores in
turns, one with --log-gib of log and no snapshot behind it. What limits it: all nodes and the load
share this machine's cores, so more nodes are also fewer cores for each; large values are bound by
copies and the disk; with many keys each step of the tree is a miss of the processor's caches.
"""

import argparse
import os
import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import arguments, comma, console, machine, report, scratch, table
from benchmarks.sustained import ENTRY
from dengine import config
from dengine._node.datadir import Directory
from dengine.store import Store

CLIENTS = [1, 4, 16, 64, 256, 1024]
VALUES = [16, 256, 4096, 65_536, 1_048_576]
NODES = [1, 3, 5]
KEYS = [1000, 10_000, 100_000, 1_000_000, 10_000_000]
TASKS, VALUE_BYTES = 100, 256
CALLS = 200_000                     # on a Store, for each number of keys
AT_ONCE = 16 << 20                  # bytes of values under way
LOG_KEYS, LOG_CALLS, LOG_ROUNDS = 20_000, 20_000, 15


def loads(options: argparse.Namespace, varied: str, at: int) -> Iterator[Load]:
    clients = at if varied == "clients" else TASKS
    value = at if varied == "value bytes" else VALUE_BYTES
    clients = min(clients, AT_ONCE // value)    # more bytes than a node lets wait are refused
    keys = min(10_000, (64 << 20) // value)
    for op in ("put", "linearizable"):
        yield Load(op, clients, options.seconds, keys, value)


def of_cluster(options: argparse.Namespace, directory: Path, varied: str,
               values: list[int]) -> list[dict[str, Any]]:
    """A point for each operation at each value."""
    points = []
    with Embedded(directory / varied) as cluster:
        for value in values:
            for load in loads(options, varied, value):
                with console.status(f"{load.op}, {varied}: {value:,}"):
                    rates = [cluster.measure(load).rate for _ in range(options.rounds)]
                points.append(point(varied, value, load.op, [1e9 / rate for rate in rates]))
    return points


def of_nodes(options: argparse.Namespace, directory: Path,
             counts: list[int]) -> list[dict[str, Any]]:
    """Clusters of each size, in turns."""
    found: dict[tuple[int, str], list[float]] = {}
    with ExitStack() as stack:
        clusters = {count: stack.enter_context(Embedded(directory / f"nodes{count}", count))
                    for count in counts}
        for _ in range(options.rounds):
            for count, cluster in clusters.items():
                for load in loads(options, "nodes", count):
                    with console.status(f"{load.op}, {count} nodes"):
                        found.setdefault((count, load.op), []).append(
                            1e9 / cluster.measure(load).rate)
    return [point("nodes", count, op, ns) for (count, op), ns in found.items()]


def point(varied: str, at: int, op: str, ns: list[float]) -> dict[str, Any]:
    return {"varied": varied, "at": at, "op": op, "ns": median(ns), "rounds": ns}


def of_log(options: argparse.Namespace, directory: Path) -> list[float]:
    """How much a put costs with all of its log behind, times what it costs without."""
    keys, value = [b"k%07d" % i for i in range(LOG_KEYS)], bytes(256)
    stores = []
    for name in ("none", "long"):
        settings = config.single(str(directory / name), strategy="MemFirst", overrides={
            "raft.snapshot.entries": 1 << 40, "raft.snapshot.bytes": 1 << 40})
        stores.append(Store(Directory(directory / name), settings))

    def ns(store: Store, count: int) -> float:
        began = time.perf_counter_ns()
        for i in range(count):
            store[keys[i % LOG_KEYS]] = value
        return (time.perf_counter_ns() - began) / count

    none, long = stores
    try:
        ns(none, LOG_KEYS)
        with console.status(f"{options.log_gib:g} GiB of log"):
            ns(long, int(options.log_gib * (1 << 30) / ENTRY))
        os.sync()                               # nothing of it is still to be written
        found = []
        for _ in range(LOG_ROUNDS):
            before = ns(none, LOG_CALLS)
            found.append(ns(long, LOG_CALLS) / before)
        return found
    finally:
        for store in stores:
            store.close()


def of_store(options: argparse.Namespace, directory: Path,
             counts: list[int]) -> list[dict[str, Any]]:
    """One Store that grows. A snapshot is taken before each measurement, so that none runs then."""
    points, value, draw = [], bytes(VALUE_BYTES // 4), random.Random(1)
    with dengine.open(directory / "keys", strategy="MemFirst") as store:

        def put(keys: list[bytes]) -> None:
            for key in keys:
                store[key] = value

        def get(keys: list[bytes]) -> None:
            for key in keys:
                store[key]

        there = 0
        for count in counts:
            with console.status(f"{count:,} keys"):
                for i in range(there, count):
                    store[b"k%015d" % i] = value
                there = count
                store.snapshot()
                found: dict[str, list[float]] = {"Store, put": [], "Store, get": []}
                for _ in range(options.rounds):
                    keys = [b"k%015d" % draw.randrange(count) for _ in range(CALLS)]
                    for calls, ns in zip((put, get), found.values(), strict=True):
                        began = time.perf_counter_ns()
                        calls(keys)
                        ns.append((time.perf_counter_ns() - began) / CALLS)
            points += [point("keys", count, op, ns) for op, ns in found.items()]
    return points


def goals(points: list[dict[str, Any]]) -> dict[str, list[float]]:
    """Of puts: times as dear at the second as at the first."""
    found = {}
    for varied, op, first, second in (("nodes", "put", 3, 5),
                                      ("keys", "Store, put", 10_000, 10_000_000)):
        rounds = {p["at"]: p["rounds"] for p in points if (p["varied"], p["op"]) == (varied, op)}
        if first in rounds and second in rounds:
            found[varied] = [b / a for a, b in zip(rounds[first], rounds[second], strict=True)]
    return found


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--clients", type=comma(int), default=CLIENTS)
    parser.add_argument("--value-bytes", type=comma(int), default=VALUES)
    parser.add_argument("--nodes", type=comma(int), default=NODES)
    parser.add_argument("--keys", type=comma(int), default=KEYS)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3, help="of which the median is taken")
    parser.add_argument("--log-gib", type=float, default=1.0)
    options = parser.parse_args()
    with scratch(options) as directory:
        points = of_cluster(options, directory, "clients", options.clients)
        points += of_cluster(options, directory, "value bytes", options.value_bytes)
        points += of_nodes(options, directory, options.nodes)
        points += of_store(options, directory, options.keys)
        judged = goals(points)
        if options.log_gib:
            judged["log behind"] = of_log(options, directory)
    shown = table("Growth of cost", "-varied", "-operation", "at", "per second", "ns")
    for p in points:
        shown.add_row(p["varied"], p["op"], f"{p['at']:,}", f"{1e9 / p['ns']:,.0f}",
                      f"{p['ns']:,.0f}")
    console.print(shown, machine(), sep="\n")
    report(options, points, judged)


if __name__ == "__main__":
    main()
