"""Isolates leaders, measures the failover time, and checks that there are never two primaries.

    python -m tests.campaigns.operations.isolate [--times 50]           as root

Each node has its own network namespace. All packets between the leader and the others are dropped,
while every node's `/primary` is polled every 5 ms from outside. As in chaos/watch.py, seeing
a primary of an older term after one of a newer term is a violation.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from tests.campaigns.chaos.ground import enter_namespaces, missing, obey_signals, scratch
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node, build
from tests.campaigns.chaos.plan import Plan
from tests.campaigns.chaos.watch import Watch, follow, request
from tests.support.results import print_result

FORM_S = 20.0
NEXT_S = 10.0
STEADY_S = 1.0  # time with full connectivity between isolations
ALONE_S = 0.5  # how long the isolation continues after the failover


async def until(what: str, seconds: float, probe: Callable[[], Any]) -> Any:
    end = time.monotonic() + seconds
    while not (value := await probe()):
        if time.monotonic() > end:
            raise TimeoutError(f"{what}: not within {seconds:g} s")
        await asyncio.sleep(0.002)
    return value


async def primary(nodes: dict[int, Node], other_than: int = 0) -> int:
    for i, node in nodes.items():
        if i != other_than and (await request(node.host, node.health, "/primary"))[0] == 200:
            return i
    return 0


async def is_healthy(nodes: dict[int, Node]) -> bool:
    """Return whether one node is the leader and all others follow it."""
    leader = await primary(nodes)
    statuses = [
        (await request(n.host, n.health, "/replica"))[0] for i, n in nodes.items() if i != leader
    ]
    return bool(leader) and set(statuses) == {200}


async def isolate(network: Network, nodes: dict[int, Node], number: int) -> float:
    """Isolate the leader and return the seconds until another node is primary."""
    await until("the cluster is healthy", FORM_S, lambda: is_healthy(nodes))
    await asyncio.sleep(STEADY_S)
    leader = await primary(nodes)
    if not leader:
        raise TimeoutError("no primary in a healthy cluster")
    links = [link for i in nodes if i != leader for link in ((i, leader), (leader, i))]
    await asyncio.to_thread(network.begin, number, links, "drop")
    begun = time.monotonic()
    await until("another primary", NEXT_S, lambda: primary(nodes, leader))
    took = time.monotonic() - begun
    await asyncio.sleep(ALONE_S)
    if await asyncio.to_thread(network.end, number) == 0:
        raise TimeoutError("no packet was dropped")
    return took


async def campaign(root: Path, times: int) -> dict[str, Any]:
    network = Network(1, 3)
    nodes: dict[int, Node] = {}
    watch, end = Watch(), asyncio.Event()
    waits: list[float] = []
    try:
        nodes = build(Plan(1, 3, "MemFirst", 0, {}), root, network)
        for node in nodes.values():
            node.start()
        watching = [
            asyncio.create_task(follow(watch, i, n.host, n.health, end)) for i, n in nodes.items()
        ]
        for n in range(times):
            waits.append(await isolate(network, nodes, n))
            print(f"\r{n + 1} of {times}: {waits[-1] * 1e3:.0f} ms ", end="", file=sys.stderr)
        end.set()
        await asyncio.gather(*watching)
    finally:
        print(file=sys.stderr)
        for node in nodes.values():
            if node.process is not None:
                node.kill()
        network.close()
    return {
        "isolations": times,
        "next primary after ms": {
            name: round(np.quantile(waits, q, method="inverted_cdf").item() * 1e3)
            for name, q in (("min", 0), ("p50", 0.5), ("p99", 0.99), ("max", 1))
        },
        "samples": watch.samples,
        "terms with a primary": len(watch.owners),
        "violations": watch.violations,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.isolate", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--times", type=int, default=50)
    a = parser.parse_args()
    if why := missing():
        print(f"{why}: this needs namespaces")
        return 2
    enter_namespaces("tests.campaigns.operations.isolate")
    obey_signals()
    with scratch("dengine-isolate-") as root:
        result = asyncio.run(campaign(root, a.times))
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
