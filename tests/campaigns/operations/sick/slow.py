"""Cells in which the cluster is slow or incomplete, but nothing that it needs is down.

Requests may take long here. None may fail, and the leader must stay.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from dengine import Client, errors
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.operations.sick.callers import Callers
from tests.campaigns.operations.sick.cells import Result, sick_node
from tests.campaigns.operations.sick.deployment import Deployment, ask, check, health, set_disk, url
from tests.campaigns.operations.sick.faults import Fault, Proof, comes_back
from tests.campaigns.operations.sick.traffic import KEYS
from tests.support.cluster import eventually

RATE = 100  # an AsyncClient has at most 100 calls in flight
IMPORTERS, IMPORTED = 48, bytes(500_000)
LINK = "160mbit"  # the leader sends to two followers, so a write of the import takes about 3 s
RESUME_S = 20.0


def slow_cluster(cluster: Deployment, fault: Fault, seconds: float) -> Result:
    leader = cluster.choose("leader")
    term = health(leader)["term"]
    result = sick_node(cluster, fault, "follower", seconds, RATE)
    result.late.clear()
    if (found := health(leader))["role"] != "leader" or found["term"] != term:
        result.wrong.append(f"the leader of term {term} is a {found['role']} in {found['term']}")
    return result


def slow_disks(cluster: Deployment, node: Node, *, ms: int) -> Proof:
    for each in cluster.nodes.values():
        set_disk(each, ms)

    def took_effect() -> bool:
        began = time.monotonic()
        with Client(url((node.host, node.http))) as client:
            for _ in range(2):  # MemFirst acknowledges at once, until its syncs are overdue
                client.put("slow", "v")
                time.sleep(ms / 1500)
        return time.monotonic() - began > ms / 750 + 0.05

    return took_effect


def narrow_links(cluster: Deployment, _: Node) -> Proof:
    network = cluster.network
    assert network is not None
    shaper = f"tc qdisc add dev eth0 root tbf rate {LINK} burst 256kb latency 50ms"
    for i in cluster.nodes:
        network.inside(i, *shaper.split())
    return lambda: any(
        "overlimits 0 " not in network.inside(i, "tc", "-s", "qdisc", "show", "dev", "eth0")
        for i in cluster.nodes
    )


def import_values(callers: Callers, end: float) -> None:
    def write(name: str) -> None:
        while time.monotonic() < end:
            client.put(name, IMPORTED)

    with Client(callers.ways["nginx 1"]) as client, ThreadPoolExecutor(IMPORTERS) as pool:
        list(
            pool.map(partial(callers.note, caller=write), [f"import/{n}" for n in range(IMPORTERS)])
        )


def start_replacement(cluster: Deployment, node: Node) -> Proof:
    """Restart the node empty. It joins only once the callers have finished."""
    node.kill()
    node.wipe()
    node.start()

    def joins() -> bool:
        leader = cluster.choose("leader")
        was_waiting = check(node, "/health") == 200 and check(node, "/ready") != 200
        ask((leader.host, leader.health), "POST", f"/admin/member/replace?id={node.id}")
        return was_waiting and comes_back(node, "/ready")

    return joins


def read_eventually(callers: Callers, end: float) -> None:
    def read(_: str, urls: list[str]) -> None:
        with Client(urls) as client:
            if client.get(KEYS[0], consistency="eventual") is None:
                raise errors.Error(f"the key {KEYS[0]} is missing, although it was never deleted")

    while time.monotonic() < end:
        for way, urls in callers.ways.items():
            callers.note(f"eventual read, {way}", read, urls)
        time.sleep(0.02)


def slow_election(cluster: Deployment, *, ms: int) -> Result:
    leader, result = cluster.choose("leader"), Result()
    slow_disks(cluster, leader, ms=ms)
    with Client([url((node.host, node.http)) for node in cluster.others(leader)], 60) as client:
        client.put("k", "before")
        struck = time.monotonic()
        leader.kill()

        def writes() -> bool:
            try:
                return bool(client.put("k", "after"))
            except errors.UnavailableError:
                return False

        eventually("writes resume", writes, 3 * RESUME_S)
    result.figures["longest s"] = round(seconds := time.monotonic() - struck, 2)
    if seconds > RESUME_S:
        result.wrong.append(f"writes resumed only after {seconds:.1f} s")
    return result


SLOW = {
    **{
        f"all disks {ms / 1000} s": Fault(partial(slow_disks, ms=ms))
        for ms in (400, 800, 1500, 2100)
    },
    "import on narrow links": Fault(narrow_links, needs_root=True, load=import_values),
    "replacement": Fault(start_replacement, needs_root=True, load=read_eventually),
}
