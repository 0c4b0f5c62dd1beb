"""Run the shipped proxy configurations with the real Nginx and HAProxy.

Fake nodes record the requests they receive, to test routing and retries. Real nodes test failover.
"""

import asyncio
import re
import resource
import signal
import socket
import subprocess
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread
from typing import Self

import pytest

from dengine import Client
from tests.support.cluster import ROOT, Answer, Cluster, eventually, free_ports, get, put, request
from tests.support.proxies import proxies, proxy, proxy_process
from tests.support.requirements import needs_program, program

WRITES = ("POST", "PUT", "DELETE")


class FakeNode:
    """A client port that records requests, and a health port that returns 200 for paths in `up`.

    If `drop` is set, the node closes the connection after reading a request, so the outcome is
    unknown. Otherwise it responds with `status` after `delay_s`. `keys` collects the
    Idempotency-Key of every request.
    """

    def __init__(self, kv_port: int, health_port: int) -> None:
        self.ports = {kv_port: self._kv, health_port: self._health}
        self.up = {"/health", "/ready"}
        self.drop, self.status, self.delay_s = False, 200, 0.0
        self.seen: list[str] = []
        self.keys: list[str] = []
        self.accepted = 0  # on the client port
        self.not_ready = 0  # the checks of /ready that have failed
        self.listeners: list[socket.socket] = []
        self.open: dict[socket.socket, asyncio.Task[None]] = {}

    def _kv(self, line: str) -> int:
        self.seen.append(line)
        return 0 if self.drop else self.status

    def _health(self, line: str) -> int:
        path = line.split()[1]
        self.not_ready += path == "/ready" and path not in self.up
        return 200 if path in self.up else 503

    async def start(self) -> None:
        loop = asyncio.get_running_loop()
        for port, handler in self.ports.items():
            listener = socket.create_server(("127.0.0.1", port), backlog=1024)
            loop.add_reader(listener, self._accept, listener, handler)
            self.listeners.append(listener)

    async def refuse(self) -> None:
        for listener in self.listeners:
            asyncio.get_running_loop().remove_reader(listener)
            listener.close()
        self.listeners.clear()

    async def stop(self) -> None:
        """Simulate a killed process: refuse new connections and close existing ones."""
        await self.refuse()
        for connection in self.open:
            with suppress(OSError):  # the client closed first
                connection.shutdown(socket.SHUT_RDWR)
        await asyncio.gather(*self.open.values())

    def _accept(self, listener: socket.socket, handler: Callable[[str], int]) -> None:
        """Accept by hand, since closing an asyncio server leaks a just-accepted connection."""
        connection, _ = listener.accept()
        self.accepted += handler == self._kv
        self.open[connection] = asyncio.create_task(self._serve(connection, handler))

    async def _serve(self, connection: socket.socket, handler: Callable[[str], int]) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        with suppress(EOFError, OSError):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                length = re.search(r"content-length: (\d+)", head, re.I)
                self.keys += re.findall(r"^idempotency-key: (.+)\r$", head, re.I | re.M)
                await reader.readexactly(int(length[1]) if length else 0)
                if not (status := handler(head.split("\r\n", 1)[0])):
                    break
                if self.delay_s and handler == self._kv:
                    with suppress(TimeoutError):  # or until the proxy gives up
                        await asyncio.wait_for(reader.read(1), self.delay_s)
                writer.write(b"HTTP/1.1 %d x\r\nContent-Length: 0\r\n\r\n" % status)
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
        del self.open[connection]


