"""Watches and mirrors over HTTP, of both clients: at real nodes that die, and at fakes that lie."""
from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dengine import AsyncClient, Client, Event, errors
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run
from tests.support.fake_node import Handler, Peer, drop, serving

KEYS = 8


def one(revision: int, key: str = "k", value: object = "v") -> bytes:
    text = "null" if value is None else f'"{value}"'
    return (f'id: {revision}\ndata: [{{"key":"{key}","value":{text},"revision":{revision}}}]\n\n'
            ).encode()


def at(revision: int) -> bytes:
    return b"id: %d\n\n" % revision


def compacted(revision: int) -> bytes:
    return b'event: compacted\ndata: {"revision":%d,"detail":"."}\n\n' % revision


def says(*pieces: bytes | threading.Event) -> Callable[[Handler], bool]:
    """A stream of these pieces, whose connection then ends. An Event is waited for."""
    def answer(handler: Handler) -> bool:
        if not handler.path.startswith("/watch"):
            return False
        handler.wfile.write(b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked"
                            b"\r\n\r\n")
        for piece in pieces:
            if isinstance(piece, threading.Event):
                piece.wait(20)
            else:
                handler.wfile.write(b"%x\r\n%b\r\n" % (len(piece), piece))
        handler.close_connection = True         # not reset: what was written arrives
        return True

    return answer


class Watching:
    """`count` events of a watch of either client."""

    def __init__(self, kind: type, urls: list[str], **options: float) -> None:
        self.kind, self.urls, self.options = kind, urls, options

    def take(self, count: int, **asked: Any) -> tuple[list[Event], int]:
        """And where the watch is then."""
        if self.kind is Client:
            with Client(self.urls, **self.options) as client, client.watch(**asked) as watch:
                return [next(watch) for _ in range(count)], watch.revision

        async def main() -> tuple[list[Event], int]:
            async with (AsyncClient(self.urls, **self.options) as client,
                        client.watch(**asked) as watch):
                return [await anext(watch) for _ in range(count)], watch.revision

        return run(main())


