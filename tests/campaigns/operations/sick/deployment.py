"""Three nodes behind the shipped Nginx and HAProxy files, in which only the addresses are changed.

With root, each node has its own network namespace and volume. Otherwise they run on loopback.
"""

from __future__ import annotations

import json
import re
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from typing import Any

from dengine.cli.deploy.plan import PROXY_PORTS
from dengine.cli.deploy.proxies import PROXY_FILES
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node, build
from tests.campaigns.chaos.plan import Plan
from tests.campaigns.torture.disks import Mode, library
from tests.support.cluster import ROOT, START_S, STOP_S, eventually, free_ports

Address = tuple[str, int]
PROBE_S = 1.0
# A node in the shipped files: its client or health address, or only the port of a health check.
SHIPPED_NODE = re.compile(r"(127\.0\.0\.1:|port )(808|1000)([123])\b")
_networks = count(1)


class Deployment:
    """Running nodes and proxies."""

    def __init__(self, nodes: dict[int, Node], network: Network | None) -> None:
        self.nodes, self.network = nodes, network
        self.etcd = {i: (node.host, *free_ports(1)) for i, node in nodes.items()}
        self.proxies = {name: ("127.0.0.1", *free_ports(1)) for name in PROXY_FILES}

    def leader(self) -> Node | None:
        return next((node for node in self.nodes.values() if check(node, "/primary") == 200), None)

    def choose(self, role: str) -> Node:
        """Return the leader or a follower."""
        leader = eventually("a leader", self.leader, START_S)
        assert leader is not None
        return leader if role == "leader" else self.others(leader)[0]

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.nodes.values() if other is not node]

    def is_formed(self) -> bool:
        return bool(self.leader()) and all(check(n, "/ready") == 200 for n in self.nodes.values())

    def address_of(self, shipped: re.Match[str]) -> str:
        node = self.nodes[int(shipped[3])]
        port = node.http if shipped[2] == "808" else node.health
        return f"port {port}" if shipped[1] == "port " else f"{node.host}:{port}"


@contextmanager
def deploy(
    root: Path, strategy: str, namespaces: bool, settings: dict[str, object] | None = None
) -> Iterator[Deployment]:
    """Start the nodes and both proxies. Their files and logs are under `root`."""
    with ExitStack() as stack:
        network = Network(next(_networks), 3) if namespaces else None
        if network:
            stack.callback(network.close)
        plan = Plan(1, 3, strategy, 0, {"log.mmap": "Auto", **(settings or {})})
        cluster = Deployment(build(plan, root, network), network)
        preload = library(root)
        for i, node in cluster.nodes.items():
            set_disk(node, Mode.FINE)
            node.wall_library = None
            node.environment = {
                "LD_PRELOAD": str(preload),
                "TORTURE_DISK": str(node.directory / "disk-mode"),
                "DENGINE__ETCD__PORT": str(cluster.etcd[i][1]),
            }
            node.start()
            stack.callback(lambda node=node: node.process and node.kill())
        eventually("the cluster is formed", cluster.is_formed, START_S)
        for name in cluster.proxies:
            stack.enter_context(proxy(name, cluster, root / name))
        yield cluster


@contextmanager
def proxy(name: str, cluster: Deployment, folder: Path) -> Iterator[None]:
    front = cluster.proxies[name]
    text = (ROOT / "dengine/deploy" / PROXY_FILES[name]).read_text()
    text = SHIPPED_NODE.sub(cluster.address_of, text)
    config = folder / PROXY_FILES[name]
    (folder / "logs").mkdir(parents=True)
    config.write_text(re.sub(rf":{PROXY_PORTS[name]}\b", f":{front[1]}", text))
    arguments = {"nginx": ["-p", folder, "-c", config, "-e", "stderr"], "haproxy": ["-f", config]}
    binary = shutil.which(name) or f"/usr/sbin/{name}"
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen([binary, *arguments[name]], stdout=log, stderr=log)
    try:
        eventually(f"{name} serves", lambda: ask(front, "GET", "/kv/none")[0] == 404, START_S)
        yield
    finally:
        process.terminate()
        try:
            process.wait(STOP_S)
        finally:
            process.kill()
            process.wait()


def set_disk(node: Node, mode: int) -> None:
    """Set a Mode, or the milliseconds that each sync takes."""
    switch = node.directory / "disk-mode"
    switch.touch()
    with switch.open("r+b") as file:  # the node has it mapped, so never truncate it
        file.write(struct.pack("i", mode))


def ask(address: Address, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Return the status and body, with status 0 if there was no response."""
    connection = HTTPConnection(*address, timeout=PROBE_S)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, HTTPException):
        return 0, b""
    finally:
        connection.close()


def check(node: Node, path: str) -> int:
    return ask((node.host, node.health), "GET", path)[0]


def health(node: Node) -> dict[str, Any]:
    status, body = ask((node.host, node.health), "GET", "/health")
    return json.loads(body) if status == 200 else {}


def url(address: Address) -> str:
    return f"http://{address[0]}:{address[1]}"
