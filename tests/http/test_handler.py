"""Handlers in Python: whole answers, streams, and what becomes of them when somebody leaves."""
import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from dengine._core.http.response import Problem
from dengine._server.http.handler import Request, Response, as_json, problem_response
from dengine._system import logs
from tests.http.harness import PATIENCE_S, Client, Server, get, request, serving

PIECE = b"x" * 100_000


class Stream:
    """A handler whose pieces come when the test gives them."""

    def __init__(self, **answer: Any) -> None:
        self.answer = answer
        self.pieces: asyncio.Queue[bytes | Exception | None] = asyncio.Queue()
        self.asked = False
        self.taken = 0
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def __call__(self, _: Request) -> Response:
        self.asked = True
        return Response(self.give(), **self.answer)

    async def give(self) -> AsyncGenerator[bytes, None]:
        how = "cancelled"
        try:
            while (piece := await self.pieces.get()) is not None:
                if isinstance(piece, Exception):
                    raise piece
                self.taken += 1
                yield piece
            how = "whole"
        except ValueError:
            how = "failed"
            raise
        finally:
            self.ended.set_result(how)

    async def end(self) -> str:
        async with asyncio.timeout(PATIENCE_S):
            return await self.ended


async def chunk(client: Client) -> bytes:
    async with asyncio.timeout(PATIENCE_S):
        size = int(await client.reader.readline(), 16)
        return (await client.reader.readexactly(size + 2))[:-2]


async def head(client: Client) -> bytes:
    async with asyncio.timeout(PATIENCE_S):
        return await client.reader.readuntil(b"\r\n\r\n")


def test_a_handler_gets_the_whole_request_and_gives_a_whole_answer() -> None:
    async def echo(asked: Request) -> Response:
        await asyncio.sleep(0)
        return as_json([asked.method, asked.path, asked.parameters("a", "b"),
                        asked.headers["x-one"], asked.headers["x-two"], asked.body.decode()])

    async def test(server: Server) -> None:
        server.table["/echo/"] = {"POST": echo, "GET": lambda _: problem_response("no", "full", 503)}
        server.table["/kv"] = {"DELETE": echo, "GET": lambda _: Problem.NO_LEADER}
        async with server.client() as client:
            lines = b"X-One: 1", b"x-two: a", b"X-TWO:  b ", b"Transfer-Encoding: chunked"
            chunks = b"2\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n"
            for path in (b"/echo/7?a=1&b=%20", b"http://x/echo/7?a=1&b=%20"):
                answer = await client.ask(request(b"POST", path, *lines) + chunks)
                assert answer.json == ["POST", "/echo/7", {"a": "1", "b": " "}, "1", "a, b", "body"]
                assert "connection" not in answer.headers
            answer = await client.ask(request(b"DELETE", b"/kv?a=1", *lines[:3]))
            assert answer.json == ["DELETE", "/kv", {"a": "1"}, "1", "a, b", ""]
            assert (await client.ask(get(b"/kv"))).code == "unavailable"
            assert (await client.ask(get(b"/echo/"))).code == "full"
            answer = await client.ask(request(b"PUT", b"/echo/7", body=b"x"))
            assert answer.code == "method_not_allowed"
            assert answer.headers["allow"] == "get, head, post"
            assert (await client.ask(get(b"/echo"))).code == "not_found"
            assert (await client.ask(get(b"/kv/a"))).json == {"value": "one"}
            page = request(b"POST", b"/echo/7", *lines[:3], b"Origin: http://evil.com", body=b"")
            assert (await client.ask(page)).code == "bad_origin"
            assert (await client.ask(get(b"/echo/", b"Expect: x"))).status == 417
        counts = server.http.requests()
        assert counts["other", 200, "ok"] == 3
        assert counts["other", 503, "full"] == counts["other", 503, "unavailable"] == 1

    serving(test)


def test_every_status_has_its_reason() -> None:
    """One that had none broke the connection of a change whose outcome was unknown."""
    async def test(server: Server) -> None:
        async with server.client() as client:
            for status, reason in ((200, b"OK"), (400, b"Bad Request"), (504, b"Gateway Timeout")):
                server.table["/stream"] = {"GET": lambda _, status=status: as_json([], status)}
                client.send(get(b"/stream"))
                assert (await head(client)).startswith(b"HTTP/1.1 %d %b\r\n" % (status, reason))
                assert await client.reader.readexactly(2) == b"[]"

    serving(test)


