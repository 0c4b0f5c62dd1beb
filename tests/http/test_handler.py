"""Python request handlers: complete and streamed responses, disconnects, and shutdown."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from dengine._core.http.response import Problem
from dengine._model.outcomes import OUTCOMES, failure
from dengine._server.http.handler import (
    Request,
    Response,
    as_json,
    error_response,
    problem_response,
)
from dengine._system import logs
from tests.http.harness import TIMEOUT_S, Client, Server, get, request, serving

PIECE = b"x" * 100_000


class Stream:
    """A streaming handler that yields the chunks that the test puts in `pieces`."""

    def __init__(self, **options: Any) -> None:
        self.options = options
        self.pieces: asyncio.Queue[bytes | Exception | None] = asyncio.Queue()
        self.called = False
        self.taken = 0
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def __call__(self, _: Request) -> Response:
        self.called = True
        return Response(self.generate(), **self.options)

    async def generate(self) -> AsyncGenerator[bytes, None]:
        outcome = "cancelled"
        try:
            while (piece := await self.pieces.get()) is not None:
                if isinstance(piece, Exception):
                    raise piece
                self.taken += 1
                yield piece
            outcome = "whole"
        except ValueError:
            outcome = "failed"
            raise
        finally:
            self.ended.set_result(outcome)

    async def end(self) -> str:
        async with asyncio.timeout(TIMEOUT_S):
            return await self.ended


async def chunk(client: Client) -> bytes:
    async with asyncio.timeout(TIMEOUT_S):
        size = int(await client.reader.readline(), 16)
        return (await client.reader.readexactly(size + 2))[:-2]


async def head(client: Client) -> bytes:
    async with asyncio.timeout(TIMEOUT_S):
        return await client.reader.readuntil(b"\r\n\r\n")


def test_handler_receives_the_request_and_returns_a_response() -> None:
    async def echo(received: Request) -> Response:
        await asyncio.sleep(0)
        return as_json(
            [
                received.method,
                received.path,
                received.parameters("a", "b"),
                received.headers["x-one"],
                received.headers["x-two"],
                received.body.decode(),
            ]
        )

    async def test(server: Server) -> None:
        server.table["/echo/"] = {
            "POST": echo,
            "GET": lambda _: problem_response("no", "full", 503),
        }
        server.table["/kv"] = {"DELETE": echo, "GET": lambda _: Problem.NO_LEADER}
        async with server.client() as client:
            lines = b"X-One: 1", b"x-two: a", b"X-TWO:  b ", b"Transfer-Encoding: chunked"
            chunks = b"2\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n"
            for path in (b"/echo/7?a=1&b=%20", b"http://x/echo/7?a=1&b=%20"):
                response = await client.fetch(request(b"POST", path, *lines) + chunks)
                assert response.json == [
                    "POST",
                    "/echo/7",
                    {"a": "1", "b": " "},
                    "1",
                    "a, b",
                    "body",
                ]
                assert "connection" not in response.headers
            response = await client.fetch(request(b"DELETE", b"/kv?a=1", *lines[:3]))
            assert response.json == ["DELETE", "/kv", {"a": "1"}, "1", "a, b", ""]
            assert (await client.fetch(get(b"/kv"))).code == "unavailable"
            assert (await client.fetch(get(b"/echo/"))).code == "full"
            response = await client.fetch(request(b"PUT", b"/echo/7", body=b"x"))
            assert response.code == "method_not_allowed"
            assert response.headers["allow"] == "get, head, post"
            assert (await client.fetch(get(b"/echo"))).code == "not_found"
            assert (await client.fetch(get(b"/kv/a"))).json == {"value": "one"}
            page = request(b"POST", b"/echo/7", *lines[:3], b"Origin: http://evil.com", body=b"")
            assert (await client.fetch(page)).code == "bad_origin"
            assert (await client.fetch(get(b"/echo/", b"Expect: x"))).status == 417
        counts = server.http.requests()
        assert counts["other", 200, "ok"] == 3
        assert counts["other", 503, "full"] == counts["other", 503, "unavailable"] == 1

    serving(test)


def test_error_has_the_http_wording_unless_it_says_more() -> None:
    detail = f'"{OUTCOMES["OUTCOME_UNKNOWN"].detail()}."'.encode()
    assert detail in error_response(failure("OUTCOME_UNKNOWN").again(), "").body
    assert b'"It broke: ' in error_response(failure("OUTCOME_UNKNOWN", what="it broke"), "").body


def test_every_status_has_a_reason_phrase() -> None:
    """Regression test: a missing phrase for 504 used to break the connection."""

    async def test(server: Server) -> None:
        async with server.client() as client:
            for status, reason in ((200, b"OK"), (400, b"Bad Request"), (504, b"Gateway Timeout")):
                server.table["/stream"] = {"GET": lambda _, status=status: as_json([], status)}
                client.send(get(b"/stream"))
                assert (await head(client)).startswith(b"HTTP/1.1 %d %b\r\n" % (status, reason))
                assert await client.reader.readexactly(2) == b"[]"

    serving(test)


def test_handler_responses_stay_in_pipeline_order() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            put = request(b"PUT", b"/kv/a", body=b"two")
            client.send(get(b"/kv/a") + get(b"/stream") + put + get(b"/kv/a") + get(b"/none"))
            assert (await client.response()).json == {"value": "one"}
            stream.pieces.put_nowait(b"first")
            assert b"Transfer-Encoding: chunked" in await head(client)
            assert await chunk(client) == b"first"
            await client.run_loop()
            assert server.driver.submitted == 0, "a write must wait for earlier responses"
            for piece in (b"", b"second", None):  # an empty chunk is not the end
                stream.pieces.put_nowait(piece)
            assert await chunk(client) == b"second"
            assert await chunk(client) == b""
            assert (await client.response()).json == {"revision": 2}
            assert (await client.response()).json == {"value": "two"}
            assert (await client.response()).status == 404

    serving(test)


def test_slow_reader_pauses_the_handler() -> None:
    async def test(server: Server) -> None:
        stream = Stream(size=200 * len(PIECE))
        server.table["/stream"] = {"GET": stream}
        for piece in (*[PIECE] * 200, None):
            stream.pieces.put_nowait(piece)
        async with server.client() as client:
            client.send(get(b"/stream"))
            await server.eventually(lambda: stream.taken > 0)
            await client.run_loop(200)
            assert stream.taken < 20
            response = await client.response()
            assert response.body == PIECE * 200
            assert await stream.end() == "whole"
            assert (await client.fetch(get(b"/kv/a"))).status == 200

    serving(test)


@pytest.mark.long
def test_stalled_reader_is_disconnected() -> None:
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


@pytest.mark.timing
def test_silent_stream_does_not_time_out() -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=True)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client, server.client() as other:
            client.send(get(b"/stream"))
            stream.pieces.put_nowait(b"x")
            assert await other.read_to_end() == b"", "the idle timeout must have passed"
            stream.pieces.put_nowait(b"y")
            await head(client)
            assert [await chunk(client), await chunk(client)] == [b"x", b"y"]

    serving(test, idle_timeout_ms=80, header_timeout_ms=80)


@pytest.mark.parametrize("endless", [True, False])
def test_disconnect_cancels_the_handler(endless: bool) -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=endless)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            await server.eventually(lambda: stream.called)
            client.writer.transport.abort()
            if not endless:  # the disconnect is only noticed on a write
                for _ in range(3):
                    stream.pieces.put_nowait(PIECE)
            assert await stream.end() == "cancelled"

    serving(test)


def test_finite_response_completes_on_a_half_closed_connection() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            client.writer.write_eof()
            stream.pieces.put_nowait(b"x")
            await head(client)
            stream.pieces.put_nowait(None)
            assert await client.read_to_end() == b"1\r\nx\r\n0\r\n\r\n"

    serving(test)


@pytest.mark.parametrize("early", [True, False])
def test_endless_response_ends_on_a_half_closed_connection(early: bool) -> None:
    """A half-close cannot be distinguished from a client that has disconnected."""

    async def test(server: Server) -> None:
        stream = Stream(endless=True)
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            if not early:
                stream.pieces.put_nowait(b"x")
                await head(client)
            client.writer.write_eof()
            assert await client.read_to_end() == (b"" if early else b"1\r\nx\r\n")
            if not early:
                assert await stream.end() == "cancelled"
            await server.eventually(lambda: server.http.connections == 0)

    serving(test)


def test_endless_response_closes_its_connection() -> None:
    async def test(server: Server) -> None:
        stream = Stream(endless=True, headers={"X-Accel-Buffering": "no"})
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            for piece in (b"x", None):
                stream.pieces.put_nowait(piece)
            start = await head(client)
            assert b"\r\nConnection: close\r\nX-Accel-Buffering: no\r\n" in start
            assert await client.read_to_end() == b"1\r\nx\r\n0\r\n\r\n"

    serving(test)


def test_head() -> None:
    async def test(server: Server) -> None:
        for stream, header in ((Stream(size=5), "content-length"), (Stream(), "transfer-encoding")):
            server.table["/stream"] = {"GET": stream}
            server.table["/whole"] = {"GET": lambda _: as_json([])}
            async with server.client() as client:
                response = await client.fetch(request(b"HEAD", b"/stream"), no_body=True)
                assert header in response.headers
                response = await client.fetch(request(b"HEAD", b"/whole"), no_body=True)
                assert response.headers["content-length"] == "2"
                assert (await client.fetch(get(b"/whole"))).body == b"[]"

    serving(test)


def test_handler_exception_is_logged_and_fails_the_response(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def fail(_: Request) -> Response:
        raise ValueError("injected")

    async def test(server: Server) -> None:
        early, late, short = Stream(), Stream(), Stream(size=9)
        server.table.update(
            {
                "/fail": {"GET": fail},
                "/early": {"GET": early},
                "/late": {"GET": late},
                "/short": {"GET": short},
            }
        )
        early.pieces.put_nowait(ValueError("injected"))
        for piece in (b"x", ValueError("injected")):
            late.pieces.put_nowait(piece)
        for piece in (b"x", None):
            short.pieces.put_nowait(piece)
        async with server.client() as client:
            for path in (b"/fail", b"/early"):
                response = await client.fetch(get(path))
                assert (response.status, response.code) == (500, "internal_error")
            client.send(get(b"/late"))
            assert (await client.read_to_end()).endswith(b"1\r\nx\r\n"), "no last chunk"
        async with server.client() as client:
            client.send(get(b"/short"))
            assert (await client.read_to_end()).endswith(b"\r\n\r\nx")
        await logs.delivered()
        assert caplog.text.count("the request handler failed") == 4

    serving(test)


@pytest.mark.parametrize("fails", [True, False])
def test_http_10_client_can_distinguish_a_failure_from_the_end(fails: bool) -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        for piece in (b"x", ValueError("injected") if fails else None):
            stream.pieces.put_nowait(piece)
        loop = asyncio.get_running_loop()
        with socket.create_server(("127.0.0.1", 0)) as port:
            async with await loop.create_server(server.http, sock=port):
                reader, writer = await asyncio.open_connection(*port.getsockname())
                writer.write(b"GET /stream HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
                async with asyncio.timeout(TIMEOUT_S):
                    with pytest.raises(ConnectionResetError) if fails else contextlib.nullcontext():
                        assert (await reader.read()).endswith(b"Connection: close\r\n\r\nx")
                writer.transport.abort()

    serving(test)


def test_drain_ends_endless_streams_and_waits_for_finite_ones() -> None:
    async def test(server: Server) -> None:
        endless, finite, late = Stream(endless=True), Stream(), Stream(endless=True)
        server.table.update(
            {"/endless": {"GET": endless}, "/finite": {"GET": finite}, "/late": {"GET": late}}
        )
        async with server.client() as watcher, server.client() as reader, server.client() as idle:
            for client, path, stream in (
                (watcher, b"/endless", endless),
                (reader, b"/finite", finite),
            ):
                client.send(get(path) + get(path))
                stream.pieces.put_nowait(b"x")
                await head(client)
                assert await chunk(client) == b"x"
            drained = server.http.drain()
            assert await endless.end() == "cancelled"
            assert await chunk(watcher) == b""
            assert (await watcher.response()).code == "stopped", "the request must not have started"
            assert await watcher.read_to_end() == b""
            assert (await idle.fetch(get(b"/late"))).code == "stopped"
            finite.pieces.put_nowait(b"y")
            finite.pieces.put_nowait(None)
            assert [await chunk(reader), await chunk(reader)] == [b"y", b""]
            assert (await reader.response()).headers["connection"] == "close"
            async with asyncio.timeout(TIMEOUT_S):
                await drained

    serving(test, grace_ms=50)


def test_close_cancels_unfinished_streams() -> None:
    async def test(server: Server) -> None:
        stream = Stream()
        server.table["/stream"] = {"GET": stream}
        async with server.client() as client:
            client.send(get(b"/stream"))
            stream.pieces.put_nowait(b"x")
            await head(client)
            server.http.close()
            assert await stream.end() == "cancelled"
            assert await client.read_to_end() == b"1\r\nx\r\n"

    serving(test)
