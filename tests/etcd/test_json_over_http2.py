"""The JSON gateway for clients that speak HTTP/2."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.etcd.harness import WITHIN_S, b64
from tests.etcd.streams import fetch, send
from tests.support.cluster import eventually

pytestmark = needs_grpc


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with Gateways(tmp_path_factory.mktemp("http2"), 1) as opened:
        yield opened
        assert "ERROR" not in opened.nodes[1].log.read_text()


@pytest.fixture
def channel(node: Gateways) -> Iterator[Channel]:
    with Channel(node.ports[1]) as opened:
        yield opened
        eventually("all have ended", lambda: not node.metrics(1)["grpc_streams"], WITHIN_S)


@pytest.mark.long
def test_requests_of_all_sizes(channel: Channel) -> None:
    assert fetch(channel, "/health", "GET") == (200, {"health": "true"})
    assert fetch(channel, "/health", "HEAD") == (200, None)
    key, value = b64("k"), b64("v" * 1_000_000)
    assert fetch(channel, "/v3/kv/put", key=key, value=value)[0] == 200
    assert "too large" in fetch(channel, "/v3/kv/put", key=key, value=3 * value)[1]["message"]
    assert fetch(channel, "/v3/kv/range", key=key)[1]["kvs"][0]["value"] == value


def test_watch_runs_until_its_stream_is_reset(node: Gateways, channel: Channel) -> None:
    stream = send(channel, "/v3/watch", create_request={"key": b64("watched")})
    while b"created" not in stream.buffer:
        channel.pump()
    fetch(channel, "/v3/kv/put", key=b64("watched"))
    while b"events" not in stream.buffer:
        channel.pump()
    stream.reset()
    eventually("it is closed", lambda: not node.metrics(1)["watches"], WITHIN_S)


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [("origin", "http://other.test", 403), ("note", "a\r\nb: c", 400), ("note", "a" * 20_000, 431)],
    ids=["cross-origin", "line break", "too long"],
)
def test_bad_headers(channel: Channel, name: str, value: str, status: int) -> None:
    channel.metadata[name] = value
    assert fetch(channel, "/v3/kv/put", key=b64("k"))[0] == status
