"""The health port, and the startup and shutdown sequence of the server."""

import asyncio
import contextlib
import copy
import os
import resource
import signal
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop

from dengine import Engine, config
from dengine._model.node_status import NodeStatus, Overview
from dengine._security.audit import Audit
from dengine._server import service
from dengine._server.application import host_names
from dengine._server.http import health as health_module
from dengine._server.http.health import Health
from dengine._system.files import Files
from dengine.config._schema import Access
from dengine.errors import RequestError, StorageError
from tests.http.harness import TIMEOUT_S, Client, Server, get, request, serving
from tests.sim.fake_driver import FakeDriver
from tests.support.cluster import free_ports


class FakeNode:
    """A stub of the node interface that the health port uses. It reports `state`."""

    identity = None  # no TLS
    files = SimpleNamespace(stat=lambda name: None)  # no admin.token
    directory = SimpleNamespace(owner=None, socket=None, socket_error="this node has no directory")

    def __init__(self, state: Overview) -> None:
        self.state = state
        self.on_role: list[object] = []
        self.closed = False
        self.audit = Audit(1, Access(), self.files)

    async def start(self) -> None:
        self.driver = FakeDriver()
        self.failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def close(self) -> None:
        self.closed = True

    def is_primary(self) -> bool:
        return self.state["role"] == "leader"

    def is_replica(self) -> bool:
        return self.state["role"] == "follower"

    def is_ready(self) -> bool:
        return True

    async def take_snapshot(self) -> None:
        raise StorageError("no space")

    async def transfer(self, to: int = 0) -> int:
        raise RequestError(f"node {to} is not a voter")

    def overview(self) -> Overview:
        return self.state

    async def resign(self) -> None:
        pass

    def newest_snapshot(self) -> str:
        return ""

    def status(self) -> NodeStatus:
        return {name: self.state[name] for name in NodeStatus.__annotations__}


@pytest.fixture(scope="module")
def overview(tmp_path_factory: pytest.TempPathFactory) -> Overview:
    """What a real leader reports."""

    async def read() -> Overview:
        async with Engine.open(tmp_path_factory.mktemp("node"), loop="current") as engine:
            await engine.wait_leader()
            return engine._node.overview()

    return asyncio.run(read())


@pytest.fixture
def node(overview: Overview) -> FakeNode:
    return FakeNode(copy.deepcopy(overview))


def health_of(node: FakeNode, server: Server) -> Health:
    settings = config.single("unused")
    return Health(node, server.http, frozenset(), server.gate, server.admission, settings)


async def connected(health: Health) -> Client:
    server_end, client_end = socket.socketpair()
    server_end.setblocking(False)
    client_end.setblocking(False)
    await asyncio.get_running_loop().connect_accepted_socket(health, server_end)
    return Client(*await asyncio.open_connection(sock=client_end))


def test_admin_request_survives_a_half_close_and_its_connection_is_closed(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health_module, "TIMEOUT_MS", 50)

    async def test(server: Server) -> None:
        health = health_of(node, server)
        for closes in (True, False):
            client = await connected(health)
            client.send(request(b"POST", b"/admin/transfer?to=7"))
            if closes:
                client.writer.write_eof()
            assert (await client.response()).code == "bad_transfer"
            await server.eventually(lambda: not health.server.connections)
            client.writer.transport.abort()
        health.close()

    serving(test)


def test_idle_connections_do_not_block_health_checks(node: FakeNode) -> None:
    async def test(server: Server) -> None:
        health = health_of(node, server)
        idle = [await connected(health) for _ in range(health_module.CONNECTIONS + 5)]
        checker = await connected(health)
        assert (await checker.fetch(get(b"/primary"))).status == 200
        assert health.server.connections <= health_module.CONNECTIONS
        for client in (*idle, checker):
            client.writer.transport.abort()
        health.close()

    serving(test)


def test_check_during_close_gets_no_response(node: FakeNode) -> None:
    """A 503 would wrongly report the node as unhealthy."""

    async def test(server: Server) -> None:
        health = health_of(node, server)
        health.close()
        client = await connected(health)
        client.send(get(b"/health"))
        received = b""
        with contextlib.suppress(ConnectionError):
            received = await client.reader.read(1)
        client.writer.transport.abort()  # the harness waits for the close
        assert received == b""

    serving(test)


