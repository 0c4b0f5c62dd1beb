"""The health port, and the order of starting and stopping around both ports."""
import asyncio
import contextlib
import os
import signal
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop

from dengine import config
from dengine._node import ports
from dengine._server import service as serving_module
from dengine._server.http import health as health_module
from dengine._server.http.health import Health
from dengine._server.http.metrics import COUNTERS, CURRENT, LATENCY
from dengine.errors import RequestError, StorageError
from tests.http.harness import Client, Server, get, request, serving
from tests.sim.fake_driver import FakeDriver
from tests.support.cluster import free_ports


class FakeNode:
    """Answers what the health port asks; fails when told to."""
    identity = None             # it speaks no TLS

    def __init__(self, config: object = None, loop: object = None) -> None:
        self.role = "leader"
        self.on_role: list[object] = []
        self.driver = FakeDriver()
        self.failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.closed = False

    async def start(self) -> None:
        pass

    async def close(self) -> None:
        self.closed = True

    def is_primary(self) -> bool:
        return self.role == "leader"

    def is_replica(self) -> bool:
        return self.role == "follower"

    def is_ready(self) -> bool:
        return True

    async def take_snapshot(self) -> None:
        raise StorageError("no room")

    async def transfer(self, to: int = 0) -> int:
        raise RequestError(f"node {to} is no voter")

    def overview(self) -> dict[str, object]:
        return self.status() | {"members": [], "events": []}

    async def resign(self) -> None:
        pass

    def newest_snapshot(self) -> str:
        return ""

    def status(self) -> dict[str, object]:
        return {
            "node_id": 1, "role": self.role, "term": 7, "leader": 1, "commit": 9, "applied": 8,
            "first": 1, "last": 9, "snapshot": 0, "recovering": False, "disk_full": False,
            "revision": 5, "keys": 4, "diverged": False, "lease_ms": 400, "level": 1,
            "level_kept_by": [{"id": 3, "why": "is not connected"}],
            "connected": [2], "unreached": [{"id": 3, "why": "Connection refused"}],
            "counters": dict.fromkeys([*COUNTERS, *CURRENT], 0) | {"turns": 3, "sync_us": 1_500_000},
            "latency": {name: {"bounds_s": [0.5, 1.0], "counts": [2, 1, 4], "sum_s": 9.25}
                        for name in LATENCY}}


async def connected(health: Health) -> Client:
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    theirs.setblocking(False)
    await asyncio.get_running_loop().connect_accepted_socket(health, ours)
    return Client(*await asyncio.open_connection(sock=theirs))


def test_who_asks_for_work_may_close_its_half_and_is_not_kept_for_good(
        monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health_module, "TIMEOUT_MS", 50)

    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        for closes in (True, False):
            client = await connected(health)
            client.send(request(b"POST", b"/admin/transfer?to=7"))
            if closes:
                client.writer.write_eof()
            assert (await client.answer()).code == "bad_transfer"
            await server.eventually(lambda: not health.server.connections)
            client.writer.transport.abort()
        health.close()

    serving(test)


def test_connections_that_ask_nothing_keep_no_check_out() -> None:
    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        idle = [await connected(health) for _ in range(health_module.CONNECTIONS + 5)]
        asks = await connected(health)
        assert (await asks.ask(get(b"/primary"))).status == 200
        assert health.server.connections <= health_module.CONNECTIONS
        for client in (*idle, asks):
            client.writer.transport.abort()
        health.close()

    serving(test)


def test_a_check_that_comes_while_the_port_closes_gets_no_answer() -> None:
    """A 503 would say that the node is ill."""
    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        health.close()
        client = await connected(health)
        client.send(get(b"/health"))
        said = b""
        with contextlib.suppress(ConnectionError):
            said = await client.reader.read(1)
        client.writer.transport.abort()         # the harness waits for its end
        assert said == b""

    serving(test)


