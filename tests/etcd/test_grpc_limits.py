"""gRPC clients that send bad input, stop reading or lack permissions."""

from __future__ import annotations

import json
import os
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from dengine import Client
from dengine._security.tokens import new_token
from tests.campaigns.torture.disks import Mode, library
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, framed, needs_grpc
from tests.etcd.harness import WITHIN_S, Stream, b64, call
from tests.etcd.streams import watch
from tests.security.harness import create_token, token_request
from tests.support.cluster import ROOT, eventually, request

pytestmark = [pytest.mark.long, needs_grpc]
MIB = 1 << 20
TOO_LARGE = 3, "etcdserver: request is too large"
TOO_MANY = 8, "etcdserver: too many requests"
STREAMS = 400
OPERATIONS = 2500


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    settings = {
        "etcd.max_streams": STREAMS,
        "http.max_connections": 8,
        "watch.max_connections": 1,
        "limits.waiting_bytes": 5 * MIB,
        "http.idle_timeout_ms": 60_000,
        "etcd.max_txn_ops": OPERATIONS,
        "http.header_timeout_ms": 60_000,
        "http.idempotency_retention_ms": 300_000,
    }
    with Gateways(tmp_path_factory.mktemp("limits"), 1, settings=settings) as opened:
        yield opened
        assert "ERROR" not in opened.nodes[1].log.read_text()


@pytest.fixture
def channel(node: Gateways) -> Iterator[Channel]:
    def is_released() -> bool:
        found = node.metrics(1)
        return not any(
            found[name]
            for name in ("grpc_connections", "grpc_streams", "grpc_unsent_bytes", "watches")
        )

    with Channel(node.ports[1]) as opened:
        opened("Status")
        yield opened
    eventually("everything is released", is_released, WITHIN_S)


# ------------------------------------------------------------------------------------- bad input
@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"", 13),
        (b"\0\0", 13),
        (framed(b"\n\1k")[:-1], 13),
        (framed(b"\n\5k"), 13),
        (framed(b"\x08\x01"), 13),
        (b"\1\0\0\0\0", 12),
        (b"\0\xff\xff\xff\xff", 3),
    ],
)
@pytest.mark.parametrize("method", ["Put", "Observe"])
def test_malformed_request(channel: Channel, method: str, data: bytes, code: int) -> None:
    stream = channel.open(method)
    stream.write(data, end=True)
    assert stream.error()[0] == code
    assert channel("Status").leader == 1


