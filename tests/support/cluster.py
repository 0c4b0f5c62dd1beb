"""Real `dengine serve` processes on free ports, for tests and benchmarks.

    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        assert cluster.put(leader, "k", "v").status == 200
        cluster.kill(leader)

Nodes are controlled as a user would control them, through their configuration files, ports and
processes. Node IDs start at 1. Every wait has a deadline. A failure inside the `with` block prints
the end of each node's log.
"""

import http.client
import json
import os
import random
import re
import socket
import ssl
import subprocess
import sys
import time
import tomllib
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar
from urllib.parse import quote

ROOT = Path(__file__).resolve().parents[2]
POLL_S = 0.01
# Multiplies the limits after which something counts as hanging. `make arm` sets it.
SLOWDOWN = float(os.environ.get("TEST_SLOWDOWN", "1"))
START_S = 15.0  # Python startup on a busy machine, plus an election
STOP_S = 10.0 * SLOWDOWN
TURN_S = 0.3  # the next node stops after this time at the latest
CONTEXTS: dict[int, ssl.SSLContext] = {}  # by port, for ports that require TLS
LOG_LINES = 40  # printed per node when a test fails
# For tests with values of 16 MiB, which keep a node busy for longer than the usual timeout.
SLOW_ELECTIONS = {
    "raft.election.election_timeout_min_ms": 2000,
    "raft.election.election_timeout_max_ms": 3000,
}
T = TypeVar("T")


def eventually(what: str, probe: Callable[[], T], seconds: float) -> T:
    """Poll until `probe` returns a true value, and return that value."""
    deadline = time.monotonic() + seconds * SLOWDOWN
    while not (value := probe()):
        if time.monotonic() > deadline:
            raise AssertionError(f"{what}: not within {seconds * SLOWDOWN:g} s")
        time.sleep(POLL_S)
    return value


@dataclass(frozen=True)
class Answer:
    """An HTTP response. `status` is 0 if the connection was refused or lost."""

    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def connection_to(port: int, timeout: float) -> http.client.HTTPConnection:
    if port in CONTEXTS:
        context = CONTEXTS[port]
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=timeout, context=context)
    return http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)


def request(
    port: int,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    timeout: float = 10.0,
) -> Answer:
    """Send one request on a new connection. Connection errors return status 0."""
    connection = connection_to(port, timeout)
    try:
        connection.request(method, path, body, dict(headers or {}))
        response = connection.getresponse()
        return Answer(response.status, dict(response.getheaders()), response.read())
    except (OSError, http.client.HTTPException):
        return Answer(0)
    finally:
        connection.close()


def kv_path(key: str) -> str:
    return "/kv/" + quote(key, safe="")


def put(port: int, key: str, value: str, timeout: float = 10.0) -> Answer:
    body = json.dumps({"key": key, "value": value}).encode()
    return request(port, "POST", "/kv", body, {"Content-Type": "application/json"}, timeout)


def get(port: int, key: str, consistency: str | None = None, timeout: float = 10.0) -> Answer:
    query = f"?consistency={consistency}" if consistency else ""
    return request(port, "GET", kv_path(key) + query, timeout=timeout)


_recent_ports: deque[int] = deque()


def port_share(worker: int, workers: int) -> dict[str, str]:
    """Return the environment that gives one of several concurrent processes its own ports.

    A port is still free until its node has started, so two processes could choose the same one.
    """
    return {"TEST_PORT_SHARE": f"{worker} {workers}"}


def own_ports() -> range:
    """Return this process's ports. They are contiguous, since `dengine init` takes the next ones.

    They are below the ephemeral range, so no outgoing connection takes one while a node is down.
    """
    ports = range(15_000, 32_000)
    of_campaign = os.environ.get("TEST_PORT_SHARE", "0 1").split()
    of_xdist = (
        os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"),
        os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"),
    )
    for worker, workers in (of_campaign, of_xdist):
        size = len(ports) // int(workers)
        ports = ports[int(worker) * size :][:size]
    return ports


def free_ports(count: int) -> list[int]:
    """Return free ports, none that this process returned recently or that another may return."""
    found: list[int] = []
    ports = own_ports()
    while len(found) < count:
        port = random.SystemRandom().choice(ports)
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in _recent_ports:
            _recent_ports.append(port)
            found.append(port)
        if len(_recent_ports) > len(ports) // 2:  # or a long run would use up its share
            _recent_ports.popleft()
    return found


