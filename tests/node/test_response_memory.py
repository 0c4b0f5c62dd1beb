"""One bound on the memory of responses, whichever port their slow readers use."""

from __future__ import annotations

import asyncio
import http.client
import json
import signal
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest

import dengine
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.support.cluster import eventually, request

pytestmark = [
    pytest.mark.long,
    needs_grpc,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]
MIB = 1 << 20
BOUND = 8 * MIB
READERS = 60
VALUE = b"v" * 2 * MIB  # so that the readers ask for at least 15 times the bound
TEXT = VALUE.decode() * 3  # more than a socket buffers
GETS = [{"get": {"key": "big"}}] * 2
SPAN = {"key": b"big", "range_end": b"bih"}
WAIT_S = 60


class Text(dengine.Machine):
    @dengine.command
    def large(self) -> str:
        return TEXT


class Node(Gateways):
    prelude = f"import dengine._server.gate.memory as m; m.MAX_BYTES = {BOUND}"

    def kilobytes(self, field: str) -> int:
        return int((self.proc / "status").read_text().partition(field)[2].split()[1])

    @property
    def proc(self) -> Path:
        assert self.nodes[1].process is not None
        return Path(f"/proc/{self.nodes[1].process.pid}")

    def write(self, key: str, value: bytes = VALUE) -> int:
        return int(request(self.nodes[1].http, "PUT", f"/kv/{key}", value).json["revision"])

    def send(self, stack: ExitStack, method: str, path: str, body: Any = None) -> socket.socket:
        """Send a request, and leave its response unread."""
        link = stack.enter_context(socket.socket())
        link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # to reset
        link.settimeout(WAIT_S)
        link.connect(("127.0.0.1", self.ports[1] if "/v3/" in path else self.nodes[1].http))
        data = b"" if body is None else msgspec.json.encode(body)
        accept = "application/x-ndjson" if "prefix=" in path else "*/*"
        link.sendall(
            f"{method} {path} HTTP/1.1\r\nHost: a\r\nAccept: {accept}\r\n"
            f"Content-Length: {len(data)}\r\n\r\n".encode()
            + data
        )
        return link

    def settle(self) -> None:
        """Let the node work on what it has received, and check that it serves small requests."""
        for _ in range(20):
            self.write("small", b"1")
        assert request(self.nodes[1].http, "GET", "/item/small").status == 200


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MALLOC_MMAP_THRESHOLD_", "65536")  # freed memory leaves the process
        settings = {"limits.value_bytes": len(VALUE), "machines": {"text": f"{__name__}:Text"}}
        with Node(tmp_path_factory.mktemp("memory"), 1, settings=settings) as node:
            assert node.write("big") == 1
            node.write("big/leader")
            yield node
            assert "ERROR" not in node.nodes[1].log.read_text()


@pytest.fixture
def node(started: Node) -> Iterator[Node]:
    """The node. Its peak memory must stay near the bound, and all of it must be released."""
    (started.proc / "clear_refs").write_text("5")  # resets the peak
    before = started.kilobytes("VmHWM")
    yield started
    assert started.kilobytes("VmHWM") - before < 8 * BOUND >> 10
    eventually("it is released", lambda: started.metrics(1)["response_bytes"] == 0, WAIT_S)


def response(link: socket.socket) -> tuple[int, Any]:
    with http.client.HTTPResponse(link) as found:
        found.begin()
        return found.status, json.load(found)


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/txn", {"then": GETS}),
        ("POST", "/txn", {"then": [{"items": {}}]}),
        ("GET", "/item/big", None),
        ("GET", "/kv", None),
        ("GET", "/kv?prefix=big", None),
        ("GET", "/watch?since=0", None),
        ("POST", "/v3/kv/range", {"key": b"big"}),
        ("POST", "/v3/kv/range", SPAN),
        ("POST", "/v3/kv/range", {**SPAN, "sort_target": "VALUE"}),
        ("POST", "/v3/kv/txn", {"success": [{"request_range": SPAN}]}),
        ("POST", "/v3/kv/txn", {"success": [{"request_range": {**SPAN, "revision": 2}}]}),
        ("POST", "/v3/watch", {"create_request": {**SPAN, "start_revision": 1}}),
        ("POST", "/v3/election/observe", {"name": b"big"}),
    ],
)
def test_slow_http_readers(node: Node, method: str, path: str, body: Any) -> None:
    with ExitStack() as stack:
        for _ in range(READERS):
            node.send(stack, method, path, body)
        node.settle()
        assert node.metrics(1)["response_bytes"] >= len(VALUE)


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("Range", SPAN),
        ("Txn", {"success": [{"request_range": SPAN}]}),
        ("Observe", {"name": b"big"}),
        ("Watch", {"create_request": {**SPAN, "start_revision": 1}}),
    ],
)
def test_slow_grpc_readers(node: Node, method: str, fields: dict[str, Any]) -> None:
    with Channel(node.ports[1]) as channel:
        for _ in range(READERS):
            channel.start(method, **fields)
        node.settle()
        assert node.metrics(1)["response_bytes"] >= len(VALUE)


def test_callers_of_other_ports_wait_or_are_told_to_retry(node: Node) -> None:
    with ExitStack() as stack, Channel(node.ports[1]) as channel:
        slow = node.send(stack, "POST", "/txn", {"then": GETS})
        node.settle()
        waiting = channel.start("Range", key=b"big")
        refused = request(
            node.nodes[1].http,
            "POST",
            "/txn",
            json.dumps({"then": [*GETS, {"put": {"key": "refused", "value": ""}}]}).encode(),
        )
        assert (refused.status, refused.json["code"]) == (503, "overloaded")
        assert channel("Range", key=b"refused").count == 0
        assert not waiting.headers
        assert len(response(slow)[1]["results"]) == len(GETS)
        assert waiting.result().kvs[0].value == VALUE


