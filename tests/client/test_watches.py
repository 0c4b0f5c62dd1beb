"""Watches and mirrors of both HTTP clients, against scripted fakes and real nodes that crash."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dengine import AsyncClient, Client, Event, errors
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run
from tests.support.fake_node import Peer, drop, serving
from tests.support.fake_streams import change_at, compacted, progress, watch_stream
from tests.support.processes import in_fork

KEYS = 8


class WatchReader:
    """Reads events from a watch of either client class."""

    def __init__(self, kind: type, urls: list[str], **options: float) -> None:
        self.kind, self.urls, self.options = kind, urls, options

    def take(self, count: int, **query: Any) -> tuple[list[Event], int]:
        """Return `count` events and the revision of the watch after them."""
        if self.kind is Client:
            with Client(self.urls, **self.options) as client, client.watch(**query) as watch:
                return [next(watch) for _ in range(count)], watch.revision

        async def main() -> tuple[list[Event], int]:
            async with (
                AsyncClient(self.urls, **self.options) as client,
                client.watch(**query) as watch,
            ):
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


# -------------------------------------------------------------------------------------- fake nodes
def test_watch_resumes_where_the_stream_broke(kind: Any, peer: Peer, other: Peer) -> None:
    event = change_at(5)
    peer.fail = watch_stream(progress(3), change_at(4), event[:20])
    other.fail = watch_stream(progress(4), event[:33], event[33:], progress(7), change_at(9))
    found, revision = WatchReader(kind, [peer.url, other.url]).take(3, key="ü&", previous=True)
    assert revisions(found) == [4, 5, 9]
    assert revision == 8
    assert peer.requests == ["GET /watch?key=%C3%BC%26&previous=1"]
    assert other.requests == ["GET /watch?key=%C3%BC%26&previous=1&since=4"]


def test_watch_leaves_a_node_that_goes_silent(kind: Any, peer: Peer, other: Peer) -> None:
    finished = threading.Event()
    peer.fail = watch_stream(progress(3), change_at(4), finished)
    other.fail = watch_stream(progress(4), change_at(5))
    try:
        found, _ = WatchReader(kind, [peer.url, other.url], silence=0.2).take(2, since=3)
        assert revisions(found) == [4, 5]
    finally:
        finished.set()


def test_compacted_watch_tries_the_other_nodes(kind: Any, peer: Peer, other: Peer) -> None:
    peer.fail = watch_stream(progress(3), compacted(9))
    other.fail = watch_stream(progress(3), change_at(4))
    found, _ = WatchReader(kind, [peer.url, other.url]).take(1, since=3)
    assert revisions(found) == [4]
    other.fail = watch_stream(progress(3), compacted(7))
    with pytest.raises(errors.CompactedError, match="the changes after revision 3") as e:
        WatchReader(kind, [peer.url, other.url]).take(1, since=3)
    assert e.value.revision == 7


def test_compacted_watch_gives_a_proxy_time_to_pick_another_node(kind: Any, peer: Peer) -> None:
    behind, good = watch_stream(progress(3), compacted(9)), watch_stream(progress(3), change_at(4))
    peer.fail = lambda handler: (behind if len(peer.requests) < 9 else good)(handler)
    found, _ = WatchReader(kind, [peer.url]).take(1, since=3)
    assert revisions(found) == [4]


def test_rejected_watch_is_not_retried(kind: Any, peer: Peer, other: Peer) -> None:
    peer.fail = lambda h: h.problem(400, "bad_query") is None
    with pytest.raises(errors.RequestError, match="is bad_query"):
        WatchReader(kind, [peer.url, other.url]).take(1, since=3)
    assert not other.requests
    peer.fail = drop
    with pytest.raises(errors.UnavailableError):
        WatchReader(kind, [peer.url], timeout=0.1).take(1)


def test_watch_is_usable_after_a_timeout(peer: Peer) -> None:
    more = threading.Event()
    peer.fail = watch_stream(progress(3), progress(6), more, change_at(7))
    with Client(peer.url) as client, client.watch("k", timeout=0.1) as watch:
        with pytest.raises(TimeoutError):
            next(watch)
        assert watch.revision == 6
        more.set()
        assert next(watch).revision == 7


def test_close_wakes_a_waiting_thread(peer: Peer) -> None:
    finished = threading.Event()
    peer.fail = watch_stream(progress(3), finished)
    found = []
    with Client(peer.url) as client:
        watch = client.watch("k")
        thread = threading.Thread(target=lambda: found.append([*watch]))
        thread.start()
        eventually("the thread is waiting", watch._lock.locked, 5.0)
        watch.close()
        thread.join()
    finished.set()
    assert found == [[]]


# -------------------------------------------------------------------------------------- real nodes
class Written:
    """The acknowledged changes by revision, and the resulting state."""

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
    """Watch one key or all keys, depending on the seed, and occasionally reopen the watch."""
    rng = random.Random(seed)
    query: dict[str, Any] = {"key": b"%d" % (seed % KEYS)} if seed % 2 else {}
    since = 0
    while since < last:
        with client.watch(**query, since=since, timeout=0.5) as watch:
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
def test_events_arrive_once_and_in_order_while_nodes_crash(tmp_path: Path) -> None:
    rng, written, last = random.Random(1), Written(), 200
    with Cluster(tmp_path) as cluster:
        urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        with Client(urls, 30, silence=4) as client, client.mirror() as mirror:
            found: list[list[tuple[int, bytes, Any]]] = [[] for _ in range(6)]
            threads = [
                threading.Thread(target=follow, args=(client, i, last, found[i])) for i in range(6)
            ]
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
        assert events == [
            (revision, *change)
            for revision, change in written.changes.items()
            if not i % 2 or change[0] == b"%d" % (i % KEYS)
        ], i


def test_watch_times_out_while_it_waits_to_reconnect(url):
    with Client(url) as client, client.watch("reconnect", timeout=0) as watch:
        watch._state.disconnect()
        watch._state.next_at += 3600
        with pytest.raises(TimeoutError):
            next(watch)


def test_forked_child_neither_reads_nor_breaks_the_streams_of_its_parent(url):
    with Client(url) as client, client.watch("forked", timeout=20) as watch:

        def child():
            with pytest.raises(errors.ForkedError):
                next(watch)
            watch.close()

        connection = watch._state.stream
        in_fork(child)
        assert client.put("forked", "v") == next(watch).revision
        assert watch._state.stream is connection