@pytest.fixture(params=[Client, AsyncClient], ids=["blocking", "asyncio"])
def kind(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def other() -> Iterator[Peer]:
    with serving() as peer:
        yield peer


def revisions(events: list[Event]) -> list[int]:
    return [event.revision for event in events]


# ---------------------------------------------------------------------------- at fake nodes
def test_a_watch_goes_on_where_a_stream_broke(kind: Any, peer: Peer, other: Peer) -> None:
    event = one(5)
    peer.fail = says(at(3), one(4), event[:20])
    other.fail = says(at(4), event[:33], event[33:], at(7), one(9))
    found, revision = Watching(kind, [peer.url, other.url]).take(3, key="ü&", previous=True)
    assert revisions(found) == [4, 5, 9]
    assert revision == 8
    assert peer.requests == ["GET /watch?key=%C3%BC%26&previous=1"]
    assert other.requests == ["GET /watch?key=%C3%BC%26&previous=1&since=4"]


def test_a_node_that_falls_silent_is_left(kind: Any, peer: Peer, other: Peer) -> None:
    over = threading.Event()
    peer.fail = says(at(3), one(4), over)
    other.fail = says(at(4), one(5))
    try:
        found, _ = Watching(kind, [peer.url, other.url], silence=0.2).take(2, since=3)
        assert revisions(found) == [4, 5]
    finally:
        over.set()


def test_what_one_node_has_forgotten_another_may_know(kind: Any, peer: Peer, other: Peer) -> None:
    peer.fail = says(at(3), compacted(9))
    other.fail = says(at(3), one(4))
    found, _ = Watching(kind, [peer.url, other.url]).take(1, since=3)
    assert revisions(found) == [4]
    other.fail = says(at(3), compacted(7))
    with pytest.raises(errors.CompactedError, match="the changes after revision 3") as e:
        Watching(kind, [peer.url, other.url]).take(1, since=3)
    assert e.value.revision == 7


def test_a_refusal_is_final(kind: Any, peer: Peer, other: Peer) -> None:
    peer.fail = lambda h: h.problem(400, "bad_query") is None
    with pytest.raises(errors.RequestError, match="is bad_query"):
        Watching(kind, [peer.url, other.url]).take(1, since=3)
    assert not other.requests
    peer.fail = drop
    with pytest.raises(errors.UnavailableError):
        Watching(kind, [peer.url], timeout=0.1).take(1)


def test_a_time_out_is_no_end(peer: Peer) -> None:
    more = threading.Event()
    peer.fail = says(at(3), at(6), more, one(7))
    with Client(peer.url) as client, client.watch("k", timeout=0.1) as watch:
        with pytest.raises(TimeoutError):
            next(watch)
        assert watch.revision == 6
        more.set()
        assert next(watch).revision == 7


def test_who_waits_notices_that_the_watch_is_closed(peer: Peer) -> None:
    over = threading.Event()
    peer.fail = says(at(3), over)
    found = []
    with Client(peer.url) as client:
        watch = client.watch("k")
        thread = threading.Thread(target=lambda: found.append([*watch]))
        thread.start()
        eventually("it waits", watch._lock.locked, 5.0)
        watch.close()
        thread.join()
    over.set()
    assert found == [[]]


# ---------------------------------------------------------------------------- at real nodes
class Written:
    """What was acknowledged, by revision, and the state that it makes."""

    def __init__(self) -> None:
        self.changes: dict[int, tuple[bytes, bytes | None]] = {}
        self.state: dict[bytes, bytes] = {}

    def write(self, client: Client, rng: random.Random) -> None:
        key, value = b"%d" % rng.randrange(KEYS), b"%d" % len(self.changes)
        if key in self.state and rng.random() < 0.2:
            client.delete(key)
            del self.state[key]
            self.changes[len(self.changes) + 1] = key, None
        else:
            revision = client.put(key, value)
            assert revision == len(self.changes) + 1
            self.state[key] = value
            self.changes[revision] = key, value


def follow(client: Client, seed: int, last: int, found: list[tuple[int, bytes, Any]]) -> None:
    """One key or all, slowly or not; now and then by a new watch."""
    rng = random.Random(seed)
    asked: dict[str, Any] = {"key": b"%d" % (seed % KEYS)} if seed % 2 else {}
    since = 0
    while since < last:
        with client.watch(**asked, since=since, timeout=0.5) as watch:
            try:
                for event in watch:
                    found += [(event.revision, c.key, c.value) for c in event.changes]
                    if rng.random() < 0.02:
                        break
                    if seed % 3 == 0:
                        time.sleep(0)
                since = found[-1][0] if found else 0
            except TimeoutError:
                since = watch.revision


@pytest.mark.long
def test_everything_comes_once_and_in_order_while_nodes_die(tmp_path: Path) -> None:
    rng, written, last = random.Random(1), Written(), 200
    with Cluster(tmp_path) as cluster:
        urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        with Client(urls, 30, silence=4) as client, client.mirror() as mirror:
            found: list[list[tuple[int, bytes, Any]]] = [[] for _ in range(6)]
            threads = [threading.Thread(target=follow, args=(client, i, last, found[i]))
                       for i in range(6)]
            for thread in threads:
                thread.start()
            while len(written.changes) < last:
                written.write(client, rng)
                if len(written.changes) == 70:
                    victim = cluster.leader() or 1
                    cluster.kill(victim)
                elif len(written.changes) == 140:
                    cluster.start(victim)
            for thread in threads:
                thread.join(30)
            mirror.wait(last, 10)
            assert dict(mirror) == written.state
    for i, events in enumerate(found):
        assert events == [(revision, *change) for revision, change in written.changes.items()
                          if not i % 2 or change[0] == b"%d" % (i % KEYS)], i