@pytest.mark.parametrize("sent", [b"", b"GET /health HT"])
def test_connection_times_out_without_a_complete_request(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    monkeypatch.setattr(health_module, "TIMEOUT_MS", 80)

    async def test(server: Server) -> None:
        health = health_of(node, server)
        client = await connected(health)
        client.send(sent)
        assert await client.read_to_end() == b""
        client.writer.transport.abort()
        await server.eventually(lambda: not health.server.connections)
        health.close()

    serving(test)


def test_newest_snapshot_is_streamed(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(health_module, "PIECE", 100_000)
    file = tmp_path / "snapshot"
    file.write_bytes(os.urandom(1_234_567))
    monkeypatch.setattr(FakeNode, "newest_snapshot", lambda _: file.name)

    async def test(server: Server) -> None:
        health = health_of(node, server)
        for method in (b"GET", b"HEAD"):
            client = await connected(health)
            response = await client.fetch(
                request(method, b"/admin/snapshot"), no_body=method == b"HEAD"
            )
            assert response.headers["content-length"] == "1234567"
            assert response.headers["content-type"] == "application/octet-stream"
            assert response.body == (b"" if method == b"HEAD" else file.read_bytes())
            assert await client.read_to_end() == b""
            client.writer.transport.abort()
        health.close()

    with Files(str(tmp_path)) as files:
        monkeypatch.setattr(FakeNode, "files", files, raising=False)
        serving(test)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (request(b"POST", b"/x", b"Origin: http://evil.com", body=b""), "bad_origin"),
        (request(b"POST", b"/x", b"Sec-Fetch-Site: cross-site", body=b""), "bad_origin"),
        (request(b"POST", b"/x", b"Origin: http://x", body=b""), "not_found"),
        (get(b"/x", b"Origin: http://evil.com"), "bad_origin"),
        (get(b"/x", b"Sec-Fetch-Site: cross-site", b"Sec-Fetch-Mode: navigate"), "not_found"),
        (b"GET /x HTTP/1.1\r\n\r\n", "bad_host"),
        (b"GET /x HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", "bad_host"),
        (b"GET /x HTTP/1.0\r\n\r\n", "not_found"),
    ],
)
def test_both_ports_apply_the_same_origin_and_host_checks(
    node: FakeNode, data: bytes, code: str
) -> None:
    async def test(server: Server) -> None:
        health = health_of(node, server)
        checker = await connected(health)
        async with server.client() as client:
            assert (await client.fetch(data)).code == code
            assert (await checker.fetch(data)).code == code
        checker.writer.transport.abort()
        health.close()

    serving(test)


@pytest.mark.parametrize(
    ("files", "expected"), [(2000, 1024), (1024, 512), (400, 100), (resource.RLIM_INFINITY, 1024)]
)
def test_connection_limit_leaves_spare_file_descriptors(
    monkeypatch: pytest.MonkeyPatch, files: int, expected: int
) -> None:
    monkeypatch.setattr(service.resource, "getrlimit", lambda _: (files, files))
    assert service.connection_limit(1024) == expected


def check_metrics(metrics: str) -> None:
    assert "dengine_lag 1.0" in metrics
    assert "dengine_disk_free_bytes 700.0" in metrics
    assert "dengine_turns_total 3.0" in metrics
    assert "_us" not in metrics
    assert "dengine_sync_seconds_total 1.5\n" in metrics
    assert 'dengine_connected{node="2"} 1.0\n' in metrics
    assert 'dengine_connected{node="3"} 0.0\n' in metrics
    for line in (
        'bucket{le="0.5"} 2.0',
        'bucket{le="1.0"} 3.0',
        'bucket{le="+Inf"} 7.0',
        "count 7.0",
        "sum 9.25",
    ):  # buckets are cumulative
        assert f"dengine_read_duration_seconds_{line}\n" in metrics