class FakeCluster:
    """Three fake nodes on an event loop in a background thread. Node 1 starts as the primary."""

    def __init__(self) -> None:
        self.ports = free_ports(6)
        self.nodes = [FakeNode(*pair) for pair in zip(self.ports[:3], self.ports[3:], strict=True)]
        self.nodes[0].up.add("/primary")
        self.loop = asyncio.new_event_loop()
        self.thread = Thread(target=self.loop.run_forever)

    def run(self, work: Coroutine[None, None, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self.loop).result(5.0)

    def __enter__(self) -> Self:
        self.thread.start()
        for node in self.nodes:
            self.run(node.start())
        return self

    def __exit__(self, *_: object) -> None:
        for i in range(3):
            self.kill(i)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()

    def kill(self, i: int) -> None:
        self.run(self.nodes[i].stop())

    def seen(self, method: str) -> list[int]:
        """Return each node's request count for this method, excluding /kv/none probes."""
        return [
            sum(line.startswith(method) and "/kv/none " not in line for line in node.seen)
            for node in self.nodes
        ]


@pytest.fixture
def fakes() -> Iterator[FakeCluster]:
    with FakeCluster() as cluster:
        yield cluster


def allow_many_files(stack: ExitStack) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limits[1] < 8192:
        pytest.skip("too few open files are allowed")
    stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 8192), limits[1]))


def write(front: int, method: str) -> Answer:
    return request(front, method, "/kv" if method == "POST" else "/kv/a", b"x")


# --------------------------------------------------------------------------------- with fake nodes
@proxies
def test_reads_reach_every_node(name: str, fakes: FakeCluster, tmp_path: Path) -> None:
    with proxy(name, fakes.ports, tmp_path) as front:
        assert {get(front, "a").status for _ in range(30)} == {200}
    assert min(fakes.seen("GET")) > 0


@proxies
@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_connections_are_kept_for_hundreds_of_clients(name, method, fakes, tmp_path) -> None:
    clients, opened = 600, []
    with ExitStack() as stack:
        allow_many_files(stack)
        front = stack.enter_context(proxy(name, fakes.ports, tmp_path))
        connect = partial(HTTPConnection, "127.0.0.1", front, timeout=30)
        connections = [stack.enter_context(closing(connect())) for _ in range(clients)]
        for node in fakes.nodes:
            node.delay_s = 0.3  # so that the requests overlap
        for _ in range(5):
            for each in connections:
                each.request(method, "/leases")
            for each in connections:
                with each.getresponse() as response:
                    assert response.status == 200
            opened.append(sum(node.accepted for node in fakes.nodes))
    assert opened[-1] < 1.5 * clients, opened


@needs_program("nginx")
def test_nginx_spreads_writes_over_all_nodes(fakes: FakeCluster, tmp_path: Path) -> None:
    with proxy("nginx", fakes.ports, tmp_path) as front:
        for method in WRITES:
            assert {write(front, method).status for _ in range(9)} == {200}
            assert min(fakes.seen(method)) > 0


@needs_program("haproxy")
def test_haproxy_sends_writes_to_the_primary(fakes: FakeCluster, tmp_path: Path) -> None:
    with proxy("haproxy", fakes.ports, tmp_path) as front:
        eventually("node 1 gets all writes", lambda: gets_all_writes(front, fakes, 0), 5.0)
        fakes.nodes[0].up.discard("/primary")
        fakes.nodes[2].up.add("/primary")
        eventually("node 3 gets all writes", lambda: gets_all_writes(front, fakes, 2), 5.0)


def gets_all_writes(front: int, fakes: FakeCluster, primary: int) -> bool:
    """Return whether twelve consecutive writes all go to the given node."""
    before = fakes.seen("PUT")[primary]
    assert {write(front, "PUT").status for _ in range(12)} == {200}
    return fakes.seen("PUT")[primary] == before + 12


@needs_program("haproxy")
def test_haproxy_without_primary_or_ready_node(fakes: FakeCluster, tmp_path: Path) -> None:
    """During an election, requests go to any live node.

    Writes wait there for the new leader, and eventual reads do not need one.
    """
    for node in fakes.nodes:
        node.up = {"/health"}
    with proxy("haproxy", fakes.ports, tmp_path) as front:
        for method in ("GET", *WRITES):
            assert {write(front, method).status for _ in range(9)} == {200}


