"""GET /watch: the event stream, when it ends, and invalid requests."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import uvloop

from dengine import Engine
from dengine._core.http.server import HttpServer
from dengine._core.node import status
from dengine._server.http.routes import Routes
from dengine._server.http.watch import WatchHandler
from tests.http.harness import TIMEOUT_S, Client, Server, get, request

MAX_WATCHES = 3  # concurrent watches


class Node(Server):
    """A Server that is backed by a real engine and serves only /watch."""

    def __init__(self, engine: Engine, heartbeat_s: float, **limits: int) -> None:
        self.engine = engine
        self.watching = WatchHandler(engine, MAX_WATCHES, heartbeat_s)
        self.http = HttpServer(
            engine._driver,
            find=Routes({"/watch": {"GET": self.watching}}).find,
            default_policy=2,
            **limits,
        )
        self.transports = []

    @property
    def watches(self) -> int:
        count: int = status.report(self.engine._driver)["counters"]["watches"]
        return count

    @asynccontextmanager
    async def watch(self, query: bytes = b"", *headers: bytes) -> AsyncIterator[Stream]:
        async with self.client() as client:
            client.send(get(b"/watch?" + query, *headers))
            yield await Stream(client).begin()


class Stream:
    """Reads server-sent events from a chunked response."""

    def __init__(self, client: Client) -> None:
        self.client, self.text = client, b""

    async def begin(self) -> Stream:
        async with asyncio.timeout(TIMEOUT_S):
            head = (await self.client.reader.readuntil(b"\r\n\r\n")).decode().lower()
        assert head.startswith("http/1.1 200 ")
        for line in (
            "content-type: text/event-stream",
            "x-accel-buffering: no",
            "cache-control: no-store",
            "connection: close",
        ):
            assert f"\r\n{line}\r\n" in head
        return self

    async def next(self) -> bytes:
        """Return the next event, or b"" at the end of the stream."""
        async with asyncio.timeout(TIMEOUT_S):
            while b"\n\n" not in self.text:
                size = int(await self.client.reader.readline(), 16)
                self.text += (await self.client.reader.readexactly(size + 2))[:size]
                if not size:
                    return b""
        event, _, self.text = self.text.partition(b"\n\n")
        return event


def serving(
    folder: Path,
    test: Callable[[Node], Awaitable[None]],
    heartbeat_s: float = 3.0,
    history: int = 16 << 20,
    **limits: int,
) -> None:
    async def run() -> None:
        async with Engine.open(
            folder / "n",
            loop="current",
            overrides={"watch.history_bytes": history, "raft.persistence.strategy": "MemFirst"},
        ) as engine:
            node = Node(engine, heartbeat_s, **limits)
            try:
                await test(node)
            finally:
                node.http.close()
                await node.eventually(lambda: node.http.connections == 0)
            await node.eventually(lambda: node.watches == 0)

    uvloop.run(run())


def test_event_format(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        e = node.engine
        await e.put("a", 'one\n"')
        async with node.watch(b"prefix=a&since=0&previous=1") as all_, node.watch(b"key=a") as new:
            assert await all_.next() == b"id: 0"
            assert await new.next() == b"id: 1"
            await e.put("b", "-")
            async with e.batch() as batch:
                del batch["a"]
                batch[b"a\xff"] = b"\0\xff"
            assert [await all_.next() for _ in range(2)] == [
                b'id: 1\ndata: [{"key":"a","value":"one\\n\\"","revision":1,"previous":null}]',
                b'id: 3\ndata: [{"key":"a","value":null,"revision":3,"previous":"one\\n\\""},'
                b'{"key_base64":"Yf8=","value_base64":"AP8=","revision":3,"previous":null}]',
            ]
            assert await new.next() == b'id: 3\ndata: [{"key":"a","value":null,"revision":3}]'

    serving(tmp_path, test)


def test_heartbeats_advance_the_last_event_id(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        async with node.watch(b"key=a") as stream:
            assert await stream.next() == b"id: 0"
            await node.engine.put("b", "-")
            while (event := await stream.next()) != b"id: 1":
                assert event == b"id: 0"
            await node.engine.put("a", "-")
            assert (await stream.next()).startswith(b"id: 2\ndata: ")
            assert await stream.next() == b"id: 2"
            last = b"Last-Event-ID: 1"
            async with node.watch(b"since=0", last) as again:
                assert await again.next() == b"id: 1"
                assert (await again.next()).startswith(b"id: 2\ndata: ")

    serving(tmp_path, test, heartbeat_s=0.02)


@pytest.mark.long
@pytest.mark.parametrize("size", [100, 20_000])
def test_idle_stream_reports_before_its_position_leaves_the_history(
    size: int, tmp_path: Path
) -> None:
    async def test(node: Node) -> None:
        async with node.watch(b"key=quiet") as stream:
            assert await stream.next() == b"id: 0"
            for _ in range(5):  # each fills about half of the history
                for _ in range(120_000 // (2 * size + 70) + 1):
                    await node.engine.put("other", bytes(size))
                position = int((await stream.next()).removeprefix(b"id: "))
            revision = await node.engine.put("quiet", "-")
        async with node.watch(b"key=quiet&since=%d" % position) as again:
            await again.next()
            assert (await again.next()).startswith(b"id: %d\ndata: " % revision)

    serving(tmp_path, test, heartbeat_s=60, history=256 << 10)


def test_compaction_ends_the_stream_and_its_connection(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        for _ in range(9):
            await node.engine.put("a", b"v" * 60_000)
        async with node.watch(b"since=0") as stream:
            assert await stream.next() == b"id: 0"
            name, _, data = (await stream.next()).partition(b"\ndata: ")
            assert name == b"event: compacted"
            oldest = json.loads(data)["revision"]
            assert 0 < oldest < 9
            assert await stream.next() == b""
            assert await stream.client.read_to_end() == b""
            async with node.client() as browser:
                browser.send(get(b"/watch?since=0", b"Last-Event-ID: 0"))
                assert (await browser.response()).status == 410
            async with node.watch(b"since=%d" % oldest) as rest:
                assert await rest.next() == b"id: %d" % oldest
                assert (await rest.next()).startswith(b"id: %d\ndata: " % (oldest + 1))

    serving(tmp_path, test, history=256 << 10)


def test_slow_reader_is_not_buffered_and_gets_compacted(tmp_path: Path) -> None:
    """Unread events stay in the shared history until they are evicted."""

    async def test(node: Node) -> None:
        async with node.watch() as slow, node.watch() as fast:
            for n in range(1, 200):
                await node.engine.put("a", b"v" * 50_000)
                while not (event := await fast.next()).startswith(b"id: %d\ndata: " % n):
                    assert event == b"id: %d" % (n - 1)
            transport: Any = node.transports[0]
            assert transport.get_write_buffer_size() < 200_000
            last, event = -1, await slow.next()
            while event.startswith(b"id: "):
                number = int(event[4:].partition(b"\n")[0])
                assert number in (last, last + 1) or last == -1, "an event was skipped"
                last, event = number, await slow.next()
            assert event.startswith(b"event: compacted")

    serving(tmp_path, test, history=1 << 20)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (b"key=a&prefix=a", "cannot be combined"),
        (b"since=-1", "a number from 0"),
        (b"since=1e9", "a number from 0"),
        (b"previous=2", "must be 1 or 0"),
        (b"since=1&since=2", "given 2 times"),
        (b"keys=1", "unknown parameter keys"),
        (b"start=b&end=a", "end is below start"),
        (b"prefix=a&start=b", "start is above all keys"),
        (b"since=7", "revision 7 is in the future, the store is at 0"),
        (b"key=%zz", "invalid escape"),
    ],
)
def test_invalid_query_is_explained(query: bytes, expected: str, tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        async with node.client() as client:
            for _ in range(2):  # the connection stays open
                response = await client.fetch(get(b"/watch?" + query))
                assert (response.status, response.code) == (400, "bad_query")
                assert expected.lower() in response.json["detail"].lower()
            response = await client.fetch(get(b"/watch", b"Last-Event-ID: x"))
            assert "Last-Event-ID: x is not a revision" in response.json["detail"]
            assert (await client.fetch(request(b"POST", b"/watch", body=b""))).status == 405

    serving(tmp_path, test)


def test_watches_have_their_own_connection_limit(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        async with node.client() as client:
            async with node.watch() as one, node.watch() as _, node.watch() as _:
                response = await client.fetch(get(b"/watch"))
                assert (response.status, response.code) == (503, "too_many_watches")
                assert response.headers["retry-after"] == "1"
                one.client.writer.close()
                await node.eventually(lambda: node.watches == MAX_WATCHES - 1)
                async with node.watch():
                    # Watches do not count against max_connections.
                    assert (await client.fetch(get(b"/kv/a"))).status == 404
            await node.eventually(lambda: node.watches == 0)
            head = await client.fetch(request(b"HEAD", b"/watch"), no_body=True)
            assert head.status == 200
            assert node.watches == 0

    serving(tmp_path, test, max_connections=2)


def test_drain_sends_the_position_to_resume_from(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        async with node.watch(b"key=a") as stream:
            assert await stream.next() == b"id: 0"
            await node.engine.put("b", "-")
            drained = node.http.drain()
            assert [await stream.next() for _ in range(2)] == [b"id: 1", b""]
            await drained

    serving(tmp_path, test, heartbeat_s=60)


def test_drain_ends_the_streams(tmp_path: Path) -> None:
    async def test(node: Node) -> None:
        async with node.watch() as stream:
            assert await stream.next() == b"id: 0"
            drained = node.http.drain()
            assert await stream.next() == b""
            assert await stream.client.read_to_end() == b""
            await drained

    serving(tmp_path, test)
