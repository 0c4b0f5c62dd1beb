"""The longest put of a Store in MemFirst beside a program that writes gigabytes to the same disk.

One thread puts values of 256 bytes for as long as `dd` writes its file and syncs it. Each run has a
new process and a new Store; the trees and the values of `max_unflushed_ms` take turns. At 200 ms a
Store stops acknowledging while a sync is late, as it promises. At an hour only what a turn itself
waits for is left. With --rate a latency counts from when its put was due.

The table has the median of the runs, with the least and the most. A counter that begins with
`longest` includes the start of the Store, and "-" says that a tree has no such counter.
"""

import json
import subprocess
import sys
import time
from argparse import Namespace
from array import array
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from importlib import import_module
from itertools import cycle, islice, product
from pathlib import Path
from typing import Any

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import builds
from benchmarks.common import Figure, arguments, comma, console, machine, report, scratch, table
from benchmarks.goals import spread
from dengine import config
from dengine._node.datadir import Directory
from dengine.errors import Error
from dengine.store import Store

KEYS = [b"k%07d" % i for i in range(10_000)]
VALUE = bytes(256)
CALLS = 100                     # between two looks at the writer
LONGEST_S = 300.0               # of a run
HOUR_MS = 3_600_000             # max_unflushed_ms cannot be larger
COUNTERS = ("turns_blocked", "log_stalls", "log_stall_us", "longest_turn_us",
            "longest_turn_wall_us", "longest_sync_us")
ONE = "one-run"                 # the first argument of the process of a run
Run = dict[str, Any]


def counters(store: Store) -> dict[str, int]:
    try:
        status = import_module("dengine._core.boot").status         # the released tree has it here
    except ModuleNotFoundError:
        status = import_module("dengine._core.node.status").report
    return {name: n for name, n in status(store.driver)["counters"].items() if name in COUNTERS}


def puts(store: Store, writer: subprocess.Popen[bytes], rate: float) -> tuple[Figure, Counter[str]]:
    """Puts until the writer has ended, and counts the errors by their words."""
    latencies, keys, clock = array("Q"), cycle(KEYS), time.perf_counter_ns
    errors: Counter[str] = Counter()
    began = clock()
    while clock() - began < LONGEST_S * 1e9:
        for key in islice(keys, CALLS):
            due = began + int(1e9 * len(latencies) / rate) if rate else clock()
            if rate and (early := due - clock()) > 0:
                time.sleep(early / 1e9)
            try:
                store[key] = VALUE
            except Error as error:
                errors[repr(error)] += 1
            latencies.append(max(0, clock() - due))
        if writer.poll() is not None:
            break
    return Figure.of(latencies, (clock() - began) / 1e9, errors.total()), errors


def one_run(where: str, unflushed_ms: int, gb: float, rate: float) -> Run:
    path = Path(where) / "store"
    settings = config.single(str(path), strategy="MemFirst",
                             overrides={"raft.persistence.max_unflushed_ms": unflushed_ms})
    with Store(Directory(path), settings) as store:
        for key in KEYS:
            store[key] = VALUE
        before = counters(store)
        with subprocess.Popen(["dd", "if=/dev/zero", f"of={where}/large", "bs=1M", "conv=fsync",
                               f"count={round(gb * 1e9 / (1 << 20))}", "status=none"]) as writer:
            try:
                figure, errors = puts(store, writer, rate)
            finally:
                writer.kill()
        if writer.returncode:
            sys.exit(f"dd failed, or it took more than {LONGEST_S:g} s.")
        return {"figure": asdict(figure), "errors": errors, "counters": {
            name: n if name.startswith("longest") else n - before[name]
            for name, n in counters(store).items()}}


def measure(options: Namespace, tree: Path, unflushed_ms: int) -> Run:
    with scratch(options) as directory:
        order = json.dumps([str(directory), unflushed_ms, options.gb, options.rate])
        run: Run = json.loads(subprocess.check_output(
            builds.command(tree, "busy_disk", ONE, order), timeout=2 * LONGEST_S))
    return run


def cells(runs: Sequence[Run]) -> Iterator[tuple[str, str]]:
    """The name of each row, and what these runs have in it."""
    figures = [Figure(**run["figure"]) for run in runs]
    yield "longest put, ms", spread([f.max_us / 1000 for f in figures])
    yield "p99.9, µs", spread([f.p999_us for f in figures])
    yield "p50, µs", spread([f.p50_us for f in figures])
    yield "puts a second", spread([f.rate for f in figures])
    yield "puts refused in all runs", f"{sum(f.errors for f in figures):,}"
    yield "seconds of the writer", spread([f.seconds for f in figures])
    for name in COUNTERS:
        counted = [run["counters"].get(name) for run in runs]
        yield name, "-" if None in counted else spread(counted)


def main() -> None:
    parser = arguments(__doc__)
    builds.add_option(parser)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--gb", type=float, default=3.5, help="that the other program writes")
    parser.add_argument("--rate", type=float, default=0.0, help="puts a second; 0: flat out")
    parser.add_argument("--max-unflushed-ms", type=comma(int), default=[200, HOUR_MS])
    options = parser.parse_args()
    trees = builds.named(options.before)
    found: dict[tuple[int, str], list[Run]] = {
        side: [] for side in product(options.max_unflushed_ms, trees)}
    for ms, name in builds.in_turns(found, options.rounds):
        run = measure(options, trees[name], ms)
        found[ms, name].append(run | {"tree": name, "max_unflushed_ms": ms})
        console.print(f"{name}, {ms:,} ms: the longest put took "
                      f"{run['figure']['max_us'] / 1000:,.1f} ms.",
                      *(f"{n:,} puts got {error}." for error, n in run["errors"].items()),
                      markup=False)
    pace = f"{options.rate:,.0f} puts a second" if options.rate else "flat out"
    shown = table(f"A Store beside a writer of {options.gb:g} GB, {pace}",
                  "-tree, max_unflushed_ms", *(f"{name}, {ms:,}" for ms, name in found))
    columns = [dict(cells(runs)) for runs in found.values()]
    for row in columns[0]:
        shown.add_row(row, *(column[row] for column in columns))
    console.print(shown, machine(), sep="\n")
    every = [run for runs in found.values() for run in runs]
    blocked = [run["counters"].get("turns_blocked") for run in every if run["tree"] == builds.THIS]
    report(options, every, {} if None in blocked else {"turns blocked": [sum(blocked)]},
           shown=shown)


if __name__ == "__main__":
    if sys.argv[1:2] == [ONE]:
        print(json.dumps(one_run(*json.loads(sys.argv[2]))))
    else:
        main()
