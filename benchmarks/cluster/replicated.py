"""Replicated puts without fsync: three MemFirst servers against NATS JetStream and Redis.

NATS has a key-value bucket with three replicas. Redis has two replicas, and `WAIT 1` follows each
put. It has no consensus, and shows what one replicated round trip costs a server written in C.

Two loads are closed loops. The third arrives at a fixed rate on skewed keys, and its latency counts
from when each request was due.
"""

import time
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import arrivals
from benchmarks.harness.load import Connection, Load, measure, preload
from benchmarks.harness.program import (
    ROOT,
    add_against,
    argument_parser,
    in_turns,
    installed,
    present,
    print_ratios,
    save,
    scratch,
    trees,
)
from benchmarks.harness.sample import COLUMNS, Sample, report
from benchmarks.harness.servers import EVERY_SECOND, Dengine
from benchmarks.rivals import nats, redis
from tests.support.cluster import request

CLIENTS = 64
SNAPSHOT_S = 600.0
TITLE = "Three servers, no fsync"


class Target(NamedTuple):
    leader_port: Callable[[], int]
    protocol: type[Connection]


def closed_loop(target: Target, load: Load) -> Sample:
    return measure(target.leader_port(), target.protocol, load)


def fixed_rate(target: Target, load: Load, rate: int) -> Sample:
    return arrivals.measure(target.leader_port(), target.protocol, load, rate)


def through_snapshots(cluster: Dengine, load: Load, rate: int) -> Sample:
    """Measure at a fixed rate, while each node takes a snapshot in its own part of the round."""

    def snapshot(node: int) -> None:
        time.sleep(load.seconds * node / (len(cluster.nodes) + 1))
        response = request(
            cluster.nodes[node].health, "POST", "/admin/snapshot", timeout=SNAPSHOT_S
        )
        if response.status != 200:
            raise RuntimeError(f"snapshot failed with status {response.status}: {response.body!r}")

    with ThreadPoolExecutor() as pool:
        snapshots = pool.map(snapshot, cluster.nodes)
        sample = arrivals.measure(cluster.leader_port(), Connection, load, rate)
        list(snapshots)
    return sample


def compare(options: Namespace, peers: dict[str, str]) -> dict[str, dict[str, list[Sample]]]:
    one, many = (
        Load("put", clients, options.seconds, options.keys, options.value_bytes)
        for clients in (1, CLIENTS)
    )
    paced = replace(many, seconds=options.tail_seconds)
    with scratch(options) as directory, ExitStack() as stack:
        clusters = {
            name: stack.enter_context(
                Dengine(directory / str(i), 3, "MemFirst", tree, EVERY_SECOND)
            )
            for i, (name, tree) in enumerate(trees(options).items())
        }
        targets = {name: Target(each.leader_port, Connection) for name, each in clusters.items()}
        for name, start, protocol in (
            ("NATS", nats.replicated, nats.NatsConnection),
            ("Redis", redis.replicated, redis.WaitingConnection),
        ):
            if name in peers:
                targets[name] = Target(stack.enter_context(start(directory / name)), protocol)
        for leader_port, protocol in targets.values():
            preload(leader_port(), protocol, ((key, many.value) for key in many.keys))
        workloads: dict[str, Callable[[str], Sample]] = {
            "1 client": lambda name: closed_loop(targets[name], one),
            f"{CLIENTS} clients": lambda name: closed_loop(targets[name], many),
            f"{options.rate:,}/s": lambda name: fixed_rate(targets[name], paced, options.rate),
        }
        if options.snapshots:
            workloads = {
                "snapshots": lambda name: through_snapshots(clusters[name], paced, options.rate)
            }
        return {
            f"replicated put, {label}": in_turns(
                label, options.rounds, {name: partial(workload, name) for name in targets}
            )
            for label, workload in workloads.items()
        }


def main() -> None:
    parser = argument_parser(
        __doc__, rounds=9, seconds=0.7, tail_seconds=2.0, keys=10_000, value_bytes=256, rate=2000
    )
    add_against(parser)
    parser.add_argument(
        "--snapshots",
        action="store_true",
        help="only dengine at the fixed rate, with a snapshot on every node in every round",
    )
    parser.add_argument(
        "--plot",
        type=Path,
        default=ROOT / "build/bench/latency.svg",
        help="where to plot latency by percentile; default: build/bench/latency.svg",
    )
    options = parser.parse_args()
    peers = {} if options.snapshots else present({"NATS": nats.version(), "Redis": redis.version()})
    samples = compare(options, peers)
    title = TITLE + "".join(f" ({name} {version})" for name, version in peers.items())
    results = report(title, samples)
    print_ratios(TITLE, results, lambda name: COLUMNS[name.rpartition(": ")[2]])
    save(options, results, peers)
    if present({"matplotlib": installed("matplotlib")}):
        from benchmarks.report import chart

        chart.draw_percentiles(title, samples, options.plot)
        print(f"Latency by percentile: {options.plot}\n")


if __name__ == "__main__":
    main()