def toml(value: object) -> str:
    """Format a value as TOML with inline tables. JSON scalars are valid TOML."""
    if isinstance(value, Mapping):
        return "{ " + ", ".join(f"{k} = {toml(v)}" for k, v in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(toml(v) for v in value) + "]"
    return json.dumps(value)


def shipped_with(settings: Mapping[str, object]) -> str:
    """Return the shipped configuration with overrides, which are keyed by dotted path."""
    config = tomllib.loads((ROOT / "config" / "n1.toml").read_text())
    for path, value in settings.items():
        *sections, key = path.split(".")
        table = config
        for section in sections:
            table = table.setdefault(section, {})
        table[key] = value
    return "".join(f"{section} = {toml(table)}\n" for section, table in config.items())


@dataclass
class Node:
    """One node: its ports, its files and, while it runs, its process."""

    id: int
    http: int
    health: int
    raft: int
    directory: Path
    process: "subprocess.Popen[bytes] | None" = None
    joins: bool = False  # joins an existing cluster instead of forming one

    @property
    def config(self) -> Path:
        return self.directory / "node.toml"

    @property
    def data(self) -> Path:
        return self.directory / "db"

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None


class Cluster:
    """`n` nodes under `root`. `settings` apply to each: {"http.request_timeout_ms": 500}."""

    prelude = ""  # Python statements that each node runs before it starts

    def __init__(
        self,
        root: Path,
        n: int = 3,
        strategy: str = "MemFirst",
        settings: Mapping[str, object] | None = None,
    ) -> None:
        self.root, self.settings = root, dict(settings or {})
        if strategy != "MemFirst":  # as shipped
            self.settings = {"raft.persistence": {"strategy": strategy}, **self.settings}
        self.nodes: dict[int, Node] = {}
        for i in range(1, n + 1):
            self._make(i)
        for node in self.nodes.values():
            self._write_config(node, self.nodes.values())

    def _make(self, i: int) -> Node:
        self.nodes[i] = node = Node(i, *free_ports(3), self.root / f"n{i}")
        node.directory.mkdir(parents=True)
        return node

    def _write_config(self, node: Node, founders: Iterable[Node], *others: Node) -> None:
        """Write the node's configuration, listing `founders` as voters and `others` as learners."""
        named = [(n, 1) for n in founders] + [(n, 4) for n in others]
        node.config.write_text(
            shipped_with(
                {
                    "cluster.node_id": node.id,
                    "cluster.listen_address": f"127.0.0.1:{node.raft}",
                    "cluster.initial_cluster": [
                        {"id": n.id, "address": f"127.0.0.1:{n.raft}", "role": role, "status": 3}
                        for n, role in named
                    ],
                    "cluster.db_root_dir": str(node.data),
                    "http.port": node.http,
                    "http.health_port": node.health,
                    **self.settings,
                }
            )
        )

    def encrypt(self, certs: Path, *, mixed: bool = False, **more: object) -> None:
        """Enable TLS from each node's next start, with the certificate certs/nID.crt.

        `more` holds further settings, with `__` for a dot: `access__required=True`.
        """
        more_settings = {name.replace("__", "."): value for name, value in more.items()}
        kept = self.settings
        for node in self.nodes.values():
            self.settings = {
                **kept,
                **more_settings,
                "tls": {
                    "certificate": f"{certs}/n{node.id}.crt",
                    "key": f"{certs}/n{node.id}.key",
                    "authority": f"{certs}/ca.crt",
                    "mixed": mixed,
                },
            }
            if node.joins:
                self.join(node.id)
            else:
                self._write_config(node, [n for n in self.nodes.values() if not n.joins])
            if not mixed:
                for port in (node.http, node.health):
                    CONTEXTS[port] = ssl.create_default_context(cafile=f"{certs}/ca.crt")
        self.settings = kept

    def join(self, i: int) -> Node:
        """Write the configuration for node i to join or rejoin the cluster. Does not start it."""
        founders = [node for node in self.nodes.values() if node.id != i]
        node = self.nodes[i] if i in self.nodes else self._make(i)
        node.joins = True
        self._write_config(node, founders, node)
        return node

    # ------------------------------------------------------------ processes
    def __enter__(self) -> Self:
        try:
            self.start(*self.nodes)
            self.wait_leader()
        except BaseException:
            self.print_logs()
            self.stop()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None:
            self.print_logs()
        self.stop()

    def spawn(self, i: int) -> "subprocess.Popen[bytes]":
        """Start a process with node i's configuration, appending its output to the node's log."""
        node = self.nodes[i]
        environment = {k: v for k, v in os.environ.items() if not k.startswith("DENGINE__")}
        environment["PYTHONPATH"] = str(ROOT)
        program = (
            ("-m", "dengine")
            if not self.prelude
            else (
                "-c",
                f"{self.prelude}; import runpy; runpy.run_module('dengine', run_name='__main__')",
            )
        )
        command = [sys.executable, *program, "serve", "--config-path", str(node.config)]
        with node.log.open("ab") as log:
            return subprocess.Popen(
                command,
                cwd=node.directory,
                env=environment,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )

    def start(self, *ids: int) -> None:
        """Start the nodes and wait until their health ports respond."""
        for i in ids:
            assert not self.nodes[i].alive, f"node {i} is already running"
            self.nodes[i].process = self.spawn(i)
        for i in ids:
            probe = partial(self._started, i)
            assert eventually(f"node {i} starts", probe, START_S) == "up", f"node {i} exited"

    restart = start

    def _started(self, i: int) -> str:
        if not self.nodes[i].alive:
            return "ended"
        return "up" if self.health(i) else ""

    def kill(self, *ids: int) -> None:
        """Send SIGKILL to all the given nodes, then wait for them to exit."""
        for i in ids:
            process = self.nodes[i].process
            assert process is not None
            process.kill()
        for i in ids:
            self._reap(i)

    def terminate(self, i: int) -> int:
        """Send SIGTERM and return the exit status."""
        process = self.nodes[i].process
        assert process is not None
        process.terminate()
        return self._reap(i)

    def _reap(self, i: int) -> int:
        node = self.nodes[i]
        assert node.process is not None
        try:
            return node.process.wait(STOP_S)
        finally:
            node.process.kill()
            node.process.wait()
            node.process = None

    def stop(self) -> None:
        """Stop all nodes with SIGTERM, and kill those that do not exit in time.

        They stop in turn, because a leader waits for a successor that stops at the same time.
        """
        running = [node.process for node in self.nodes.values() if node.process]
        deadline = time.monotonic() + STOP_S
        for process in running:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(TURN_S)
        for process in running:
            try:
                process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        for node in self.nodes.values():
            node.process = None
            if node.log.exists():  # look for failed assertions of a debug build
                assert "AssertionError" not in node.log.read_text(errors="replace")

    def print_logs(self) -> None:
        for node in self.nodes.values():
            if node.log.exists():
                with node.log.open(errors="replace") as lines:
                    tail = "".join(deque(lines, LOG_LINES))
                print(f"---- node {node.id}: {node.log}\n{tail}", file=sys.stderr)

    # ------------------------------------------------------------ state
    def alive(self) -> list[int]:
        return [i for i, node in self.nodes.items() if node.alive]

    def check(self, i: int, path: str) -> int:
        """Return the HTTP status of `path` on node i's health port, or 0 without a response."""
        return request(self.nodes[i].health, "GET", path, timeout=1.0).status

    def health(self, i: int) -> dict[str, Any] | None:
        answer = request(self.nodes[i].health, "GET", "/health", timeout=1.0)
        return answer.json if answer.status == 200 else None

    def metrics(self, i: int) -> dict[str, float]:
        """Return node i's unlabelled metrics, named without `dengine_` and `_total`."""
        text = request(self.nodes[i].health, "GET", "/metrics").body.decode()
        found = re.findall(r"^dengine_(\w+?)(?:_total)? ([\d.e+-]+)$", text, re.M)
        return {name: float(value) for name, value in found}

    def leader(self) -> int | None:
        """Return the node whose /primary returns 200, if any."""
        return next((i for i in self.alive() if self.check(i, "/primary") == 200), None)

    def wait_leader(self, seconds: float = START_S, other_than: Iterable[int] = ()) -> int:
        banned = frozenset(other_than)

        def probe() -> int | None:
            leader = self.leader()
            return None if leader in banned else leader

        return eventually("a leader", probe, seconds)  # type: ignore[return-value]

    def wait_caught_up(self, i: int, seconds: float = START_S) -> None:
        """Wait until node i has applied everything that the leader has committed so far."""
        leader = eventually("the leader responds", lambda: self.health(self.wait_leader()), seconds)
        goal = leader["commit"]
        eventually(
            f"node {i} applies {goal}",
            lambda: (self.health(i) or {}).get("applied", -1) >= goal,
            seconds,
        )

    # ------------------------------------------------------------ requests to node i
    def compact(self, i: int) -> None:
        """Leave the node only a snapshot, which a peer that lags behind it then needs."""
        answer = request(self.nodes[i].health, "POST", "/admin/compact", timeout=120)
        assert answer.status == 200, answer

    def put(self, i: int, key: str, value: str, timeout: float = 10.0) -> Answer:
        return put(self.nodes[i].http, key, value, timeout)

    def get(
        self, i: int, key: str, consistency: str | None = None, timeout: float = 10.0
    ) -> Answer:
        return get(self.nodes[i].http, key, consistency, timeout)

    def delete(self, i: int, key: str, timeout: float = 10.0) -> Answer:
        return request(self.nodes[i].http, "DELETE", kv_path(key), timeout=timeout)
