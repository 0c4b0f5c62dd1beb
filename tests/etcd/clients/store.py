"""The store that third-party clients run against: existing nodes, or etcd on free ports.

Nodes are inspected only through their client URLs, so etcd and dengine are treated alike.
"""

import operator
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self
from urllib.parse import urlsplit

from tests.support.cluster import START_S, eventually, free_ports, request

STOP_S = 10.0


class Store(ABC):
    """A cluster of nodes, numbered from 1, each with a client URL."""

    urls: dict[int, str]

    def port(self, i: int) -> int:
        port = urlsplit(self.urls[i]).port
        assert port is not None, f"{self.urls[i]} has no port"
        return port

    def serves(self, i: int, path: str) -> bool:
        return request(self.port(i), "GET", path, timeout=1.0).status == 200

    def status(self, i: int) -> tuple[str, str]:
        """Return the ID of the leader that node i knows ("" if none), and the ID of node i."""
        response = request(self.port(i), "POST", "/v3/maintenance/status", b"{}", timeout=1.0)
        found = response.json if response.status == 200 else {"header": {}}
        return found.get("leader", ""), found["header"].get("member_id", "unknown")

    def leader(self) -> int:
        """Wait until one of the nodes is the leader, and return it."""

        def one() -> int:
            return next((i for i in self.urls if operator.eq(*self.status(i))), 0)

        return eventually("a leader of the store", one, START_S)

    @property
    def is_ours(self) -> bool:
        return True

    @abstractmethod
    def start(self, *ids: int) -> None:
        """Start these nodes and wait until they are up."""

    @abstractmethod
    def kill(self, i: int) -> None:
        """Kill node i with SIGKILL and wait for it to exit."""

    @abstractmethod
    def end(self) -> None:
        """Stop all nodes."""

    def __enter__(self) -> Self:
        try:
            self.start(*self.urls)
            eventually("the store knows a leader", lambda: self.status(1)[0], START_S)
        except BaseException:
            self.end()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()


class Running(Store):
    """Externally managed nodes, which are never killed."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = dict(enumerate(urls, 1))

    @property
    def is_ours(self) -> bool:
        return False

    def start(self, *ids: int) -> None:
        for i in ids:
            eventually(f"{self.urls[i]} responds", partial(self.serves, i, "/version"), START_S)

    def kill(self, i: int) -> None:
        raise AssertionError(f"{self.urls[i]} is managed externally")

    def end(self) -> None:
        """Leave the nodes running."""


class Etcd(Store):
    """`n` processes of the installed etcd, with their data and logs under `root`."""

    def __init__(self, root: Path, n: int) -> None:
        binary = shutil.which("etcd")
        assert binary is not None, "etcd is not installed (apt install etcd-server)"
        self.binary, self.root = binary, root
        self.urls = {i: f"http://127.0.0.1:{p}" for i, p in enumerate(free_ports(n), 1)}
        self.peers = {i: f"http://127.0.0.1:{p}" for i, p in enumerate(free_ports(n), 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *ids: int) -> None:
        founders = ",".join(f"n{i}={peer}" for i, peer in self.peers.items())
        for i in ids:
            with (self.root / f"etcd{i}.log").open("ab") as log:
                self.processes[i] = subprocess.Popen(
                    [
                        self.binary,
                        "--name",
                        f"n{i}",
                        "--data-dir",
                        str(self.root / f"etcd{i}"),
                        "--listen-client-urls",
                        self.urls[i],
                        "--advertise-client-urls",
                        self.urls[i],
                        "--listen-peer-urls",
                        self.peers[i],
                        "--initial-advertise-peer-urls",
                        self.peers[i],
                        "--initial-cluster",
                        founders,
                        "--logger",
                        "zap",
                    ],
                    stdout=log,
                    stderr=log,
                    stdin=subprocess.DEVNULL,
                )
        for i in ids:
            eventually(f"etcd {i} responds", partial(self.serves, i, "/health"), START_S)

    def kill(self, i: int) -> None:
        process = self.processes.pop(i)
        process.kill()
        process.wait()

    def end(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes.clear()