@pytest.mark.parametrize("sent", [b"", b"GET /health HT"])
def test_a_connection_has_its_time_whatever_arrives(monkeypatch: pytest.MonkeyPatch,
                                                    sent: bytes) -> None:
    monkeypatch.setattr(health_module, "TIMEOUT_MS", 80)

    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        client = await connected(health)
        client.send(sent)
        assert await client.rest() == b""
        client.writer.transport.abort()
        await server.eventually(lambda: not health.server.connections)
        health.close()

    serving(test)


def test_the_newest_snapshot_is_sent_in_pieces(monkeypatch: pytest.MonkeyPatch,
                                               tmp_path: Path) -> None:
    monkeypatch.setattr(health_module, "PIECE", 100_000)
    file = tmp_path / "snapshot"
    file.write_bytes(os.urandom(1_234_567))
    monkeypatch.setattr(FakeNode, "newest_snapshot", lambda _: str(file))

    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        for method in (b"GET", b"HEAD"):
            client = await connected(health)
            answer = await client.ask(request(method, b"/admin/snapshot"), bare=method == b"HEAD")
            assert answer.headers["content-length"] == "1234567"
            assert answer.headers["content-type"] == "application/octet-stream"
            assert answer.body == (b"" if method == b"HEAD" else file.read_bytes())
            assert await client.rest() == b""
            client.writer.transport.abort()
        health.close()

    serving(test)


@pytest.mark.parametrize(("data", "code"), [
    (request(b"POST", b"/x", b"Origin: http://evil.com", body=b""), "bad_origin"),
    (request(b"POST", b"/x", b"Sec-Fetch-Site: cross-site", body=b""), "bad_origin"),
    (request(b"POST", b"/x", b"Origin: http://x", body=b""), "not_found"),
    (get(b"/x", b"Origin: http://evil.com"), "bad_origin"),
    (get(b"/x", b"Sec-Fetch-Site: cross-site", b"Sec-Fetch-Mode: navigate"), "not_found"),
    (b"GET /x HTTP/1.1\r\n\r\n", "bad_host"),
    (b"GET /x HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", "bad_host"),
    (b"GET /x HTTP/1.0\r\n\r\n", "not_found")])
def test_who_may_ask_is_one_rule_for_both_ports(data: bytes, code: str) -> None:
    async def test(server: Server) -> None:
        health = Health(FakeNode(), server.http)
        checker = await connected(health)
        async with server.client() as client:
            assert (await client.ask(data)).code == code
            assert (await checker.ask(data)).code == code
        checker.writer.transport.abort()
        health.close()

    serving(test)


@pytest.mark.parametrize(("files", "taken"), [(2000, 1024), (1024, 512), (400, 100), (-1, 1024)])
def test_no_more_connections_than_leave_files(monkeypatch: pytest.MonkeyPatch, files: int,
                                              taken: int) -> None:
    monkeypatch.setattr(serving_module.resource, "getrlimit", lambda _: (files, files))
    assert serving_module.connection_limit(1024) == taken