def test_size_limit(channel: Channel) -> None:
    channel("Put", key=b"big", value=bytes(3 * MIB // 2))
    assert len(channel("Range", key=b"big").kvs[0].value) == 3 * MIB // 2
    for size in (3 * MIB // 2 + 1, 3 * MIB):
        assert channel.start("Put", key=b"big", value=bytes(size)).error() == TOO_LARGE


def test_limits_that_etcd_lacks_are_named(channel: Channel) -> None:
    def refusal(method: str, **fields: object) -> str:
        code, message = channel.start(method, **fields).error()
        assert code == 3
        return message

    lease = channel("LeaseGrant", TTL=600).ID
    puts = [{"request_put": {"key": b"many/%d" % n, "lease": lease}} for n in range(10_001)]
    assert "too many operations" in refusal("Txn", success=puts[: OPERATIONS + 1])
    for first in range(0, 10_000, OPERATIONS):
        channel("Txn", success=puts[first : first + OPERATIONS])
    for message in (
        refusal("Put", key=b"k", lease=lease),
        refusal("Txn", success=puts[-1:]),
        refusal("Lock", name=b"k", lease=lease),
    ):
        assert "a lease can have at most 10,000 keys" in message
    channel("Put", key=b"many/more")
    assert "10,000 keys" in refusal("DeleteRange", key=b"many/", range_end=b"many0")
    assert "limits.key_bytes" in refusal("Put", key=bytes(4097))
    assert "30000 elements" in refusal("Txn", compare=[{}] * 40_000)
    channel("LeaseRevoke", ID=lease)
    assert channel.start("Put", key=b"k", lease=lease).error()[0] == 5


def test_large_metadata_fails_only_its_call(channel: Channel) -> None:
    stream, usual = watch(channel, key=b"metadata"), channel.metadata
    channel.metadata = {"baggage": "t" * 20_000, **usual}
    assert "http.max_header_bytes" in channel.start("Status").error()[1]
    channel.metadata = usual
    channel("Put", key=b"metadata")
    assert stream.next().events


def test_protocol_is_recognized_from_single_bytes(node: Gateways) -> None:
    for data, start in (
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0\0"),
        (b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\n\r\n", b"HT"),
    ):
        with socket.create_connection(("127.0.0.1", node.ports[1]), WITHIN_S) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for at in range(4):
                connection.sendall(data[at : at + 1])
                assert node.health(1)  # the node has read that byte
            connection.sendall(data[4:])
            assert connection.recv(2) == start


def test_installation_without_grpc_says_so(tmp_path: Path) -> None:
    def warnings() -> int:
        return node.log.read_text().count("libnghttp2-dev")

    cluster = Gateways(tmp_path, 1)
    node = cluster.nodes[1]
    (node.directory / "without.py").write_text(
        "import runpy, sys\n"
        "sys.modules['dengine._core.http.http2'] = None\n"
        "runpy.run_module('dengine', run_name='__main__')\n"
    )
    with node.log.open("wb") as log:
        node.process = subprocess.Popen(
            [sys.executable, "without.py", "serve", "--config-path", node.config],
            stderr=log,
            cwd=node.directory,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
        )
    try:
        cluster.wait_leader()
        eventually(
            "JSON works",
            lambda: call(cluster.ports[1], "kv/put", key="aw==").status == 200,
            WITHIN_S,
        )
        eventually("a warning at startup", lambda: warnings() == 1, WITHIN_S)
        with Channel(cluster.ports[1]) as channel, pytest.raises(ConnectionError):
            list(iter(channel.pump, 0))
        assert b"has no gRPC" in (channel.goaway or b"")
        eventually("another for the client", lambda: warnings() == 2, WITHIN_S)
    finally:
        cluster.stop()


# ---------------------------------------------------------------------------------------- limits
def test_streams_and_watches_are_limited(node: Gateways, channel: Channel) -> None:
    assert channel.h2.remote_settings.max_concurrent_streams == STREAMS // 2
    with Channel(node.ports[1]) as second, Channel(node.ports[1]) as third:
        streams = [watch(each, key=b"k") for each in (channel, second) for _ in range(STREAMS // 2)]
        assert third.start("Status").error() == TOO_MANY
        streams[0].send(create_request={"key": b"k"})
        assert streams[0].next().cancel_reason == "etcdserver: too many watches"
        with Client(f"http://127.0.0.1:{node.nodes[1].http}") as client, client.watch("k"):
            assert node.metrics(1)["watches"] == STREAMS + 1  # the other port has its own limit


def test_client_that_ignores_the_stream_limit(node: Gateways, channel: Channel) -> None:
    channel.h2.remote_settings.max_concurrent_streams = 1 << 30
    channel.h2.remote_settings.acknowledge()
    with pytest.raises(ConnectionError):
        [channel.open("Watch") for _ in range(STREAMS)][-1].next()


def test_streams_that_are_reset_at_once(node: Gateways, channel: Channel) -> None:
    with suppress(ConnectionError):  # libnghttp2 ends the connection at some point
        for _ in range(2000):
            channel.start("Watch", create_request={"key": b"k"}).reset()
    with Channel(node.ports[1]) as other:
        assert other("Status").leader == 1


def test_connections_are_limited(node: Gateways, channel: Channel) -> None:
    with ExitStack() as stack:
        for _ in range(7):
            stack.enter_context(Channel(node.ports[1]))("Status")
        with pytest.raises(ConnectionError):
            stack.enter_context(Channel(node.ports[1]))("Status")
    eventually(
        "a warning",
        lambda: "refused a gRPC client: too many connections" in node.nodes[1].log.read_text(),
        WITHIN_S,
    )


def test_incomplete_requests_are_limited_in_total(channel: Channel) -> None:
    streams = [channel.open("Put") for _ in range(8)]
    for stream in streams:
        stream.write(framed(bytes(MIB))[:-1])
    assert streams[-1].error() == TOO_MANY
    assert not streams[0].ended
    assert channel("Status").leader == 1


def test_unread_responses_are_limited_in_total(node: Gateways, channel: Channel) -> None:
    channel("Put", key=b"unread", value=bytes(MIB))
    streams = [channel.start("Range", key=b"unread") for _ in range(160)]
    while sum(bool(stream.headers) for stream in streams) < 128:
        channel.pump()
    assert channel("Status").leader == 1
    assert node.metrics(1)["grpc_unsent_bytes"] < 130 * MIB
    # Calls can overtake each other. Those without a response wait for the memory of the others.
    streams.sort(key=lambda stream: not stream.headers)
    assert {stream.result().count for stream in streams} == {1}


def test_slow_watcher_is_not_buffered_and_misses_nothing(node: Gateways, channel: Channel) -> None:
    stream = watch(channel, key=b"slow")
    written = [channel("Put", key=b"slow", value=bytes(100_000)).header.revision for _ in range(50)]
    assert node.metrics(1)["grpc_unsent_bytes"] < MIB / 2
    seen: list[int] = []
    while len(seen) < len(written):
        seen += [event.kv.mod_revision for event in stream.next().events]
    assert seen == written


def test_stalled_watches_end_only_when_memory_is_scarce(tmp_path: Path) -> None:
    settings = {"http.idle_timeout_ms": 1000, "http.header_timeout_ms": 4000}
    with (
        Gateways(tmp_path, 1, settings=settings) as node,
        Channel(node.ports[1]) as channel,
        Channel(node.ports[1]) as frozen,
        closing(Stream(node.ports[1], key=b64("k"))) as plain,
    ):
        frozen.h2.update_settings({4: 1 << 30})  # its socket fills up, not its window
        streams = [watch(each, key=b"k") for each in (channel, frozen)]
        written = [channel("Put", key=b"k", value=bytes(MIB)).header.revision for _ in range(10)]
        assert channel.open("Put").error()[0] == 14  # takes several idle timeouts
        for revision in written:
            assert [each.next().events[0].kv.mod_revision for each in streams] == [revision] * 2
            (event,) = json.loads(plain.response.readline())["result"]["events"]
            assert event["kv"]["mod_revision"] == str(revision)
        streams = [watch(channel, key=b"large") for _ in range(150)]
        channel("Put", key=b"large", value=bytes(MIB))
        while not any(stream.ended for stream in streams):
            channel.pump()
        assert channel("Range", key=b"large").count == 1


def test_stalled_calls_and_connections_time_out(tmp_path: Path) -> None:
    settings = {"http.idle_timeout_ms": 1000, "http.header_timeout_ms": 1000}
    with Gateways(tmp_path, 1, settings=settings) as node, Channel(node.ports[1]) as channel:
        idle = watch(channel, key=b"idle")
        eventually("a large value", lambda: node.put(1, "k", "v" * MIB).status == 200, WITHIN_S)
        unread = channel.start("Range", key=b"k")
        assert channel.open("Put").error() == (14, "etcdserver: the request did not arrive in time")
        while not unread.ended:
            channel.pump()
        assert unread.error()[0] == -1
        with Channel(node.ports[1]) as deaf:  # it has room in its windows, but never reads
            deaf.h2.update_settings({4: 1 << 30})
            for _ in range(30):
                deaf.start("Range", key=b"k")
            channel("Put", key=b"idle")
            eventually("it is closed", lambda: node.metrics(1)["grpc_connections"] == 1, WITHIN_S)
        assert idle.next().events


# ---------------------------------------------------------------------------------------- tokens
def test_tokens_and_prefixes(tmp_path: Path) -> None:
    with Gateways(tmp_path, 1, settings={"access.required": True}) as node:
        port = node.ports[1]
        operator = (node.nodes[1].data / "admin.token").read_text().strip()
        token = create_token(
            node.nodes[1].health,
            operator,
            "web",
            {"rights": ["read", "write", "watch"], "prefixes": ["app/"]},
        )
        with Channel(port) as anonymous, Channel(port, token="web.wrong") as wrong:
            assert anonymous.start("Status").error() == (3, "etcdserver: user name is empty")
            assert anonymous("Check").status == 1
            assert request(port, "GET", "/metrics").status == 401
            assert (
                b"dengine_grpc_streams"
                in request(
                    port, "GET", "/metrics", headers={"Authorization": f"Bearer {token}"}
                ).body
            )
            assert anonymous.open("Watch").error()[0] == 3
            assert wrong.start("Status").error() == (16, "etcdserver: invalid auth token")
            assert anonymous.start("Authenticate", name="web", password="wrong").error()[0] == 3
            secret = token.partition(".")[2]
            assert anonymous("Authenticate", name="web", password=secret).token == token
        with Channel(port, token=token) as channel:
            channel("Put", key=b"app/a")
            leader = {"key": b"other/1", "rev": 2}
            for method, fields in (
                ("Put", {"key": b"other"}),
                ("Range", {"key": b"app/", "range_end": b"\0"}),
                ("Txn", {"failure": [{"request_delete_range": {"key": b"other"}}]}),
                ("Compact", {}),
                *((name, {"leader": leader}) for name in ("Proclaim", "Resign")),
                *((name, {"name": b"other"}) for name in ("Lock", "Campaign", "Leader", "Observe")),
            ):
                assert channel.start(method, **fields).error() == (
                    7,
                    "etcdserver: permission denied",
                ), method
            stream, renewals = watch(channel, key=b"app/a"), channel.open("LeaseKeepAlive")
            for create in ({"key": b"other"}, {}):
                stream.send(create_request=create)
                assert "permission denied" in stream.next().cancel_reason
            assert token_request(node.nodes[1].health, operator, "DELETE", "web").status < 300
            assert stream.error()[0] == renewals.error()[0] == 16
            assert channel.start("Range", key=b"app/a").error()[0] == 16


def test_clients_with_tokens_can_retry_at_a_node_without_a_leader(tmp_path: Path) -> None:
    """Go's client logs in before it resumes a watch, and gives up after any other error."""
    unreachable = 14, "etcdserver: the leader is unreachable"
    with Gateways(tmp_path, 2, "DiskFirst", {"access.required": True}) as cluster:
        port = cluster.ports[1]
        # To the node, this looks like a token that it has yet to apply. Whether it applies a real
        # one at its restart depends on whether it had recorded the commit before it was killed.
        token = new_token("web")
        cluster.kill(1, 2)
        cluster.start(1)
        eventually("it listens", lambda: request(port, "GET", "/version").status == 200, WITHIN_S)
        with (
            Channel(port, token=token) as plain,
            Channel(port, token=token, hasleader="true") as strict,
        ):
            calls = [
                plain.start("Authenticate", name="web", password=token),
                plain.start("Watch"),
                strict.start("Watch"),
            ]
            errors = [each.error() for each in calls]
        assert errors == [unreachable, unreachable, (14, "etcdserver: no leader")]


def test_renewal_does_not_wait_for_an_earlier_one_of_its_stream(tmp_path, monkeypatch):
    """With slow disks, a lease would otherwise expire in the queue."""
    switch = tmp_path / "mode"
    switch.write_bytes(struct.pack("i", Mode.FINE))
    monkeypatch.setenv("LD_PRELOAD", f"{os.environ.get('LD_PRELOAD', '')} {library(tmp_path)}")
    monkeypatch.setenv("TORTURE_DISK", str(switch))
    with (
        Gateways(tmp_path, 1, "DiskFirst", {"http.request_timeout_ms": 13_000}) as cluster,
        Channel(cluster.ports[1]) as channel,
        switch.open("r+b", buffering=0) as mode,
    ):
        leases = [channel("LeaseGrant", TTL=600).ID for _ in range(2)]
        stream = channel.open("LeaseKeepAlive")
        os.pwrite(mode.fileno(), struct.pack("i", Mode.ALL_HANG), 0)
        try:
            for count, lease in enumerate(leases, 1):
                stream.send(ID=lease)
                eventually(
                    "it has started",
                    lambda n=count: cluster.metrics(1)["reads_waiting"] == n,
                    WITHIN_S,
                )
        finally:
            os.pwrite(mode.fileno(), struct.pack("i", Mode.FINE), 0)
        assert [stream.next().ID for _ in leases] == leases
