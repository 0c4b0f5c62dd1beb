"""Throughput and latency of three nodes, as separate processes on loopback: a closed loop.

`--mode http`: load goes to the leader. `--mode embedded`: the clients are tasks in the leader's
process (embedded.py); the median of a lone put is taken over several process starts, for it differs
from start to start. d-engine's figures are those published for a machine of this class.

What limits it: three nodes and the load share this machine's cores and one disk, so ratios within
a run mean more than figures. Values are --value-bytes long, keys 8 bytes.
"""

import argparse
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import builds, client
from benchmarks.children import Children
from benchmarks.client import Load
from benchmarks.common import (
    ROOT,
    Figure,
    arguments,
    comma,
    console,
    machine,
    report,
    scratch,
    table,
)
from tests.support.cluster import Cluster

OPS = ("put", "linearizable", "lease", "eventual")
CLIENTS = {"http": [1, 64, 256], "embedded": [1, 100, 1000]}
LOOPS = ("own", "current")
# These counters say why a node refused calls or lost its leadership.
TELLING = ("steps_down", "elections", "longest_sync_us", "longest_turn_us", "longest_turn_wall_us",
           "log_stalls", "log_stall_us", "turns_blocked", "log_disk_full")
# Operations a second of d-engine 0.2.5, acknowledged from the memory of its processes: published
# for a machine of this class, embedded and behind axum. It is not in Debian or PyPI.
PUBLISHED = {
    ("embedded", "put", 1): 1_830, ("embedded", "put", 100): 25_700,
    ("embedded", "linearizable", 100): 180_000, ("embedded", "linearizable", 1000): 180_000,
    ("embedded", "lease", 100): 831_000, ("embedded", "eventual", 1): 787_000,
    ("http", "put", 1): 1_340, ("http", "put", 64): 14_300, ("http", "put", 256): 20_600,
    ("http", "eventual", 64): 64_800,
}


@dataclass(frozen=True)
class Row:
    """One line of the table."""

    mode: str
    op: str
    clients: int
    rounds: list[Figure]

    @property
    def figure(self) -> Figure:
        return Figure.merged(self.rounds)

    @property
    def published(self) -> float | None:
        return PUBLISHED.get((self.mode, self.op, self.clients))

    def cells(self) -> list[str]:
        f = self.figure
        times = [f"{t:,.1f}" for t in (f.p50_us, f.p99_us, f.max_us)]
        peer = f"{f.rate / self.published:.1f}" if self.published else ""
        busy = [f"{f.busy:.0%}"] if self.mode == "http" else []
        return [self.op, str(self.clients), f"{f.rate:,.0f}", *times, str(f.errors), *busy, peer]


def show(title: str, rows: list[Row], mode: str) -> None:
    shown = table(
        title, "-operation", "clients", "ops/s", "p50 µs", "p99 µs", "max µs", "errors",
        *(["load's core"] if mode == "http" else []), "times d-engine, published")
    for row in rows:
        shown.add_row(*row.cells())
    console.print(shown, machine(), sep="\n")


# ---------------------------------------------------------------- http
def over_http(options: argparse.Namespace, directory: Path) -> list[Row]:
    rows = []
    with Cluster(directory, options.nodes, options.strategy) as cluster:
        leader = cluster.nodes[cluster.wait_leader()]
        load = Load("put", 64, options.seconds, options.keys, options.value_bytes)
        with console.status(f"{options.keys} keys are put once"):
            client.preload(leader.http, load)
        for op in options.op:
            for clients in options.clients:
                load = Load(op, clients, options.seconds, options.keys, options.value_bytes)
                with console.status(f"{op}, {clients} connections"):
                    rows.append(Row("http", op, clients, [
                        client.measure(cluster.nodes[cluster.wait_leader()].http, load)
                        for _ in range(options.rounds)]))
        console.print(longest(cluster.metrics(cluster.wait_leader())))
    return rows


def longest(leader: dict[str, float]) -> str:
    """What the leader itself counted over the whole run."""
    turn, sync = (leader[f"longest_{name}_us"] / 1000 for name in ("turn", "sync"))
    syncs = leader["syncs"]
    return (
        f"leader: longest turn {turn:,.1f} ms; {syncs:,.0f} syncs, the longest {sync:,.1f} ms, "
        f"{leader['log_bytes_written'] / max(1.0, syncs):,.0f} bytes of log per sync"
    )


