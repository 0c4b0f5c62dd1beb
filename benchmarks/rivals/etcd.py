"""Runs an etcd cluster on loopback with default settings, which fsync every write."""

import json
import os
import re
import shutil
import ssl
import subprocess
from base64 import b64encode
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, Self

from benchmarks.harness.load import HOST
from benchmarks.rivals.grpc import GrpcConnection
from tests.support.cluster import CONTEXTS, Answer, eventually, free_ports, request

WAIT_S = 30.0


class Binary(NamedTuple):
    path: str
    version: str


@cache
def newest() -> Binary | None:
    """Return the newest etcd among $ETCD and all directories of $PATH, or None if there is none."""
    paths = [shutil.which("etcd", path=directory) for directory in os.get_exec_path()]
    if extra := os.environ.get("ETCD"):
        if not shutil.which(extra):
            raise SystemExit(f"ETCD={extra} is not an executable; set it to an etcd binary")
        paths.insert(0, shutil.which(extra))
    found = []
    for path in dict.fromkeys(os.path.realpath(path) for path in paths if path):
        output = subprocess.run(
            [path, "--version"], capture_output=True, text=True, timeout=WAIT_S, check=False
        ).stdout
        if match := re.search(r"etcd Version: ((\d+)\.(\d+)\.(\d+)(\S*))", output):
            is_release = not match[5]
            found.append(([*map(int, match.group(2, 3, 4)), is_release], Binary(path, match[1])))
    return max(found)[1] if found else None


class Etcd:
    """A cluster with the same methods as harness.servers.Dengine. Nodes are numbered from 1."""

    protocol = GrpcConnection

    def __init__(self, directory: Path, nodes: int = 3, *arguments: str) -> None:
        directory.mkdir(parents=True)
        self.directory, self.arguments = directory, arguments
        self.ports = dict(enumerate(free_ports(nodes), 1))
        self.peer_urls = {i: f"http://{HOST}:{port}" for i, port in enumerate(free_ports(nodes), 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.scheme = "http"

    def encrypt(self, certs: Path) -> None:
        """Use TLS for clients and peers from the next start, with the certificate certs/n1.crt."""
        self.scheme = "https"
        self.peer_urls = {i: url.replace("http:", "https:") for i, url in self.peer_urls.items()}
        self.arguments += (f"--peer-trusted-ca-file={certs}/ca.crt",)
        for side in ("", "peer-"):
            self.arguments += (
                f"--{side}cert-file={certs}/n1.crt",
                f"--{side}key-file={certs}/n1.key",
            )
        for port in self.ports.values():
            CONTEXTS[port] = ssl.create_default_context(cafile=certs / "ca.crt")

    def __enter__(self) -> Self:
        try:
            self.start(*self.ports)
            self.wait_leader()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.processes)

    def start(self, *nodes: int) -> None:
        binary = newest()
        assert binary is not None
        members = ",".join(f"n{i}={url}" for i, url in self.peer_urls.items())
        for i in nodes:
            url, peer_url = f"{self.scheme}://{HOST}:{self.ports[i]}", self.peer_urls[i]
            with (self.directory / f"n{i}.log").open("ab") as log:
                self.processes[i] = subprocess.Popen(
                    [
                        binary.path,
                        "--name",
                        f"n{i}",
                        "--data-dir",
                        self.directory / f"n{i}",
                        "--listen-peer-urls",
                        peer_url,
                        "--initial-advertise-peer-urls",
                        peer_url,
                        "--listen-client-urls",
                        url,
                        "--advertise-client-urls",
                        url,
                        "--initial-cluster",
                        members,
                        "--logger",
                        "zap",
                        *self.arguments,
                    ],
                    stdout=log,
                    stderr=log,
                )

    def kill(self, *nodes: int) -> None:
        for i in nodes:
            with self.processes.pop(i) as process:
                process.kill()

    def alive(self) -> list[int]:
        return list(self.processes)

    def pid(self, node: int) -> int:
        return self.processes[node].pid

    def wait_leader(self) -> int:
        def leader() -> int:
            statuses = {i: self._status(i) for i in self.processes}
            return next(
                (
                    i
                    for i, status in statuses.items()
                    if status and status.get("leader") == status["header"]["member_id"]
                ),
                0,
            )

        return eventually("etcd elects a leader", leader, WAIT_S)

    def client_ports(self) -> list[int]:
        return [*self.ports.values()]

    def leader_port(self) -> int:
        return self.ports[self.wait_leader()]

    def wait_caught_up(self, node: int) -> None:
        """Wait until the node has acknowledged a write, which it does only after applying it."""
        eventually("etcd catches up", lambda: self.put(node, "k", "v", 1.0).status == 200, WAIT_S)

    def put(self, node: int, key: str, value: str, timeout: float) -> Answer:
        """Put a key through the JSON gateway."""
        body = {
            "key": b64encode(key.encode()).decode(),
            "value": b64encode(value.encode()).decode(),
        }
        return request(
            self.ports[node], "POST", "/v3/kv/put", json.dumps(body).encode(), timeout=timeout
        )

    def _status(self, node: int) -> dict[str, Any]:
        response = request(self.ports[node], "POST", "/v3/maintenance/status", b"{}", timeout=1.0)
        return response.json if response.status == 200 else {}