def test_answers_of_handlers_keep_their_place() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            put = request(b"PUT", b"/kv/a", body=b"two")
            client.send(get(b"/kv/a") + get(b"/stream") + put + get(b"/kv/a") + get(b"/none"))
            assert (await client.answer()).json == {"value": "one"}
            stream.pieces.put_nowait(b"first")
            assert b"Transfer-Encoding: chunked" in await head(client)
            assert await chunk(client) == b"first"
            await client.turns()
            assert server.driver.submitted == 0, "a write waits until all before it is answered"
            for piece in (b"", b"second", None):            # the first is not the end
                stream.pieces.put_nowait(piece)
            assert await chunk(client) == b"second"
            assert await chunk(client) == b""
            assert (await client.answer()).json == {"revision": 2}
            assert (await client.answer()).json == {"value": "two"}
            assert (await client.answer()).status == 404

    serving(test)


def test_a_slow_reader_stops_the_producer() -> None:
    async def test(server: Server) -> None:
        stream = Stream(size=200 * len(PIECE))
        server.table["/stream"] = {"GET": stream}
        for piece in (*[PIECE] * 200, None):
            stream.pieces.put_nowait(piece)
        async with server.client() as client:
            client.send(get(b"/stream"))
            await server.eventually(lambda: stream.taken > 0)
            await client.turns(200)
            assert stream.taken < 20
            answer = await client.answer()
            assert answer.body == PIECE * 200
            assert await stream.end() == "whole"
            assert (await client.ask(get(b"/kv/a"))).status == 200

    serving(test)


def test_a_stalled_reader_is_cut_off() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        for _ in range(200):
            stream.pieces.put_nowait(PIECE)
        async with server.client() as client:
            client.send(get(b"/stream"))
            assert await stream.end() == "cancelled"
            assert stream.taken < 20

    serving(test, idle_timeout_ms=60_000, stalled_timeout_ms=100)


def test_a_silent_stream_outlives_every_time_out() -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=True)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client, server.client() as other:
            client.send(get(b"/stream"))
            stream.pieces.put_nowait(b"x")
            assert await other.rest() == b"", "it was idle for as long"
            stream.pieces.put_nowait(b"y")
            await head(client)
            assert [await chunk(client), await chunk(client)] == [b"x", b"y"]

    serving(test, idle_timeout_ms=80, header_timeout_ms=80)


@pytest.mark.parametrize("endless", [True, False])
def test_a_reader_who_leaves_cancels_the_handler(endless: bool) -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=endless)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            await server.eventually(lambda: stream.asked)
            client.writer.transport.abort()
            if not endless:             # nothing is noticed before something is written
                for _ in range(3):
                    stream.pieces.put_nowait(PIECE)
            assert await stream.end() == "cancelled"

    serving(test)


def test_half_a_connection_is_enough_for_an_answer_with_an_end() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            client.writer.write_eof()
            stream.pieces.put_nowait(b"x")
            await head(client)
            stream.pieces.put_nowait(None)
            assert await client.rest() == b"1\r\nx\r\n0\r\n\r\n"

    serving(test)


@pytest.mark.parametrize("early", [True, False])
def test_half_a_connection_is_not_enough_for_an_endless_answer(early: bool) -> None:
    """A client that has gone looks the same."""
    async def test(server: Server) -> None:
        stream = Stream(endless=True)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            if not early:
                stream.pieces.put_nowait(b"x")
                await head(client)
            client.writer.write_eof()
            assert await client.rest() == (b"" if early else b"1\r\nx\r\n")
            if not early:
                assert await stream.end() == "cancelled"
            await server.eventually(lambda: server.http.connections == 0)

    serving(test)


def test_an_endless_answer_is_the_last_of_its_connection() -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=True, headers={"X-Accel-Buffering": "no"})
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            for piece in (b"x", None):
                stream.pieces.put_nowait(piece)
            start = await head(client)
            assert b"\r\nConnection: close\r\nX-Accel-Buffering: no\r\n" in start
            assert await client.rest() == b"1\r\nx\r\n0\r\n\r\n"

    serving(test)


