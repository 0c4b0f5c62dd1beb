"""Measures how long writes stall when the leader is stopped or killed.

    python -m tests.campaigns.operations.handover [--stops 200] [--kills 100]

Clients write continuously through the two followers. The gap is the longest time between two
acknowledgements, starting just before the signal. The exit status is 1 if a write failed or a node
exited with an error on SIGTERM. Timings depend on the machine, so they are reported, not checked.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np

from tests.campaigns.operations.load import Clients, Results
from tests.support.cluster import Cluster
from tests.support.results import print_result

CLIENTS = 16
KEYS = 1000  # per client, so that restarts do not load an ever larger store
BEFORE_S = 0.3  # duration of steady writes before each signal
AFTER_S = 0.7  # duration of writes under the next leader


def gap_ms(results: Results, since: float) -> float:
    times = [t for t in results.times if t >= since - BEFORE_S]
    return max(b - a for a, b in pairwise(times)) * 1000


async def fail_over(cluster: Cluster, clients: Clients, ports: list[int], how: str) -> float:
    """Stop or kill the leader, then restart it. Return the gap in ms."""
    leader = await asyncio.to_thread(cluster.wait_leader)
    ports[:] = [n.http for i, n in cluster.nodes.items() if i != leader]
    await asyncio.sleep(2 * BEFORE_S)
    clients.results.times.clear()
    await asyncio.sleep(BEFORE_S)
    begun = time.monotonic()
    if how == "SIGTERM":
        if status := await asyncio.to_thread(cluster.terminate, leader):
            clients.results.failed[f"exit status {status} after SIGTERM"] += 1
    else:
        await asyncio.to_thread(cluster.kill, leader)
    await asyncio.to_thread(cluster.wait_leader, 15.0, [leader])
    await asyncio.sleep(AFTER_S)
    gap = gap_ms(clients.results, begun)
    await asyncio.to_thread(cluster.start, leader)
    await asyncio.to_thread(cluster.wait_caught_up, leader)
    return gap


async def campaign(root: Path, strategy: str, how: str, count: int) -> dict[str, Any]:
    gaps: list[float] = []
    with Cluster(root / "nodes", strategy=strategy) as cluster:
        ports = [n.http for n in cluster.nodes.values()]
        clients = Clients(CLIENTS, lambda: ports, keys=KEYS)
        clients.start()
        try:
            for n in range(count):
                gaps.append(await fail_over(cluster, clients, ports, how))
                print(f"\r{how} {n + 1} of {count}: {gaps[-1]:.0f} ms ", end="", file=sys.stderr)
        finally:
            results = await clients.stop()
    print(file=sys.stderr)
    return {
        "how": how,
        "strategy": strategy,
        "blows": count,
        "writes": len(results.revisions),
        "gap ms": {
            name: round(np.quantile(gaps or np.nan, q, method="inverted_cdf").item(), 1)
            for name, q in (("min", 0), ("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("max", 1))
        },
        "repeated": results.retries,
        "own node died": len(results.unknown),
        "violations": [f"{n} writes failed with {what}" for what, n in results.failed.items()],
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.handover", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--stops", type=int, default=200, help="number of leaders to SIGTERM")
    parser.add_argument("--kills", type=int, default=100, help="number of leaders to kill -9")
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    a = parser.parse_args()
    wrong = False
    for how, count in (("SIGTERM", a.stops), ("kill -9", a.kills)):
        if count == 0:
            continue
        with tempfile.TemporaryDirectory(prefix="dengine-handover-") as root:
            result = asyncio.run(campaign(Path(root), a.strategy, how, count))
        wrong |= bool(result["violations"])
        print_result(result)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
