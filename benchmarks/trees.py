"""This tree beside other built trees and lmdb, in turns.

Without --before the other trees are the released ones that are built (`python -m
tests.released.versions`). Values have 256 bytes, and the strategy is MemFirst unless the row says
otherwise. lmdb has `writemap`, no sync, and a transaction for each put. Each measurement has new
processes, because a rate differs from start to start, and so that no other side works in the
background.
"""

import sys
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path
from statistics import median

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import builds, client
from benchmarks.builds import THIS
from benchmarks.children import Children
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import ROOT, arguments, comma, console, machine, report, scratch, table
from benchmarks.goals import number, spread
from tests.released import versions


@dataclass(frozen=True)
class Work:
    title: str
    through: str                # store; or three nodes: embedded, http
    op: str
    clients: int = 1
    strategy: str = "MemFirst"

    def load(self, seconds: float) -> Load:
        return Load(self.op, self.clients, seconds)


WORKS = {
    "put": Work("Store put, overwriting", "store", "put"),
    "ascending": Work("Store put, new ascending keys", "store", "ascending"),
    "disk": Work("Store put, DiskFirst", "store", "put", strategy="DiskFirst"),
    "get": Work("Store get", "store", "get"),
    "cluster": Work("embedded put, 100 tasks", "embedded", "put", 100),
    "reads": Work("linearizable get, 100 tasks", "embedded", "linearizable", 100),
    "lease": Work("lease get, 100 tasks", "embedded", "lease", 100),
    "http": Work("HTTP put, 64 connections", "http", "put", 64),
    "http-get": Work("HTTP linearizable get, 64 connections", "http", "linearizable", 64),
}
LMDB = "lmdb, writemap"
GOALS = {("reads", "e12d8fd"): "linearizable released", ("cluster", "72aac04"): "put 100 released",
         ("put", LMDB): "lone put lmdb", ("ascending", LMDB): "ascending put lmdb"}
WARM_S = 0.3


def children(work: Work, directory: Path, tree: Path, kind: str = "dengine") -> Children:
    if work.through == "embedded":
        return Embedded(directory, tree=tree)
    return Children({1: builds.command(tree, "lone", directory / "store", kind, work.strategy)},
                    directory)


def measure(options: Namespace, work: Work, tree: Path, kind: str) -> float:
    """Returns the calls a second of new processes, which have done this work for a moment."""
    with scratch(options) as directory:
        if work.through == "http":
            with versions.Mixed(directory, dict.fromkeys((1, 2, 3), tree)) as cluster:
                port = cluster.nodes[cluster.wait_leader()].http
                client.preload(port, work.load(WARM_S))
                return client.measure(port, work.load(options.seconds)).rate
        with children(work, directory, tree, kind) as processes:
            processes.measure(work.load(WARM_S))
            return processes.measure(work.load(options.seconds)).rate


def main() -> None:
    parser = arguments(__doc__)
    builds.add_option(parser)
    parser.add_argument("--only", type=comma(str), default=list(WORKS), help=",".join(WORKS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    options = parser.parse_args()
    if unknown := set(options.only) - set(WORKS):
        parser.error(f"--only {','.join(unknown)}: choose from {','.join(WORKS)}")
    trees = builds.named(options.before or [
        tree for commit, tree in versions.RELEASED.items() if versions.is_built(commit)])
    if len(trees) == 1:
        console.print("No released tree is built: python -m tests.released.versions builds them.")
    shown = table("This tree beside others, in turns", "-work", "-of", "a second", "ns",
                  "this tree is times as fast")
    figures, goals = [], {}
    for key in options.only:
        work = WORKS[key]
        sides = trees | ({LMDB: ROOT} if (key, LMDB) in GOALS else {})
        if len(sides) == 1:
            continue
        found: dict[str, list[float]] = {name: [] for name in sides}
        for name in builds.in_turns(sides, options.rounds):
            with console.status(f"{work.title}, {name}, round {len(found[name]) + 1}"):
                found[name].append(measure(options, work, sides[name],
                                           "lmdb" if name == LMDB else "dengine"))
        for name, rates in found.items():
            ratios = [ours / rate for ours, rate in zip(found[THIS], rates, strict=True)]
            shown.add_row(work.title, name, spread(rates), number(1e9 / median(rates)),
                          "" if name == THIS else spread(ratios))
            figures.append({"work": key, "of": name, "rates": rates})
            if goal := GOALS.get((key, name)):
                goals[goal] = ratios
    console.print(shown, machine(), sep="\n")
    report(options, figures, goals, shown=shown)


if __name__ == "__main__":
    main()
