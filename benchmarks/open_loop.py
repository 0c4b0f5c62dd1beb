"""Latency of embedded puts at half the highest rate, with snapshots running: an open loop.

Puts are due at fixed times, those of a millisecond at once, and a latency counts from when its put
was due: a stall is felt by all that it delays, not by one. The highest rate is that of 1,000 tasks
in a closed loop. The tail is told of all time, and of the time that no other process and no host
disturbed (others.py). Only the moment at which a put was due decides where it counts: if its end
did too, a long stall of the nodes would be left out more often than a short one.
What limits it: three nodes and the load share this machine's cores, the load and the leader one
interpreter, and a burst of a millisecond is answered as a whole.
"""

import math
import sys
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import numpy
from numpy.typing import NDArray

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import (
    Figure,
    arguments,
    console,
    disturbance,
    machine,
    others,
    report,
    scratch,
    table,
)
from benchmarks.others import DISTURBED_MS, Window
from benchmarks.sections import TAILS, Content, tails

TASKS = 1000
BEFORE_NS = 10_000_000          # the kernel books time late, and earlier puts are still under way
AFTER_NS = 100_000_000          # the nodes work off what has piled up
LEAST_SHARE = 0.1               # less undisturbed time than this says nothing about the goal


def undisturbed(due: NDArray[numpy.int64], windows: Sequence[Window],
                limit_ms: float = DISTURBED_MS) -> NDArray[numpy.bool_]:
    """Says of each moment whether it is outside of the disturbed windows and their margins."""
    bad = [window for window in windows if window.disturbed(limit_ms)]
    begun = numpy.searchsorted([window.began - BEFORE_NS for window in bad], due)
    return begun == numpy.searchsorted([window.ended + AFTER_NS for window in bad], due)


def one_run(options: Namespace) -> Content:
    with (
        scratch(options) as directory,
        Embedded(directory, strategy=options.strategy, loop=options.loop,
                 settings={"raft.snapshot.entries": options.snapshots}) as nodes,
    ):
        with console.status("the highest rate"):
            most = nodes.measure(Load("put", TASKS, min(5.0, options.seconds), options.keys,
                                      options.value_bytes))
        load = Load("put", 0, options.seconds, options.keys, options.value_bytes,
                    most.rate * options.part)
        with console.status(f"{load.rate:,.0f} puts a second"):
            said = nodes.ask(load)
        due, latencies = numpy.load(said.pop("trace"))
    first, last = due.min(), due.max()
    windows = [w for w in others().windows()
               if first - AFTER_NS <= w.ended and w.began <= last + BEFORE_NS]
    kept = undisturbed(due, windows, options.disturbed_ms)
    share = float(kept.mean())
    quiet = Figure.of(latencies[kept], share * options.seconds)
    console.print(
        f"{options.strategy}, {load.rate:,.0f} puts a second, {options.part:g} of "
        f"{most.rate:,.0f}, for {options.seconds:g} s; {said['snapshots']} snapshots meanwhile, "
        f"{said['figure']['errors']} errors.", disturbance(windows)[1], sep="\n")
    if share < LEAST_SHARE:
        console.print("Too little of this round was undisturbed, so its tail is not judged.")
    return {"most": asdict(most), "rate": load.rate, "quiet": asdict(quiet), "share": share, **said}


def goals(runs: Sequence[Content]) -> dict[str, list[float]]:
    """A round without a snapshot, with errors or with a new leader misses both goals."""
    if any(not run["snapshots"] or run["errors"] or run["changed"] for run in runs):
        return {"open loop": [math.nan], "longest turn": [math.nan]}
    found = {"longest turn": [max(run["longest_turn_us"] for run in runs) / 1000]}
    if quiet := [run["quiet"] for run in runs if run["share"] >= LEAST_SHARE]:
        found["open loop"] = [figure["p999_us"] / figure["p50_us"] for figure in quiet]
    return found


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="each with new nodes")
    parser.add_argument("--seconds", type=float, default=20.0, help="of each round")
    parser.add_argument("--part", type=float, default=0.5, help="of the highest rate")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--snapshots", type=int, default=300_000, help="entries between two")
    parser.add_argument("--strategy", default="MemFirst", choices=["MemFirst", "DiskFirst"])
    parser.add_argument("--loop", default="own", choices=["own", "current"])
    parser.add_argument("--disturbed-ms", type=float, default=DISTURBED_MS,
                        help="that others may take of 100 ms")
    options = parser.parse_args()
    runs = [one_run(options) for _ in range(options.rounds)]
    shown = table("Latency in an open loop", f"-{TAILS[0]}", *TAILS[1:])
    for row in tails(runs):
        shown.add_row(*row)
    console.print(shown, machine(), sep="\n")
    report(options, runs, goals(runs))


if __name__ == "__main__":
    main()