def test_paths() -> None:
    async def test(server: Server) -> None:
        node = FakeNode()
        server.http.requests()
        health = Health(node, server.http)

        async def ask(data: bytes, *, bare: bool = False) -> Any:
            client = await connected(health)
            answer = await client.ask(data, bare=bare)
            assert await client.rest() == b""
            client.writer.transport.abort()
            return answer

        assert (await ask(get(b"/primary"))).status == 200
        assert (await ask(get(b"/replica"))).status == 503
        node.role = "follower"
        assert (await ask(get(b"/primary"))).status == 503
        assert (await ask(get(b"/replica"))).json["term"] == 7
        assert (await ask(request(b"HEAD", b"/health"), bare=True)).status == 200
        assert (await ask(b"GET /ready HTTP/1.0\r\n\r\n")).status == 200
        metrics = (await ask(get(b"/metrics"))).body.decode()
        assert 'dengine_role{role="follower"} 1.0' in metrics
        refused = await ask(request(b"POST", b"/admin/snapshot"))
        assert (refused.status, refused.json["code"]) == (503, "no_snapshot")
        assert refused.json["detail"] == "no room"
        assert "POST" in (await ask(get(b"/admin/snapshot"))).json["detail"]
        assert (await ask(get(b"/admin/status"))).json["events"] == []
        refused = await ask(request(b"POST", b"/admin/snapshot", b"Origin: http://a.page"))
        assert (refused.status, refused.json["code"]) == (403, "bad_origin")
        assert (await ask(get(b"/admin/transfer"))).status == 405
        refused = await ask(request(b"POST", b"/admin/transfer?node=2"))
        assert (refused.status, refused.json["title"]) == (400, "Bad Request")
        assert "unknown parameter node" in refused.json["detail"]
        for to in (b"", b"?to=7"):
            refused = await ask(request(b"POST", b"/admin/transfer" + to))
            assert (refused.status, refused.json["code"]) == (400, "bad_transfer")
        for target in (b"/admin/transfer?to=x", b"/admin/transfer?to=-1"):
            assert "is not a valid node ID" in (await ask(request(b"POST", target))).json["detail"]
        assert (await ask(request(b"POST", b"/admin/transfers"))).status == 404
        assert "dengine_lag 1.0" in metrics
        assert "dengine_turns_total 3.0" in metrics
        assert "dengine_sync_us_total 1.5e+06\n" in metrics
        assert "dengine_sync_seconds_total 1.5\n" in metrics
        assert 'dengine_connected{node="2"} 1.0\n' in metrics
        assert 'dengine_connected{node="3"} 0.0\n' in metrics
        for line in ('bucket{le="0.5"} 2.0', 'bucket{le="1.0"} 3.0', 'bucket{le="+Inf"} 7.0',
                     "count 7.0", "sum 9.25"):       # Prometheus adds up what is below
            assert f"dengine_read_duration_seconds_{line}\n" in metrics
        assert {"counters", "latency"} <= (await ask(get(b"/admin/status"))).json.keys()
        said = (await ask(get(b"/health"))).json
        assert "counters" in said
        assert "latency" not in said
        assert not {"counters", "latency"} & (await ask(get(b"/ready"))).json.keys()
        assert (await ask(get(b"/x"))).code == "not_found"
        assert (await ask(get(b"/health", b"Connection: Upgrade", b"Upgrade: h2c"))).status == 200
        assert (await ask(request(b"POST", b"/primary"))).code == "method_not_allowed"
        assert (await ask(b"GET /primary HTTP/1.1\r\n\r\n")).code == "bad_host"
        assert (await ask(b"GET /primary HTTP/1.1\r\nHost: a b\r\n\r\n")).code == "bad_host"
        assert (await ask(get(b"/primary", b"A: " + b"x" * 9000))).code == "headers_too_large"
        assert (await ask(b"\x16\x03\x01")).code == "bad_request"
        health.stopping = True
        assert (await ask(get(b"/replica"))).status == 503
        assert (await ask(get(b"/health"))).status == 200
        health.close()

    serving(test)


def configuration(port: int = 0) -> Any:
    return SimpleNamespace(
        cluster=SimpleNamespace(node_id=1, me=SimpleNamespace(role=1), initial_cluster=[],
                                peers=[], lock_timeout_ms=0, name="test"),
        raft=SimpleNamespace(read_consistency=SimpleNamespace(default_policy="EventualRead")),
        watch=SimpleNamespace(max_connections=10), machines={}, etcd=SimpleNamespace(port=0),
        access=SimpleNamespace(required=False, audit_file=""),
        tracing=SimpleNamespace(enabled=False),
        limits=SimpleNamespace(key_bytes=4096, value_bytes=1 << 20, waiting_bytes=1 << 26),
        http=SimpleNamespace(
            host="127.0.0.1", names=(), port=port, health_port=0, request_timeout_ms=5000,
            idle_timeout_ms=60000, idempotency_retention_ms=55000, header_timeout_ms=10000,
            max_connections=10, max_pipeline=64,
            max_line_bytes=8192, max_header_bytes=8192, max_headers=64, max_body_bytes=1 << 20))