# ---------------------------------------------------------------- embedded
class Embedded(Children):
    """Processes that each hold one Engine (embedded.py)."""

    def __init__(self, directory: Path, nodes: int = 3, strategy: str = "MemFirst",
                 loop: str = "own", settings: Mapping[str, object] | None = None,
                 machines: bool = False, tree: Path = ROOT) -> None:
        made = Cluster(directory, nodes, strategy, settings).nodes
        more = ["machines"] * machines
        super().__init__({i: builds.command(tree, "embedded", node.config, loop, *more)
                          for i, node in made.items()}, directory)

    def accounts(self) -> Iterator[str]:
        for i in self.children:
            try:
                said = self._order(i, "")
            except (BrokenPipeError, RuntimeError) as error:
                yield f"Node {i} does not answer: {error}."
                continue
            counted = ", ".join(f"{name} {said['counters'].get(name, '-')}" for name in TELLING)
            yield f"Node {i} is {said['role']} in term {said['term']} and has counted {counted}."
            yield from (f"    {line}" for line in said["log"])


def embedded(options: argparse.Namespace, directory: Path) -> list[Row]:
    rows = []
    with Embedded(directory, options.nodes, options.strategy, options.loop) as processes:
        for op in options.op:
            for clients in options.clients if op != "eventual" else [1]:
                load = Load(op, clients, options.seconds, options.keys, options.value_bytes)
                with console.status(f"{op}, {clients} tasks"):
                    rows.append(Row("embedded", op, clients, [
                        processes.measure(load) for _ in range(options.rounds)]))
    return rows


def lone_puts(options: argparse.Namespace, directory: Path) -> dict[str, list[float]]:
    """The median of one task's puts in ms, in each of several process starts, by loop."""
    medians: dict[str, list[float]] = {loop: [] for loop in LOOPS}
    for start in range(options.starts):
        for loop, found in medians.items():
            with (
                console.status(f"a lone put, start {start + 1} of {options.starts}, {loop}"),
                Embedded(directory / f"{loop}{start}", options.nodes, options.strategy,
                         loop) as processes,
            ):
                load = Load("put", 1, 1.0, options.keys, options.value_bytes)
                found.append(processes.measure(load).p50_us / 1000)
    return medians


def goals(options: argparse.Namespace, rows: list[Row],
          lone: dict[str, list[float]]) -> dict[str, list[float]]:
    """Of the embedded nodes; what HTTP is judged by is measured by floor.py and peers.py."""
    if (options.strategy, options.nodes, options.loop) != ("MemFirst", 3, "own"):
        return {}
    found = {f"put 1 {loop}": medians for loop, medians in lone.items() if medians}
    for row in rows:
        rates = [float("nan") if f.errors else f.rate for f in row.rounds]
        if (row.op, row.clients) == ("put", 100):
            found["put 100"] = rates
        elif row.op == "linearizable" and row.clients > 1 and row.published:
            found[f"linearizable {row.clients}"] = [r / row.published for r in rates]
    return found


def main() -> None:
    parser = arguments(__doc__)
    add = parser.add_argument
    add("--mode", choices=["embedded", "http"], default="http")
    add("--nodes", type=int, default=3)
    add("--clients", type=comma(int), help="default: http 1,64,256, embedded 1,100,1000")
    add("--op", type=comma(str), default=list(OPS), help="of " + ",".join(OPS))
    add("--seconds", type=float, default=3.0, help="of each measurement")
    add("--rounds", type=int, default=3, help="measurements of which the median is taken")
    add("--starts", type=int, default=5, help="process starts for the lone put, embedded")
    add("--loop", choices=LOOPS, default="own", help="of the engine, embedded")
    add("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    add("--keys", type=int, default=10_000)
    add("--value-bytes", type=int, default=256)
    options = parser.parse_args()
    options.clients = options.clients or CLIENTS[options.mode]
    if unknown := set(options.op) - set(OPS):
        parser.error(f"--op {','.join(unknown)}: choose from {','.join(OPS)}")

    began = time.monotonic()
    judged: dict[str, list[float]] = {}
    with scratch(options) as directory:
        if options.mode == "http":
            rows = over_http(options, directory)
        else:
            rows = embedded(options, directory / "first")
            judged = goals(options, rows, lone_puts(options, directory))
    by = f", by {client.name()}" if options.mode == "http" else ""
    show(
        f"{options.nodes} nodes, {options.mode}, {options.strategy}, values of "
        f"{options.value_bytes} B{by}; {time.monotonic() - began:.0f} s",
        rows, options.mode,
    )
    report(options, [asdict(row) | {"published": row.published} for row in rows], judged)


if __name__ == "__main__":
    main()
