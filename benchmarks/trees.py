"""This tree beside other built trees, in turns: linearizable reads, and a lone put of a Store.

Without --before the other tree is the released one, if it is built (`python -m
tests.released.versions`). The reads are those of 100 tasks in the process of the leader of three
nodes. The put has 256 bytes and is made in MemFirst; lmdb with `writemap` takes the same turns.
Each measurement has new processes, because a rate differs from start to start, and so that no other
side works in the background. The interpreter limits the reads, and a system call limits the put.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import builds
from benchmarks.builds import THIS
from benchmarks.children import Children
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import ROOT, arguments, console, cpu_s, machine, report, scratch, table
from benchmarks.goals import number, spread
from tests.released import versions

WORKS = {"reads": "linearizable get, 100 tasks", "put": "Store put, MemFirst"}
LMDB = "lmdb, writemap"
GOALS = {("reads", versions.COMMIT): "linearizable released", ("put", LMDB): "lone put lmdb"}
WARM_S = 0.3


def load_of(work: str, seconds: float) -> Load:
    return Load("linearizable", 100, seconds) if work == "reads" else Load("put", 1, seconds)


@contextmanager
def started(options: Namespace, work: str, tree: Path, kind: str = "dengine") -> Iterator[Children]:
    """New processes for this work, which have done it for a moment."""
    with (
        scratch(options) as directory,
        Embedded(directory, tree=tree) if work == "reads" else Children(
            {1: builds.command(tree, "lone", directory / "store", kind)}, directory) as processes,
    ):
        processes.measure(load_of(work, WARM_S))
        yield processes


def measure(processes: Children, load: Load) -> tuple[float, float]:
    """The calls a second, and the ns of processor time that the calling process took for each."""
    pid = processes.children[processes.leader].pid
    before = cpu_s(pid)
    figure = processes.measure(load)
    return figure.rate, 1e9 * (cpu_s(pid) - before) / figure.requests


def main() -> None:
    parser = arguments(__doc__)
    builds.add_option(parser)
    parser.add_argument("--only", choices=list(WORKS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    options = parser.parse_args()
    trees = builds.named(options.before or [versions.RELEASED] * versions.is_built())
    if len(trees) == 1:
        console.print("The released tree is left out: python -m tests.released.versions builds it.")
    shown = table("This tree beside others, in turns", "-work", "-of", "a second", "ns",
                  "processor ns", "this tree is times as fast")
    figures, goals = [], {}
    for work in [options.only] if options.only else WORKS:
        sides = trees | ({LMDB: ROOT} if work == "put" else {})
        found: dict[str, list[tuple[float, float]]] = {name: [] for name in sides}
        for name in builds.in_turns(sides, options.rounds):
            with (
                console.status(f"{work}, {name}, round {len(found[name]) + 1}"),
                started(options, work, sides[name], "lmdb" if name == LMDB else "dengine") as side,
            ):
                found[name].append(measure(side, load_of(work, options.seconds)))
        for name, rounds in found.items():
            rates, spent = zip(*rounds, strict=True)
            ratios = [ours / rate for (ours, _), rate in zip(found[THIS], rates, strict=True)]
            shown.add_row(WORKS[work], name, spread(rates), number(1e9 / median(rates)),
                          number(median(spent)), "" if name == THIS else spread(ratios))
            figures.append({"work": work, "of": name, "rates": rates, "processor_ns": spent})
            if goal := GOALS.get((work, name)):
                goals[goal] = ratios
    console.print(shown, machine(), sep="\n")
    report(options, figures, goals, shown=shown)


if __name__ == "__main__":
    main()
