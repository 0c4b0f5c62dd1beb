"""The faults. Each makes one node sick, and returns a function that tells whether it took effect.

A fault lasts until the end of its cell, except for the restart.
"""

from __future__ import annotations

import os
import re
import resource
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dengine import Client
from tests.campaigns.chaos.disk import stopped
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.operations.sick.callers import Callers
from tests.campaigns.operations.sick.deployment import Deployment, ask, check, health, set_disk, url
from tests.campaigns.torture.disks import Mode
from tests.support.cluster import START_S, eventually

Proof = Callable[[], bool]
SPARE_BYTES = 16 << 20  # memory left to a node; it wants 32 MiB to accept data
BATCHES, BATCH_KEYS = 40, 5000  # the data that a restarting node has to load
DROP_ALL = """table ip unreachable {
    chain in { type filter hook input priority 0; policy drop; }
    chain out { type filter hook output priority 0; policy drop; }
}"""


class Fault(NamedTuple):
    inject: Callable[[Deployment, Node], Proof]
    needs_root: bool = False
    silent: bool = False  # the node neither responds nor closes its connections
    load: Callable[[Callers, float], None] = lambda *_: None  # further requests, until that time
    prepare: Callable[[Deployment], None] = lambda _: None


def kill(cluster: Deployment, node: Node) -> Proof:
    died = node.kill()
    return lambda: died


def freeze(cluster: Deployment, node: Node) -> Proof:
    node.pause()
    return lambda: node.process is not None and stopped(node.process.pid)


def cut(cluster: Deployment, node: Node, *, sending: bool, receiving: bool) -> Proof:
    """Drop packets between the node and its peers. Callers and proxies still reach it."""
    network, peers = cluster.network, [other.id for other in cluster.others(node)]
    assert network is not None
    network.begin(
        1,
        [(node.id, i) for i in peers if sending] + [(i, node.id) for i in peers if receiving],
        "drop",
    )
    return lambda: check(node, "/health") == 200 and network.end(1) > 0


def unplug(cluster: Deployment, node: Node) -> Proof:
    assert cluster.network is not None
    cluster.network.inside(node.id, "nft", "-f", "-", stdin=DROP_ALL)
    return lambda: node.runs and check(node, "/health") == 0


def fill_disk(cluster: Deployment, node: Node) -> Proof:
    """Take all free blocks of the node's volume, as another program might."""
    assert node.disk is not None
    with open(f"{node.disk.host_path}/filler", "wb") as filler:
        for shift in range(28, 11, -1):
            with suppress(OSError):
                os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, 1 << shift)
    return lambda: health(node).get("disk_full") is True


def stall_disk(cluster: Deployment, node: Node) -> Proof:
    logged = log_from_now(node)
    set_disk(node, Mode.ALL_HANG)
    return lambda: "a sync has taken" in logged()


def limit_memory(cluster: Deployment, node: Node) -> Proof:
    """Limit the data segment of the running node, so that its allocations really fail.

    A limit of its address space would not, since malloc has reserved plenty for each thread.
    """
    assert node.process is not None
    logged, pid = log_from_now(node), node.process.pid
    kib = re.findall(r"VmData:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]
    limit = (int(kib) << 10) + SPARE_BYTES
    resource.prlimit(pid, resource.RLIMIT_DATA, (limit, limit))
    return lambda: bool(
        re.search(
            "(?i)memory",
            logged() + ask((node.host, node.http), "PUT", "/kv/more", b"v")[1].decode(),
        )
    )


def remove_directory(cluster: Deployment, node: Node) -> Proof:
    data = Path(node.disk.host_path if node.disk else node.directory) / "db"
    existed = (data / "meta").exists()
    shutil.rmtree(data, ignore_errors=True)  # the node may be creating a file
    gone = not (data / "meta").exists()
    return lambda: existed and gone


def restart_empty(cluster: Deployment, node: Node) -> Proof:
    """Start the node with its usual configuration, as a service manager would."""
    died, removed = kill(cluster, node), remove_directory(cluster, node)
    node.start()
    return lambda: died() and removed() and comes_back(node, "/health")


def restart(cluster: Deployment, node: Node) -> Proof:
    status = node.stop()
    node.start()
    return lambda: status == 0 and comes_back(node, "/ready")


def store_many_keys(cluster: Deployment) -> None:
    leader = cluster.choose("leader")
    with Client(url((leader.host, leader.http))) as client:
        for n in range(BATCHES):
            with client.batch() as batch:
                for i in range(BATCH_KEYS):
                    batch[b"many/%d/%d" % (i, n)] = bytes(64)


def comes_back(node: Node, path: str) -> bool:
    return eventually(f"node {node.id} passes {path}", lambda: check(node, path) == 200, START_S)


def log_from_now(node: Node) -> Callable[[], str]:
    size = node.log.stat().st_size
    return lambda: node.log.read_bytes()[size:].decode(errors="replace")


FAULTS = {
    "killed": Fault(kill),
    "frozen": Fault(freeze, silent=True),
    "cut off": Fault(partial(cut, sending=True, receiving=True), needs_root=True),
    "cannot send": Fault(partial(cut, sending=True, receiving=False), needs_root=True),
    "cannot receive": Fault(partial(cut, sending=False, receiving=True), needs_root=True),
    "unreachable": Fault(unplug, needs_root=True, silent=True),
    "disk full": Fault(fill_disk, needs_root=True, load=Callers.write_large_values),
    "disk stalled": Fault(stall_disk),
    "out of memory": Fault(limit_memory, load=Callers.write_large_values),
    "directory removed": Fault(remove_directory),
    "restarted empty": Fault(restart_empty),
    "restarting": Fault(restart, prepare=store_many_keys),
}
