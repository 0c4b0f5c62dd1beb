"""Ranges over HTTP, of both clients: which keys, pages, one state, and answers that break off."""
import gc
import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from dengine import Client, Page, errors
from tests.support.blocking_client import Awaited
from tests.support.fake_node import Handler, Peer, drop, serving

PAIRS = [(b"a", b"0"), (b"b/1", b"1"), (b"b/2", b"2"), (b"b/3", b"\xff\n"), (b"b/\xff", b""),
         (b"c", b"4")]
INNER = PAIRS[1:5]


@pytest.fixture(params=[Client, Awaited], ids=["blocking", "asyncio"])
def client(request: pytest.FixtureRequest, peer: Peer) -> Iterator[Any]:
    """Of a server that has PAIRS."""
    peer.store = {key: (value, 10 + n) for n, (key, value) in enumerate(PAIRS)}
    peer.revision = 20
    with request.param(peer.url, timeout=60) as client:
        yield client


def test_which_keys(client: Any) -> None:
    assert list(client.items()) == PAIRS
    assert list(client.items("b/")) == INNER
    assert list(client.keys(b"b/")) == [key for key, _ in INNER]
    assert list(client.values("b/", "b/2")) == [value for _, value in INNER[1:]]
    assert list(client.items(start="b", end="b/3", reverse=True)) == INNER[1::-1]
    assert list(client.items(end="")) == PAIRS, "an empty bound is none"
    assert list(client.keys(limit=2)) == [b"a", b"b/1"]
    assert list(client.keys(limit=0)) == []
    assert client.count("b/") == 4
    assert client.count("none") == 0


def test_what_is_asked(client: Any, peer: Peer) -> None:
    list(client.keys("ü", "ü/&", end=b"\xff=", limit=3, reverse=True, consistency="eventual"))
    assert peer.requests == ["GET /kv?prefix=%C3%BC&start=%C3%BC%2F%26&end=%FF%3D&limit=3&reverse=1"
                             "&consistency=eventual&keys=1"]
    for call, wrong in ((client.count, {"prefix": 1}), (client.keys, {"start": None}), (
            client.items, {"limit": "a"}), (client.values, {"limit": -1}), (
            client.scan, {"limit": 10_001})):
        with pytest.raises((TypeError, ValueError)):
            call(**wrong)
    assert len(peer.requests) == 1


def test_bounds_that_lie_apart(client: Any, peer: Peer) -> None:
    """A node says that no key can fit them; in Python there is nothing, as in a Store."""
    for apart in ({"prefix": "b", "start": "c"}, {"start": "b", "end": "a"}, {
            "prefix": "b", "end": "a"}):
        assert list(client.keys(**apart)) == []
        assert client.scan(**apart) == Page([], 20, None)
        assert peer.requests[-1] == "GET /kv?start=-&end=-"
    assert client.count("b/", "a") == 4


def test_page_by_page(client: Any) -> None:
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


def test_a_range_of_many_pieces(client: Any, peer: Peer) -> None:
    """Lines lie across the pieces in which they come; the connection is kept afterwards."""
    peer.store = {b"%05d" % n: (b"\xff" * (n % 700), n + 1) for n in range(1500)}
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1])
    for _ in range(2):
        assert list(client.items()) == [(key, value) for key, (value, _) in peer.store.items()]
    assert len({*ports}) == 1


def test_a_node_that_does_not_answer_is_passed_over(client: Any, peer: Peer) -> None:
    peer.fail = drop
    with serving() as other, type(client)([peer.url, other.url], timeout=60) as both:
        assert list(both.items()) == []
        assert both.scan() == Page([], 0, None)
        assert len(other.requests) == 2


def stream(handler: Handler, *lines: object, end: bytes = b"") -> bool:
    """The beginning of an answer, whose connection then ends."""
    handler.wfile.write(b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked\r\n"
                        b"\r\n")
    for line in lines:
        text = json.dumps(line).encode() + b"\n"
        handler.wfile.write(b"%x\r\n%b\r\n" % (len(text), text))
    handler.wfile.write(end)
    return drop(handler)


ITEM = {"key": "k", "value": "v", "revision": 1}


@pytest.mark.parametrize(("lines", "end", "says"), [
    ([], b"", "mid-response"),
    ([ITEM], b"", "mid-response"),
    ([ITEM], b"0\r\n\r\n", "truncated"),
    ([ITEM, {"revision": 1, "next": "k2", "code": "too_slow", "detail": "It is over. Go on."}],
     b"0\r\n\r\n", r"It is over; read it faster, or in pages with scan\(\)"),
])
def test_an_answer_that_breaks_off_is_no_end(
        client: Any, peer: Peer, lines: list[object], end: bytes, says: str) -> None:
    peer.fail = lambda h: stream(h, *lines, end=end)
    with pytest.raises(errors.UnavailableError, match=says):
        list(client.items())
    peer.fail = lambda _: False
    assert client.get("a") == b"0"


def test_silence_within_an_answer_has_a_limit(client: Any, peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda h: stream(h, ITEM) and released.wait(20)
    with pytest.raises(errors.UnavailableError, match=r"no response for 0\.2 s"):
        list(client.items(timeout=0.2))
    released.set()


def test_a_refusal_is_read_whole(client: Any, peer: Peer) -> None:
    peer.fail = lambda h: h.problem(400, "not_supported_yet") or True
    with pytest.raises(errors.RequestError, match="is not_supported_yet"):
        client.items()


def test_the_state_is_that_of_the_call(peer: Peer) -> None:
    """Also of one that is read later; one that is not read to its end lets its connection go."""
    with Client(peer.url, timeout=60) as client:
        client.put("a", "1")
        client.put("b", "2")
        before = client.keys()
        client.delete("b")
        assert next(before) == b"a"
        assert list(before) == [b"b"]
        peer.store = {b"%05d" % n: (bytes(1000), 1) for n in range(20_000)}
        place, = client._endpoints[0].addresses
        items = client.items()
        next(items)
        assert len(place.busy) == 1
        items.close()
        assert not place.busy
        assert list(items) == []
        items = client.items()
        next(items)
        del items
        gc.collect()
        assert not place.busy
