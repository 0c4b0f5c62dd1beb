"""The cost of sending a snapshot to a follower.

A follower is down while the leader writes --gib of data and compacts its log. Puts are measured in
slices of two seconds, before and during the transfer. A second follower is then killed three times
during its transfer, to count the bytes that are sent again.
"""

import os
import time

from benchmarks.harness.load import Connection, Load, measure, preload
from benchmarks.harness.program import argument_parser, console, save, scratch
from benchmarks.harness.sample import Sample, report
from tests.support.cluster import Cluster, eventually, request

VALUE_BYTES = 4096
LIMIT_S = 600.0
SLICE_S = 2.0
KILLS = 3
RECEIVED = "snapshot_bytes_received"
# Snapshots are taken only on request, and no log is kept behind them.
SETTINGS = {"raft.snapshot.keep_bytes": 0, "raft.snapshot.entries": 1 << 40}


def compact(cluster: Cluster, leader: int, load: Load) -> int:
    """Take snapshots until the current end of the log is compacted. Return the last one's size."""
    node = cluster.nodes[leader]
    last = request(node.health, "GET", "/health").json["last"]
    deadline = time.monotonic() + LIMIT_S
    while request(node.health, "GET", "/health").json["first"] <= last:
        if time.monotonic() > deadline:
            raise TimeoutError(f"the log was not compacted within {LIMIT_S:g} s")
        measure(node.http, Connection, load)
        response = request(node.health, "POST", "/admin/snapshot", timeout=LIMIT_S)
        if response.status != 200:
            raise RuntimeError(f"snapshot failed with status {response.status}: {response.body!r}")
    return max((node.data / "snapshot").glob("*.snap")).stat().st_size


def is_installed(cluster: Cluster, node: int) -> bool:
    return bool(cluster.metrics(node)["snapshots_installed"])


def puts_during_transfer(cluster: Cluster, port: int, follower: int, load: Load) -> list[Sample]:
    samples: list[Sample] = []

    def measure_slice() -> bool:
        samples.append(measure(port, Connection, load))
        return is_installed(cluster, follower)

    cluster.start(follower)
    eventually("the snapshot is installed", measure_slice, LIMIT_S)
    return samples


def interrupted_transfer(cluster: Cluster, follower: int, size: int) -> tuple[float, int]:
    """Kill the follower at even steps of its transfer. Return the bytes received and the kills."""
    earlier, kills = 0.0, 0

    def poll() -> bool:
        nonlocal earlier, kills
        metrics = cluster.metrics(follower)
        if metrics["snapshots_installed"]:
            return True
        total = earlier + metrics[RECEIVED]
        if kills < KILLS and size * (kills + 1) / (KILLS + 1) <= total < size:
            cluster.kill(follower)
            cluster.start(follower)
            earlier, kills = total, kills + 1
        return False

    cluster.start(follower)
    eventually("the snapshot is installed", poll, LIMIT_S)
    return earlier + cluster.metrics(follower)[RECEIVED], kills


def main() -> None:
    parser = argument_parser(__doc__, gib=1.0, clients=16, slices=8)
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    options = parser.parse_args()
    load = Load("put", options.clients, SLICE_S, key_count=2000)
    with scratch(options) as directory, Cluster(directory, 3, options.strategy, SETTINGS) as nodes:
        leader = nodes.wait_leader()
        port = nodes.nodes[leader].http
        first, second = (i for i in nodes.nodes if i != leader)
        nodes.kill(first)
        preload(
            port,
            Connection,
            (
                (f"big{i:08d}", os.urandom(VALUE_BYTES))  # incompressible
                for i in range(int(options.gib * 2**30 / VALUE_BYTES))
            ),
        )
        compact(nodes, leader, load)
        before = [measure(port, Connection, load) for _ in range(options.slices)]
        during = puts_during_transfer(nodes, port, first, load)
        nodes.wait_caught_up(first, LIMIT_S)
        nodes.kill(second)
        size = compact(nodes, leader, load)
        received, kills = interrupted_transfer(nodes, second, size)
    results = report(
        "Puts on the leader around a snapshot transfer",
        {"put": {"before": before, "during": during}},
    )
    console.print(
        f"A follower killed {kills} times received at least {received / 1e6:,.1f} MB "
        f"for a snapshot of {size / 1e6:,.1f} MB."
    )
    save(options, results | {"transfer bytes": {"received": [received], "snapshot": [size]}})


if __name__ == "__main__":
    main()
