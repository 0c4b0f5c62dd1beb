"""Checks that writes through followers or Nginx apply exactly once while leaders are killed.

    python -m tests.campaigns.operations.once [--writes 200000] [--kills 100] [--nginx]

Each write has its own key and revision, so the final revision equals the number of applied writes,
and no revision may be returned twice. Without Nginx, clients use only followers and must not notice
a leader's death. A write whose own node died is looked up at the end. Through Nginx, every request
must succeed. The exit status is 1 on any violation.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.campaigns.operations.load import Clients, Results
from tests.support.cluster import Cluster
from tests.support.proxies import proxy
from tests.support.results import print_result

CLIENTS = 32
BETWEEN_S = 0.3  # from restarting one leader to killing the next


def violations(cluster: Cluster, results: Results, nginx: bool) -> tuple[list[str], int]:
    """Return the violations, and how many writes with an unknown outcome were applied."""
    wrong = [f"{n} writes failed with {what}" for what, n in results.failed.items()]
    leader = cluster.wait_leader()
    found = sum(cluster.get(leader, key).status == 200 for key in results.unknown)
    if nginx and results.unknown:
        wrong.append(f"{len(results.unknown)} requests got no response from Nginx")
    if len(set(results.revisions)) < len(results.revisions):
        wrong.append(f"{len(results.revisions) - len(set(results.revisions))} duplicate revisions")
    state = cluster.health(leader) or {}
    if state.get("revision") != len(results.revisions) + found:
        wrong.append(
            f"the store is at revision {state.get('revision')}, {len(results.revisions)} "
            f"writes were acknowledged and {found} others applied"
        )
    return wrong, found


async def kill_leaders(
    cluster: Cluster, followers: list[int], kills: int, writes: int, results: Results
) -> int:
    """Kill leaders until both `kills` and `writes` are reached. Return the number killed."""
    died = 0
    while died < kills or len(results.revisions) < writes:
        leader = await asyncio.to_thread(cluster.wait_leader)
        followers[:] = [n.http for i, n in cluster.nodes.items() if i != leader]
        await asyncio.sleep(BETWEEN_S)
        if await asyncio.to_thread(cluster.leader) != leader:
            continue
        await asyncio.to_thread(cluster.kill, leader)
        died += 1
        await asyncio.to_thread(cluster.wait_leader, 15.0, [leader])
        await asyncio.to_thread(cluster.start, leader)
        await asyncio.to_thread(cluster.wait_caught_up, leader)
        print(
            f"\r{died} leaders killed, {len(results.revisions):,} writes, "
            f"{results.retries:,} retries",
            end="",
            file=sys.stderr,
            flush=True,
        )
    print(file=sys.stderr)
    return died


async def campaign(
    root: Path, strategy: str, writes: int, kills: int, nginx: bool
) -> dict[str, Any]:
    settings = {"raft.snapshot.entries": 20_000, "raft.snapshot.keep_bytes": 1 << 20}
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(root / "nodes", strategy=strategy, settings=settings))
        nodes = cluster.nodes.values()
        leader = cluster.wait_leader()
        ports = [n.http for i, n in cluster.nodes.items() if i != leader]
        if nginx:
            health = [n.health for n in nodes]
            front = stack.enter_context(proxy("nginx", [n.http for n in nodes] + health, root))
            ports = [front]
        clients = Clients(CLIENTS, lambda: ports)
        followers = [] if nginx else ports
        begun = time.monotonic()
        clients.start()
        try:
            died = await kill_leaders(cluster, followers, kills, writes, clients.results)
        finally:
            results = await clients.stop()
        wrong, found = await asyncio.to_thread(violations, cluster, results, nginx)
        return {
            "through": "nginx" if nginx else "followers",
            "strategy": strategy,
            "leaders killed": died,
            "acknowledged": len(results.revisions),
            "own node died": len(results.unknown),
            "of these applied": found,
            "not proposed, repeated": results.retries,
            "seconds": round(time.monotonic() - begun),
            "violations": wrong,
        }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.once", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--writes", type=int, default=200_000, help="minimum number of writes")
    parser.add_argument("--kills", type=int, default=100, help="minimum number of leaders to kill")
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    parser.add_argument("--nginx", action="store_true", help="use Nginx and its idempotency keys")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-once-") as root:
        result = asyncio.run(campaign(Path(root), a.strategy, a.writes, a.kills, a.nginx))
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