def test_head() -> None:
    async def test(server: Server) -> None:
        for stream, header in ((Stream(size=5), "content-length"), (Stream(), "transfer-encoding")):
            server.table["/stream"] = {"GET": stream}
            server.table["/whole"] = {"GET": lambda _: as_json([])}
            async with server.client() as client:
                answer = await client.ask(request(b"HEAD", b"/stream"), bare=True)
                assert header in answer.headers
                answer = await client.ask(request(b"HEAD", b"/whole"), bare=True)
                assert answer.headers["content-length"] == "2"
                assert (await client.ask(get(b"/whole"))).body == b"[]"

    serving(test)


def test_a_fault_of_a_handler(caplog: pytest.LogCaptureFixture) -> None:
    def fail(_: Request) -> Response:
        raise ValueError("planted")

    async def test(server: Server) -> None:
        early, late, short = Stream(), Stream(), Stream(size=9)
        server.table.update({"/fail": {"GET": fail}, "/early": {"GET": early},
                             "/late": {"GET": late}, "/short": {"GET": short}})
        early.pieces.put_nowait(ValueError("planted"))
        for piece in (b"x", ValueError("planted")):
            late.pieces.put_nowait(piece)
        for piece in (b"x", None):
            short.pieces.put_nowait(piece)
        async with server.client() as client:
            for path in (b"/fail", b"/early"):
                answer = await client.ask(get(path))
                assert (answer.status, answer.code) == (500, "internal_error")
            client.send(get(b"/late"))
            assert (await client.rest()).endswith(b"1\r\nx\r\n"), "no last chunk"
        async with server.client() as client:
            client.send(get(b"/short"))
            assert (await client.rest()).endswith(b"\r\n\r\nx")
        await logs.delivered()
        assert caplog.text.count("the request handler failed") == 4

    serving(test)


@pytest.mark.parametrize("fails", [True, False])
def test_a_client_without_chunks_can_tell_an_error_from_the_end(fails: bool) -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        for piece in (b"x", ValueError("planted") if fails else None):
            stream.pieces.put_nowait(piece)
        loop = asyncio.get_running_loop()
        with socket.create_server(("127.0.0.1", 0)) as port:
            async with await loop.create_server(server.http, sock=port):
                reader, writer = await asyncio.open_connection(*port.getsockname())
                writer.write(b"GET /stream HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
                async with asyncio.timeout(PATIENCE_S):
                    with pytest.raises(ConnectionResetError) if fails else contextlib.nullcontext():
                        assert (await reader.read()).endswith(b"Connection: close\r\n\r\nx")
                writer.transport.abort()

    serving(test)


def test_the_stop_of_the_server_ends_what_has_no_end() -> None:
    async def test(server: Server) -> None:
        endless, finite, late = Stream(endless=True), Stream(), Stream(endless=True)
        server.table.update({"/endless": {"GET": endless}, "/finite": {"GET": finite},
                             "/late": {"GET": late}})
        async with server.client() as watcher, server.client() as reader, server.client() as idle:
            for client, path, stream in ((watcher, b"/endless", endless),
                                         (reader, b"/finite", finite)):
                client.send(get(path) + get(path))
                stream.pieces.put_nowait(b"x")
                await head(client)
                assert await chunk(client) == b"x"
            drained = server.http.drain()
            assert await endless.end() == "cancelled"
            assert await chunk(watcher) == b""
            assert (await watcher.answer()).code == "stopped", "it was not begun"
            assert await watcher.rest() == b""
            assert (await idle.ask(get(b"/late"))).code == "stopped"
            finite.pieces.put_nowait(b"y")
            finite.pieces.put_nowait(None)
            assert [await chunk(reader), await chunk(reader)] == [b"y", b""]
            assert (await reader.answer()).headers["connection"] == "close"
            async with asyncio.timeout(PATIENCE_S):
                await drained

    serving(test, grace_ms=50)


def test_what_does_not_end_by_itself_is_cut_off() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            stream.pieces.put_nowait(b"x")
            await head(client)
            server.http.close()
            assert await stream.end() == "cancelled"
            assert await client.rest() == b"1\r\nx\r\n"

    serving(test)