def test_routes(node: FakeNode) -> None:
    state = node.state
    state.update(term=7, commit=9, applied=8, connected=[2], events=[])
    state["unreached"] = [{"id": 3, "address": "n3:9081", "why": "Connection refused", "for_s": 1}]
    state["disk"]["free_bytes"] = 700
    state["counters"].update(turns=3, sync_us=1_500_000)
    state["latency"]["read"].update(bounds_s=[0.5, 1.0], counts=[2, 1, 4], sum_s=9.25)

    async def test(server: Server) -> None:
        server.http.requests()
        health = health_of(node, server)

        async def fetch(data: bytes, *, no_body: bool = False) -> Any:
            client = await connected(health)
            response = await client.fetch(data, no_body=no_body)
            assert await client.read_to_end() == b""
            client.writer.transport.abort()
            return response

        assert (await fetch(get(b"/primary"))).status == 200
        assert (await fetch(get(b"/replica"))).status == 503
        state["role"] = "follower"
        assert (await fetch(get(b"/primary"))).status == 503
        assert (await fetch(get(b"/replica"))).json["term"] == 7
        assert (await fetch(request(b"HEAD", b"/health"), no_body=True)).status == 200
        assert (await fetch(b"GET /ready HTTP/1.0\r\n\r\n")).status == 200
        metrics = (await fetch(get(b"/metrics"))).body.decode()
        assert 'dengine_role{role="follower"} 1.0' in metrics
        refused = await fetch(request(b"POST", b"/admin/snapshot"))
        assert (refused.status, refused.json["code"]) == (503, "no_snapshot")
        assert refused.json["detail"] == "no space"
        assert "POST" in (await fetch(get(b"/admin/snapshot"))).json["detail"]
        assert (await fetch(get(b"/admin/status"))).json["events"] == []
        refused = await fetch(request(b"POST", b"/admin/snapshot", b"Origin: http://a.page"))
        assert (refused.status, refused.json["code"]) == (403, "bad_origin")
        assert (await fetch(get(b"/admin/transfer"))).status == 405
        refused = await fetch(request(b"POST", b"/admin/transfer?node=2"))
        assert (refused.status, refused.json["title"]) == (400, "Bad Request")
        assert "unknown parameter node" in refused.json["detail"]
        for to in (b"", b"?to=7"):
            refused = await fetch(request(b"POST", b"/admin/transfer" + to))
            assert (refused.status, refused.json["code"]) == (400, "bad_transfer")
        for target in (b"/admin/transfer?to=x", b"/admin/transfer?to=-1"):
            refused = await fetch(request(b"POST", target))
            assert "is not a valid node ID" in refused.json["detail"]
        assert (await fetch(request(b"POST", b"/admin/transfers"))).status == 404
        check_metrics(metrics)
        assert {"counters", "latency"} <= (await fetch(get(b"/admin/status"))).json.keys()
        body = (await fetch(get(b"/health"))).json
        assert "counters" in body
        assert "latency" not in body
        assert not {"counters", "latency"} & (await fetch(get(b"/ready"))).json.keys()
        assert (await fetch(get(b"/x"))).code == "not_found"
        assert (await fetch(get(b"/health", b"Connection: Upgrade", b"Upgrade: h2c"))).status == 200
        assert (await fetch(request(b"POST", b"/primary"))).code == "method_not_allowed"
        assert (await fetch(request(b"OPTIONS", b"/metrics"))).code == "method_not_allowed"
        for path in (b"/primary", b"/replica", b"/ready", b"/health"):
            checked = await fetch(request(b"OPTIONS", path))
            assert checked.status == (await fetch(get(path))).status
        assert (await fetch(b"GET /primary HTTP/1.1\r\n\r\n")).code == "bad_host"
        assert (await fetch(b"GET /primary HTTP/1.1\r\nHost: a b\r\n\r\n")).code == "bad_host"
        assert (await fetch(get(b"/primary", b"A: " + b"x" * 9000))).code == "headers_too_large"
        assert (await fetch(b"\x16\x03\x01")).code == "bad_request"
        health.stopping = True
        assert (await fetch(get(b"/replica"))).status == 503
        assert (await fetch(get(b"/health"))).status == 200
        health.close()

    serving(test)