def test_a_browser_may_ask_by_the_names_in_the_configuration() -> None:
    text = """
        [cluster]
        node_id = 1
        db_root_dir = "db"
        initial_cluster = [{ id = 1, address = "KV1.example.com:9081" },
                           { id = 2, address = "10.0.0.2:9081" }]
        [http]
        host = "kv.example.com"
        """
    names = serving_module.host_names(config.loads(text, "a file"))
    assert {"kv1.example.com", "kv.example.com", socket.gethostname().lower()} <= names


def serve(monkeypatch: pytest.MonkeyPatch, act: Any, config: Any = None) -> tuple[int, Any]:
    """Runs `serve` and `act` beside it, which gets the node and the bound port."""
    nodes: list[FakeNode] = []

    def make(config: object, loop: object, **_: object) -> FakeNode:
        nodes.append(FakeNode())
        return nodes[0]

    bound: list[int] = []
    hold = ports.hold

    async def remember(*args: Any, **options: Any) -> list[socket.socket]:
        made = await hold(*args, **options)
        bound.append(made[0].getsockname()[1])
        return made

    monkeypatch.setattr(serving_module, "Node", make)
    monkeypatch.setattr(ports, "hold", remember)

    async def reached(served: asyncio.Future[int]) -> Client:
        while not served.done():            # each pass is a turn of the loop: it listens soon
            with contextlib.suppress(IndexError, ConnectionRefusedError):
                return Client(*await asyncio.open_connection("127.0.0.1", bound[0]))
            await asyncio.sleep(0)
        raise AssertionError(served)

    async def run() -> int:
        served = asyncio.ensure_future(serving_module.serve(
            config or configuration(*free_ports(1))))
        if act is not None:
            client = await reached(served)
            await act(nodes[0], client)
            assert await client.rest() == b""
            client.writer.close()
        return await asyncio.wait_for(served, 20)

    before = [(n, signal.getsignal(n)) for n in (signal.SIGINT, signal.SIGTERM)]
    try:
        return uvloop.run(run()), nodes[0] if nodes else None
    finally:
        for number, handler in before:          # uvloop leaves the ones of a closed loop
            signal.signal(number, handler)


def test_graceful_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    async def act(node: FakeNode, client: Client) -> None:
        assert (await client.ask(request(b"PUT", b"/kv/k", body=b"v"))).json == {"revision": 1}
        node.driver.hold = True
        client.send(request(b"PUT", b"/kv/k", body=b"v"))
        while not node.driver.submitted:      # noqa: ASYNC110 - each pass is one turn of the loop
            await asyncio.sleep(0)
        os.kill(os.getpid(), signal.SIGTERM)
        await client.turns(20)
        node.driver.release()
        assert (await client.answer()).json == {"revision": 2}

    status, node = serve(monkeypatch, act)
    assert status == 0
    assert node.closed


def test_second_signal_stops_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def act(node: FakeNode, client: Client) -> None:
        assert (await client.ask(get(b"/kv/k"))).status == 404
        node.driver.hold = True
        client.send(request(b"PUT", b"/kv/k", body=b"v"))
        while not node.driver.submitted:      # noqa: ASYNC110 - each pass is one turn of the loop
            await asyncio.sleep(0)
        os.kill(os.getpid(), signal.SIGINT)
        await client.turns(20)
        os.kill(os.getpid(), signal.SIGINT)

    assert serve(monkeypatch, act)[0] == 0


def test_fatal_error(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    async def act(node: FakeNode, client: Client) -> None:
        assert (await client.ask(get(b"/kv/k"))).status == 404
        node.failed.set_exception(StorageError("the disk failed a sync"))

    assert serve(monkeypatch, act)[0] == 1
    lines = [r.getMessage() for r in caplog.records if r.levelname == "ERROR"]
    assert lines == ["the disk failed a sync"]


def test_taken_port(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert serve(monkeypatch, None, configuration(port))[0] == 2
    message = caplog.text
    assert f"port {port}" in message
    assert "--port" in message
    assert "http.port" in message