@proxies
@pytest.mark.parametrize("method", WRITES)
def test_write_is_retried_with_the_same_idempotency_key(
    name: str, method: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    def keys() -> list[str]:
        found = [key for node in fakes.nodes for key in node.keys]
        for node in fakes.nodes:
            node.keys.clear()
        return found

    path = "/kv" if method == "POST" else "/kv/a"
    with proxy(name, fakes.ports, tmp_path) as front:
        keys()
        assert {write(front, method).status for _ in range(3)} == {200}
        assert len(set(keys())) == 3, "each request must get its own key"
        assert request(front, method, path, b"x", {"Idempotency-Key": "mine"}).status == 200
        assert keys() == ["mine"]
        for node in fakes.nodes:
            node.drop = True
        response = write(front, method)
    assert response.status == 502
    sent = keys()
    assert len(sent) >= 3
    headers = {name.lower(): value for name, value in response.headers.items()}
    assert headers["idempotency-key"] == sent[0], "the client needs the key to retry"
    assert len(set(sent)) == 1, "all attempts must use the same key"


@proxies
@pytest.mark.parametrize("key", ["shop=3,order=17", "a, b", '"quoted"', "x" * 255])
def test_failed_write_returns_its_full_idempotency_key(
    name: str, key: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    with proxy(name, fakes.ports, tmp_path) as front:
        for node in fakes.nodes:
            node.keys.clear()
            node.drop = True
        response = request(front, "PUT", "/kv/a", b"x", {"Idempotency-Key": key})
    headers = {name.lower(): value for name, value in response.headers.items()}
    assert (response.status, headers["idempotency-key"]) == (502, key)
    assert {sent for node in fakes.nodes for sent in node.keys} == {key}


@proxies
def test_shipped_config_passes_the_syntax_check(name: str, tmp_path: Path) -> None:
    options = {"nginx": ["-t", "-e", "stderr", "-p", tmp_path, "-c"], "haproxy": ["-c", "-f"]}
    (tmp_path / "logs").mkdir()
    config = ROOT / "config" / {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}[name]
    done = subprocess.run(
        [program(name), *options[name], config],
        capture_output=True,
        text=True,
        timeout=20,
    )
    assert done.returncode == 0, done.stderr
    assert not re.search("warn|alert", done.stdout + done.stderr, re.I), done.stderr


@proxies
@pytest.mark.parametrize("method", ["GET", *WRITES])
def test_requests_to_a_dead_node_go_to_the_next(
    name: str, method: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    with proxy(name, fakes.ports, tmp_path) as front:
        fakes.kill(0)
        statuses = [write(front, method).status for _ in range(12)]
    assert statuses == [200] * 12


@proxies
@pytest.mark.parametrize("method", WRITES)
def test_write_is_retried_when_a_pooled_connection_dies(
    name: str, method: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    """The proxy has not yet noticed that the node is dead.

    It may try each pooled connection, and then a new one, before it moves on.
    """
    with proxy(name, fakes.ports, tmp_path) as front:
        for _ in range(5):
            if name == "haproxy":
                eventually("node 1 gets all writes", lambda: gets_all_writes(front, fakes, 0), 5.0)
            fakes.nodes[0].drop = True
            fakes.run(fakes.nodes[0].refuse())
            assert [write(front, method).status for _ in range(3)] == [200] * 3
            fakes.nodes[0].drop = False
            fakes.run(fakes.nodes[0].start())


@proxies
@pytest.mark.parametrize("status", [503, 504])
def test_requests_that_a_node_cannot_serve_go_to_the_next(
    name: str, status: int, fakes: FakeCluster, tmp_path: Path
) -> None:
    with proxy(name, fakes.ports, tmp_path) as front:
        fakes.nodes[0].status = status  # before its health check fails
        for method, path in [
            ("PUT", "/kv/a"),
            ("POST", "/txn"),
            ("GET", "/kv/a"),
            ("GET", "/watch"),
        ]:
            assert {request(front, method, path, b"").status for _ in range(6)} == {200}


@proxies
@pytest.mark.parametrize("dead", [0, 1, 2])
def test_proxy_keeps_working_while_all_nodes_refuse(
    name: str, dead: int, fakes: FakeCluster, tmp_path: Path
) -> None:
    """As under overload or without a quorum. What a node can serve gets through at once.

    Until its health checks have found the dead nodes, HAProxy may send the last attempt to one. It
    then responds itself or closes the connection, as its configuration file says.
    """

    def is_refused_by_a_node(path: str) -> bool:
        response = request(front, "POST", path, b"x", {"Idempotency-Key": "mine"})
        if not response.status:
            return False
        headers = {name.lower(): value for name, value in response.headers.items()}
        assert (response.status // 100, headers["idempotency-key"]) == (5, "mine")
        return response.status == 503 and "content-type" not in headers  # the fakes send none

    def all_are_refused_by_nodes() -> bool:
        return all(map(is_refused_by_a_node, ("/kv/a", "/txn") * 6))

    def checks_have_failed() -> bool:
        """Two backends check /ready, and each has handled a failure once it checks again."""
        return all(node.not_ready > 4 for node in fakes.nodes[dead:])

    with proxy(name, fakes.ports, tmp_path) as front:
        for node in fakes.nodes:
            node.status, node.up = 503, {"/health"}
        for i in range(dead):
            fakes.kill(i)
        if name == "haproxy" and dead:
            eventually("HAProxy avoids the dead nodes", all_are_refused_by_nodes, 5.0)
        else:
            assert all_are_refused_by_nodes()
        if name == "haproxy":  # while its checks have failed for only some, it tries only the rest
            eventually("HAProxy has checked every node", checks_have_failed, 5.0)
        fakes.nodes[2].status = 200
        assert {get(front, "a").status for _ in range(12)} == {200}


@proxies
@pytest.mark.long
def test_only_quick_requests_leave_a_silent_node_early(
    name: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    """Every node takes 3 s. The number of attempts shows which timeout a request has."""
    quick = [
        ("PUT", "/kv/a", 10),
        ("GET", "/kv/b", 0),
        ("POST", "/kv", 10),
        ("GET", "/item/a", 0),
        ("POST", "/leases/renew", 10),
    ]
    others = [
        ("PUT", "/kv/large", 1 << 20),
        ("POST", "/txn", 10),
        ("GET", "/kv?prefix=a", 0),
        ("DELETE", "/kv?prefix=a", 0),
        ("POST", "/machines/m/command", 10),
    ]

    def attempts(method: str, path: str) -> int:
        return sum(node.seen.count(f"{method} {path} HTTP/1.1") for node in fakes.nodes)

    with proxy(name, fakes.ports, tmp_path) as front, ThreadPoolExecutor(10) as pool:
        for node in fakes.nodes:
            node.delay_s = 3.0
        sent = [
            pool.submit(request, front, method, path, bytes(size))
            for method, path, size in others + quick
        ]
        eventually("retries", lambda: all(attempts(*each[:2]) > 1 for each in quick), 10.0)
        for node in fakes.nodes:
            node.delay_s = 0.0
        assert {each.result().status for each in sent} == {200}
    assert [attempts(*each[:2]) for each in others] == [1] * len(others)


@needs_program("nginx")
@pytest.mark.parametrize("target", ["POST /txn", "POST /machines/m/query", "GET /kv?prefix=a"])
def test_nginx_skips_a_silent_node_although_its_client_has_moved_on(
    target: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    """A Python client aborts an attempt as soon as a later one succeeds."""
    method, path = target.split()
    changes = {"5500ms": "500ms", "fail_timeout=5s": "fail_timeout=60s"}
    with proxy_process("nginx", fakes.ports, tmp_path, changes) as (front, _):
        fakes.nodes[0].delay_s = 60.0
        with ExitStack() as stack:
            for _ in fakes.nodes:
                client = stack.enter_context(closing(HTTPConnection("127.0.0.1", front)))
                client.request(method, path)
            eventually("each node has one", lambda: min(fakes.seen(method)) == 1, 5.0)
        eventually("the silent node has timed out", lambda: sum(fakes.seen(method)) == 4, 5.0)
        assert {request(front, method, path, b"").status for _ in range(6)} == {200}
    assert fakes.seen(method)[0] == 1


@proxies
@pytest.mark.long
def test_idle_clients_use_up_neither_the_proxy_nor_a_node(
    name: str, fakes: FakeCluster, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        allow_many_files(stack)
        front = stack.enter_context(proxy(name, fakes.ports, tmp_path))
        for _ in range(2200):
            client = stack.enter_context(closing(HTTPConnection("127.0.0.1", front, timeout=5)))
            client.request("PUT", "/kv/a", b"x")
            with client.getresponse() as response:
                assert response.status == 200
        assert max(len(node.open) for node in fakes.nodes) < 1024


@proxies
def test_keys_are_forwarded_unchanged(name: str, fakes: FakeCluster, tmp_path: Path) -> None:
    long = "%FF" * 4096
    with proxy(name, fakes.ports, tmp_path) as front:
        for path in ("/kv/a%2Fb%20c", "/kv/a//b/../c", f"/kv/{long}?consistency=eventual"):
            for method in ("GET", "PUT"):
                assert request(front, method, path, b"").status == 200
                assert any(f"{method} {path} HTTP/1.1" in node.seen for node in fakes.nodes)


@proxies
def test_large_bodies(name: str, fakes: FakeCluster, tmp_path: Path) -> None:
    with proxy(name, fakes.ports, tmp_path) as front:
        assert request(front, "PUT", "/kv/a", bytes(1536 * 1024)).status == 200


# --------------------------------------------------------------------------- with three real nodes
@proxies
def test_only_same_origin_pages_can_write(name: str, tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes", 3) as cluster:
        nodes = cluster.nodes.values()
        ports = [n.http for n in nodes] + [n.health for n in nodes]
        with proxy(name, ports, tmp_path) as front:
            for origin, status in (
                (f"http://127.0.0.1:{front}", 200),
                ("http://evil.com", 403),
                ("null", 403),
                (f"http://127.0.0.1:{front + 1}", 403),
            ):
                response = request(front, "PUT", "/kv/page", b"x", {"Origin": origin})
                assert response.status == status, origin
            with socket.create_connection(("127.0.0.1", front), 10) as old:  # without Host
                old.sendall(b"GET /kv/page HTTP/1.0\r\n\r\n")
                assert b" 200 OK" in old.recv(100)


@proxies
@pytest.mark.long
def test_calls_of_a_client_succeed_while_a_follower_is_frozen(name: str, tmp_path: Path) -> None:
    """There is no request for a single key, which would make Nginx skip the node early."""

    def call(n: int) -> object:
        if n % 3 == 0:
            return client.get_many(["a", "b"]) == [b"1", None]
        if n % 3 == 1:
            return list(client.items("a")) == [(b"a", b"1")]
        return client.txn(then=[{"add": {"key": f"n{n}", "n": 1}}]).results == [1]

    with Cluster(tmp_path / "nodes") as cluster:
        nodes = cluster.nodes.values()
        ports = [n.http for n in nodes] + [n.health for n in nodes]
        with proxy(name, ports, tmp_path) as front, Client(f"127.0.0.1:{front}") as client:
            client.put("a", "1")
            follower = cluster.nodes[cluster.wait_leader() % 3 + 1].process
            assert follower is not None
            follower.send_signal(signal.SIGSTOP)
            try:
                with ThreadPoolExecutor(150) as pool:
                    assert all(pool.map(call, range(150)))
            finally:
                follower.send_signal(signal.SIGCONT)


@proxies
def test_requests_succeed_after_the_leader_is_killed(name: str, tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes") as cluster:
        nodes = cluster.nodes.values()
        ports = [n.http for n in nodes] + [n.health for n in nodes]
        with proxy(name, ports, tmp_path) as front:
            for i in range(30):
                assert put(front, f"k{i}", f"v{i}").status == 200
                assert get(front, f"k{i}").json == {"value": f"v{i}"}
            cluster.kill(cluster.wait_leader())
            assert put(front, "after", "1").status == 200, "the write must wait for a leader"
            for i in range(30):
                assert get(front, f"k{i}").json == {"value": f"v{i}"}
                assert put(front, f"k{i}", "new").status == 200
            assert get(front, "after").json == {"value": "1"}
