"""Range reads of both HTTP clients: bounds, pages, isolation and truncated responses."""

import gc
import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from dengine import Client, Page, errors
from tests.support.fake_node import Peer, drop, serving
from tests.support.fake_streams import ITEM, stream

PAIRS = [
    (b"a", b"0"),
    (b"b/1", b"1"),
    (b"b/2", b"2"),
    (b"b/3", b"\xff\n"),
    (b"b/\xff", b""),
    (b"c", b"4"),
]
INNER = PAIRS[1:5]


@pytest.fixture
def client(kind: Any, peer: Peer) -> Iterator[Any]:
    """A client of a fake node that contains PAIRS."""
    peer.store = {key: (value, 10 + n) for n, (key, value) in enumerate(PAIRS)}
    peer.revision = 20
    with kind(peer.url, timeout=60) as client:
        yield client


def test_bounds_and_limits(client: Any) -> None:
    assert list(client.items()) == PAIRS
    assert list(client.items("b/")) == INNER
    assert list(client.keys(b"b/")) == [key for key, _ in INNER]
    assert list(client.values("b/", "b/2")) == [value for _, value in INNER[1:]]
    assert list(client.items(start="b", end="b/3", reverse=True)) == INNER[1::-1]
    assert list(client.items(end="")) == PAIRS, "an empty bound means no bound"
    assert list(client.keys(limit=2)) == [b"a", b"b/1"]
    assert list(client.keys(limit=0)) == []
    assert client.count("b/") == 4
    assert client.count("none") == 0


def test_query_string_and_argument_validation(client: Any, peer: Peer) -> None:
    list(client.keys("ü", "ü/&", end=b"\xff=", limit=3, reverse=True, consistency="eventual"))
    assert peer.requests == [
        "GET /kv?prefix=%C3%BC&start=%C3%BC%2F%26&end=%FF%3D&limit=3&reverse=1"
        "&consistency=eventual&keys=1"
    ]
    for call, wrong in (
        (client.count, {"prefix": 1}),
        (client.keys, {"start": None}),
        (client.items, {"limit": "a"}),
        (client.values, {"limit": -1}),
        (client.scan, {"limit": 10_001}),
    ):
        with pytest.raises((TypeError, ValueError)):
            call(**wrong)
    assert len(peer.requests) == 1


def test_disjoint_bounds_give_an_empty_range(client: Any, peer: Peer) -> None:
    """A node would reject such bounds. The client returns no items, as a Store does."""
    for bounds in (
        {"prefix": "b", "start": "c"},
        {"start": "b", "end": "a"},
        {"prefix": "b", "end": "a"},
    ):
        assert list(client.keys(**bounds)) == []
        assert client.scan(**bounds) == Page([], 20, None)
        assert peer.requests[-1] == "GET /kv?start=-&end=-"
    assert client.count("b/", "a") == 4


def test_pagination(client: Any) -> None:
    for reverse, bound in ((False, "start"), (True, "end")):
        found, pages, more = [], 0, {}
        while True:
            page = client.scan("b/", reverse=reverse, **more)
            assert isinstance(page, Page)
            assert page.revision == 20
            found += page.items
            pages += 1
            if page.next is None:
                break
            more = {bound: page.next}
        assert found == (INNER[::-1] if reverse else INNER)
        assert pages == 2


def test_large_range_in_many_reads(client: Any, peer: Peer) -> None:
    """Lines are split across socket reads, and the connection is reused afterwards."""
    peer.store = {b"%05d" % n: (b"\xff" * (n % 700), n + 1) for n in range(1500)}
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1])
    for _ in range(2):
        assert list(client.items()) == [(key, value) for key, (value, _) in peer.store.items()]
    assert len({*ports}) == 1


def test_connection_is_reused_if_the_response_ends_late(peer: Peer) -> None:
    """A node writes the last line and the end of the chunked body separately."""
    received, ports = threading.Event(), set()

    def respond(handler: Any) -> bool:
        ports.add(handler.client_address[1])
        if handler.path.startswith("/kv/a"):
            return False
        body = json.dumps(ITEM).encode() + b'\n{"revision": 1}\n'
        handler.wfile.write(
            b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked"
            b"\r\n\r\n%x\r\n%b\r\n" % (len(body), body)
        )
        received.wait(20)
        handler.wfile.write(b"0\r\n\r\n")
        return True

    peer.fail = respond
    with Client(peer.url, timeout=60) as client:
        items = client.items()
        assert next(items) == (b"k", b"v")
        received.set()
        assert list(items) == []
        assert client.get("a") is None
    assert len(ports) == 1


def test_range_read_fails_over(kind: Any, client: Any, peer: Peer) -> None:
    peer.fail = drop
    with serving() as other, kind([peer.url, other.url], timeout=60) as both:
        assert list(both.items()) == []
        assert both.scan() == Page([], 0, None)
        assert len(other.requests) == 2


@pytest.mark.parametrize(
    ("lines", "end", "message"),
    [
        ([], b"", "mid-response"),
        ([ITEM], b"", "mid-response"),
        ([ITEM], b"0\r\n\r\n", "truncated"),
        (
            [
                ITEM,
                {"revision": 1, "next": "k2", "code": "too_slow", "detail": "It is over. Go on."},
            ],
            b"0\r\n\r\n",
            r"It is over; read it faster, or in pages with scan\(\)",
        ),
    ],
)
def test_truncated_response_raises(
    client: Any, peer: Peer, lines: list[object], end: bytes, message: str
) -> None:
    peer.fail = lambda h: stream(h, *lines, end=end)
    with pytest.raises(errors.UnavailableError, match=message):
        list(client.items())
    peer.fail = lambda _: False
    assert client.get("a") == b"0"


@pytest.mark.usefixtures("client_clock")
def test_stalled_response_times_out(client: Any, peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda h: stream(h, ITEM) and released.wait(20)
    with pytest.raises(errors.UnavailableError, match=r"no response for 0\.2 s"):
        list(client.items(timeout=0.2))
    released.set()


def test_error_response_is_read_completely(client: Any, peer: Peer) -> None:
    peer.fail = lambda h: h.problem(400, "not_supported_yet") or True
    with pytest.raises(errors.RequestError, match="is not_supported_yet"):
        client.items()


def test_range_is_read_at_the_revision_of_the_call(peer: Peer) -> None:
    """This holds if it is consumed later. An abandoned range releases its connection."""
    with Client(peer.url, timeout=60) as client:
        client.put("a", "1")
        client.put("b", "2")
        before = client.keys()
        client.delete("b")
        assert next(before) == b"a"
        assert list(before) == [b"b"]
        peer.store = {b"%05d" % n: (bytes(1000), 1) for n in range(20_000)}
        (address,) = client._endpoints[0].addresses
        items = client.items()
        next(items)
        assert len(address.busy) == 1
        items.close()
        assert not address.busy
        assert next(items, None) is None
        items = client.items()
        next(items)
        del items
        gc.collect()
        assert not address.busy