def configuration(directory: Path, port: int | None = None) -> config.Config:
    free, health_port = free_ports(2)
    overrides = {
        "http.port": port or free,
        "http.health_port": health_port,
        # A stop that waits for a held request must outlast the client's patience, and so fail.
        "http.request_timeout_ms": 2 * TIMEOUT_S * 1000,
        "http.idempotency_retention_ms": 8 * TIMEOUT_S * 1000,  # the least that this allows
        "raft.read_consistency.default_policy": "EventualRead",  # the fake driver has no leader
    }
    return config.single(directory, overrides=overrides)


def test_configured_host_names_are_allowed_for_browsers() -> None:
    text = """
        [cluster]
        node_id = 1
        db_root_dir = "db"
        initial_cluster = [{ id = 1, address = "KV1.example.com:9081" },
                           { id = 2, address = "10.0.0.2:9081" }]
        [http]
        host = "kv.example.com"
        """
    names = host_names(config.loads(text, "a file"))
    assert {"kv1.example.com", "kv.example.com", socket.gethostname().lower()} <= names


def serve(
    monkeypatch: pytest.MonkeyPatch, node: FakeNode, settings: config.Config, act: Any
) -> int:
    """Run the server on `node` while `act(client)` uses it. Return the exit status."""
    monkeypatch.setattr(service, "Node", lambda *_, **__: node)

    async def connect(served: asyncio.Future[int]) -> Client:
        while not served.done():  # poll until the server listens
            with contextlib.suppress(ConnectionRefusedError):
                return Client(*await asyncio.open_connection("127.0.0.1", settings.http.port))
            await asyncio.sleep(0)
        raise AssertionError(served)

    async def run() -> int:
        served = asyncio.ensure_future(service.serve(settings))
        if act is not None:
            client = await connect(served)
            await act(client)
            assert await client.read_to_end() == b""
            client.writer.close()
        return await asyncio.wait_for(served, 20)

    before = [(n, signal.getsignal(n)) for n in (signal.SIGINT, signal.SIGTERM)]
    try:
        return uvloop.run(run())
    finally:
        for number, handler in before:  # uvloop leaves its handlers installed
            signal.signal(number, handler)


def test_graceful_stop(node: FakeNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def act(client: Client) -> None:
        assert (await client.fetch(request(b"PUT", b"/kv/k", body=b"v"))).json == {"revision": 1}
        node.driver.hold = True
        client.send(request(b"PUT", b"/kv/k", body=b"v"))
        while not node.driver.submitted:  # noqa: ASYNC110 - polls once per loop iteration
            await asyncio.sleep(0)
        os.kill(os.getpid(), signal.SIGTERM)
        await client.run_loop(20)
        node.driver.release()
        assert (await client.response()).json == {"revision": 2}

    assert serve(monkeypatch, node, configuration(tmp_path), act) == 0
    assert node.closed


def test_second_signal_stops_at_once(
    node: FakeNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def act(client: Client) -> None:
        assert (await client.fetch(get(b"/kv/k"))).status == 404
        node.driver.hold = True
        client.send(request(b"PUT", b"/kv/k", body=b"v"))
        while not node.driver.submitted:  # noqa: ASYNC110 - polls once per loop iteration
            await asyncio.sleep(0)
        os.kill(os.getpid(), signal.SIGINT)
        await client.run_loop(20)
        os.kill(os.getpid(), signal.SIGINT)

    assert serve(monkeypatch, node, configuration(tmp_path), act) == 0


def test_fatal_error_is_logged_once_and_exits_with_1(
    node: FakeNode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def act(client: Client) -> None:
        assert (await client.fetch(get(b"/kv/k"))).status == 404
        node.failed.set_exception(StorageError("the disk failed a sync"))

    assert serve(monkeypatch, node, configuration(tmp_path), act) == 1
    lines = [r.getMessage() for r in caplog.records if r.levelname == "ERROR"]
    assert lines == ["the disk failed a sync"]


def test_port_in_use_exits_with_2(
    node: FakeNode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert serve(monkeypatch, node, configuration(tmp_path, port), None) == 2
    message = caplog.text
    assert f"port {port}" in message
    assert "--port" in message
    assert "http.port" in message