def test_waiting_write_is_applied_once(node: Node) -> None:
    txn = {"success": [{"request_put": {"key": b"once"}}, {"request_range": SPAN}]}
    with ExitStack() as stack:
        slow = node.send(stack, "POST", "/v3/kv/txn", txn)
        node.settle()
        waiting = node.send(stack, "POST", "/v3/kv/txn", txn)
        node.settle()
        assert [response(slow)[0], response(waiting)[0]] == [200, 200]
    assert request(node.nodes[1].http, "GET", "/item/once").json["version"] == 2


def test_results_that_outgrow_their_estimate_are_dropped_at_the_bound(node: Node) -> None:
    key = {"key": "grows"}
    txn = {
        "then": [{"put": {**key, "value": "v" * 30_000}}, *[{"get": key}] * 100, {"delete": key}]
    }
    with ExitStack() as stack:
        links = [node.send(stack, "POST", "/txn", txn) for _ in range(READERS)]
        node.settle()
        assert {len(response(link)[1]["results"] or ()) for link in links} == {0, 102}


def test_burst_of_commands_with_large_results(node: Node) -> None:
    """The first burst loses the results beyond the bound. The next knows their size, and waits."""
    process = node.nodes[1].process
    assert process is not None
    for refusal in (504, 503):
        with ExitStack() as stack:
            links = [node.send(stack, "GET", "/limits") for _ in range(READERS)]
            assert {response(link)[0] for link in links} == {200}
            process.send_signal(signal.SIGSTOP)  # so that the commands arrive together
            stack.callback(process.send_signal, signal.SIGCONT)
            for link in links:
                link.sendall(b"POST /machines/text/large HTTP/1.1\r\nHost: a\r\n\r\n")
            process.send_signal(signal.SIGCONT)
            statuses = {int(link.recv(12)[-3:]) for link in links}
            assert node.metrics(1)["response_bytes"] <= BOUND + len(TEXT)
            assert {200, refusal} <= statuses <= {200, 503, refusal}
        eventually("it is released", lambda: node.metrics(1)["response_bytes"] == 0, WAIT_S)


@pytest.mark.parametrize("etcd", [False, True])
def test_slow_readers_do_not_each_keep_a_copy_of_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, etcd: bool
) -> None:
    monkeypatch.setattr(Node, "prelude", f"{Node.prelude} * 4")  # enough for their buffers
    keys, size, readers = 200, 50_000, 15
    span = {"key": b"k", "range_end": b"l"}
    read = ("POST", "/v3/kv/range", span) if etcd else ("GET", "/kv?prefix=k")
    with Node(tmp_path, 1, settings={"watch.history_bytes": 0}) as node, ExitStack() as stack:
        db = stack.enter_context(dengine.Client(f"http://127.0.0.1:{node.nodes[1].http}"))
        responses, before = [], node.kilobytes("RssAnon")
        for _ in range(readers):
            for key in range(keys):
                db.put(f"k{key}", VALUE[:size])
            responses.append(stack.enter_context(http.client.HTTPResponse(node.send(stack, *read))))
            responses[-1].begin()
        assert (node.kilobytes("RssAnon") - before) << 10 < 0.75 * readers * keys * size
        assert responses[-4].read().count(b'"key"') == keys
        if etcd:
            with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
                responses[0].read()
        else:
            assert json.loads(responses[0].read().splitlines()[-1])["code"] == "too_slow"
        assert "ERROR" not in node.nodes[1].log.read_text()


def test_value_counts_once_until_it_is_replaced(node: Node) -> None:
    with ExitStack() as stack:
        for _ in range(READERS):
            assert node.send(stack, "GET", "/kv/big").recv(12).endswith(b"200")
        statuses = []
        for _ in range(4):
            node.write("big")
            statuses.append(int(node.send(stack, "GET", "/kv/big").recv(12)[-3:]))
        assert statuses == [200, 200, 200, 503]


@pytest.mark.parametrize(
    "read",
    [
        lambda db: db.get("big"),
        lambda db: db.get_many(["big"]),
        lambda db: db.item("big"),
        lambda db: db.txn([], GETS[:1]),
    ],
    ids=["get", "get_many", "item", "txn"],
)
def test_attached_process_waits_for_memory(node, read, monkeypatch):
    monkeypatch.setattr("dengine._shared.attachment.layout", str)  # so that it asks the node

    async def main() -> None:
        async with dengine.Engine.open(node.nodes[1].config, shared=True) as db:
            with ExitStack() as stack:
                node.send(stack, "POST", "/txn", {"then": GETS * 2})
                node.settle()
                assert await db.get("small") == b"1"
                reading = asyncio.ensure_future(read(db))
                await asyncio.to_thread(node.settle)
                assert not reading.done()
            assert VALUE in msgspec.msgpack.encode(await reading)

    asyncio.run(main())


def test_attached_process_that_stops_reading_holds_up_no_other(node: Node) -> None:
    with dengine.open(node.nodes[1].config, shared=True) as db, ExitStack() as stack:
        watches = [stack.enter_context(db.watch("unread", timeout=WAIT_S)) for _ in range(6)]
        revision = node.write("unread")
        node.settle()
        assert BOUND <= node.metrics(1)["response_bytes"] < BOUND + len(VALUE)
        eventually(
            "a large read succeeds",
            lambda: request(node.nodes[1].http, "GET", "/item/big").status == 200,
            WAIT_S,
        )
        assert {next(watch).revision for watch in watches} == {revision}
