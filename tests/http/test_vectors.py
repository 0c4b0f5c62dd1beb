"""HTTP parsing and limits: each input's status, problem code, and effect on the connection."""

import asyncio
import contextlib

import pytest

from tests.http.harness import TIMEOUT_S, Server, get, request, serving
from tests.http.vectors import LIMITS, UPGRADE, VECTORS


@pytest.mark.parametrize("piece", [1 << 20, 1, 7], ids=["whole", "bytewise", "sevens"])
@pytest.mark.parametrize("name", VECTORS)
def test_vector(name: str, piece: int) -> None:
    data, status, code, stays_open = VECTORS[name]

    async def test(server: Server) -> None:
        async with server.client() as client:
            for at in range(0, len(data), piece):
                client.send(data[at : at + piece])
                await asyncio.sleep(0)
            response = await client.response()
            assert (response.status, response.code) == (status, code)
            if stays_open:
                again = await client.fetch(get(b"/kv/b"))
                assert again.status == 404
                assert "connection" not in again.headers
            else:
                assert response.headers["connection"] == "close"
                assert await client.read_to_end() == b""

    serving(test, **LIMITS)


def test_too_many_connections() -> None:
    async def test(server: Server) -> None:
        async with server.client() as first, server.client() as second:
            assert (await first.fetch(get(b"/kv/a"))).status == 200
            refused = await second.response()
            assert (refused.status, refused.code) == (503, "too_many_connections")
            assert refused.headers["retry-after"] == "1"
            assert await second.read_to_end() == b""

    serving(test, max_connections=1)


@pytest.mark.parametrize(
    "data",
    [b"G", b"GET /kv/a HTTP/1.1\r\nHost", request(b"PUT", b"/kv/k", b"Content-Length: 3") + b"x"],
)
@pytest.mark.timing
def test_slow_client(data: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            response = await client.fetch(data)
            assert (response.status, response.code) == (408, "request_timeout")
            assert await client.read_to_end() == b""

    serving(test, header_timeout_ms=80, idle_timeout_ms=80)


def test_upgrade_request_is_served_as_http_11_with_its_body() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            put = request(b"PUT", b"/kv/k", *UPGRADE, body=b"all of it")
            client.send(put + get(b"/kv/k", b"Accept: application/octet-stream"))
            assert (await client.response()).status == 200
            assert (await client.response()).body == b"all of it"

    serving(test)


@pytest.mark.long
def test_connection_stays_open_until_the_idle_timeout() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.fetch(get(b"/kv/a"))).status == 200
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.read_to_end(), 0.3)

    serving(test, idle_timeout_ms=5000)


def test_incomplete_bodies_count_against_the_write_memory_limit() -> None:
    async def test(server: Server) -> None:
        async with contextlib.AsyncExitStack() as stack:
            slow = [await stack.enter_async_context(server.client()) for _ in range(12)]
            for client in slow:
                client.send(request(b"PUT", b"/kv/k", b"Content-Length: 30000") + b"x" * 20_000)
                await client.run_loop()  # otherwise the requests can arrive in any order
            refused = await slow[-1].response()
            assert (refused.status, refused.code) == (503, "overloaded")

    serving(test, waiting_bytes=200_000, max_body_bytes=100_000)


def test_queued_writes_count_against_the_write_memory_limit() -> None:
    """Each connection buffers little, but together they exceed the limit."""

    async def test(server: Server) -> None:
        server.driver.hold = True
        large = request(b"PUT", b"/kv/k", body=b"x" * 30_000)
        async with contextlib.AsyncExitStack() as stack:
            many = [await stack.enter_async_context(server.client()) for _ in range(12)]
            for client in many:
                client.send(request(b"PUT", b"/kv/k", body=b"") + large)
            await server.eventually(
                lambda: server.http.requests().get(("other", 503, "overloaded"), 0) >= 6
            )
            server.driver.hold = False
            server.driver.release()
            assert [(await client.response()).status for client in many] == [200] * 12
            second = [(await client.response()).status for client in many]
            assert second.count(200) == 6
            for client in many[:6]:  # disconnecting frees the queued writes
                client.send(large * 3)
        await server.eventually(lambda: server.http.connections == 0)
        async with contextlib.AsyncExitStack() as stack:
            many = [await stack.enter_async_context(server.client()) for _ in range(6)]
            for client in many:
                client.send(large[:-1])
            for client in many:
                assert (await client.fetch(b"x")).status == 200

    serving(test, waiting_bytes=200_000, max_body_bytes=100_000)


def test_rejected_head_request_has_no_response_body() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            client.send(request(b"HEAD", b"/kv/a", b"x: " + b"y" * 40_000))
            assert (await client.response(no_body=True)).status == 431
            assert await client.read_to_end() == b""

    serving(test)


@pytest.mark.timing
def test_idle_connection_is_closed() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.fetch(get(b"/kv/a"))).status == 200
            assert await client.read_to_end() == b""

    serving(test, idle_timeout_ms=80)


@pytest.mark.long
def test_connection_that_is_idle_longest_makes_room() -> None:
    async def test(server: Server) -> None:
        async with server.client() as older, server.client() as longest_idle:
            for client in (longest_idle, older):
                assert (await client.fetch(get(b"/kv/a"))).status == 200
            status = 503
            async with asyncio.timeout(TIMEOUT_S):
                while status != 200:
                    await server.eventually(lambda: server.http.connections == 2)
                    async with server.client() as client:
                        status = (await client.fetch(get(b"/kv/a"))).status
            assert await longest_idle.read_to_end() == b""
            assert (await older.fetch(get(b"/kv/a"))).status == 200

    serving(test, max_connections=2, idle_timeout_ms=15_000)


@pytest.mark.long
def test_idle_connection_makes_room_for_a_new_one() -> None:
    """One that is in the middle of a request stays, although it is older."""

    async def is_served(server: Server) -> bool:
        async with server.client() as client:
            return (await client.fetch(get(b"/kv/a"))).status == 200

    async def test(server: Server) -> None:
        async with server.client() as busy, server.client() as idle:
            busy.send(b"GET /kv/a HTTP/1.1\r\n")
            assert (await idle.fetch(get(b"/kv/a"))).status == 200
            async with asyncio.timeout(TIMEOUT_S):  # less than the idle timeout
                while not await is_served(server):
                    await server.eventually(lambda: server.http.connections == 2)
            assert await idle.read_to_end() == b""
            assert (await busy.fetch(b"Host: x\r\n\r\n")).status == 200

    serving(test, max_connections=2, header_timeout_ms=60_000, idle_timeout_ms=15_000)
