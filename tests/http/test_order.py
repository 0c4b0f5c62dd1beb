"""Value encoding, response order, back-pressure, and the mapping of outcomes to responses."""

import asyncio
import base64
import contextlib
import json

import pytest

from tests.http.harness import Server, get, request, serving


def put(key: bytes, value: bytes, *headers: bytes) -> bytes:
    return request(b"PUT", b"/kv/" + key, *headers, body=value)


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"plain",
        b'"\\\b\f\n\r\t\x00\x1f\x7f/',
        "é€😀\u2028".encode(),
        b"x" * 100_000,
        b"\x00" * 5000,
        b"\xff\xfe",
        *(b"\xff" * n for n in (1, 3, 4)),
        pytest.param(b"".join((n * 4097).to_bytes(3) for n in range(4096)), id="all base64 pairs"),
        b"\xc0\x80",
        b"\xed\xa0\x80",
        b"\xf4\x90\x80\x80",
        b"a\xe2\x82",
    ],
)
def test_value_as_json_and_raw(value: bytes) -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"v", value)
        async with server.client() as client:
            response = await client.fetch(get(b"/kv/v"))
            body = response.json
            try:
                assert body == {"value": value.decode()}
            except UnicodeDecodeError:
                assert body == {"value_base64": base64.b64encode(value).decode()}
            assert response.headers["etag"] == '"2"'
            assert response.headers["dengine-revision"] == "2"
            assert response.headers["vary"] == "accept"
            raw = await client.fetch(get(b"/kv/v", b"Accept: application/octet-stream"))
            assert raw.headers["etag"] == '"02"', "a distinct ETag with the same numeric value"
            assert raw.body == value
            head = await client.fetch(request(b"HEAD", b"/kv/v"), no_body=True)
            assert head.headers["content-length"] == str(len(response.body))
            assert (await client.fetch(request(b"HEAD", b"/none"), no_body=True)).status == 404

    serving(test)


def test_writes() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            body = json.dumps({"key": "ключ/1", "value": "v"}).encode()
            response = await client.fetch(request(b"POST", b"/kv", body=body))
            assert response.json == {"revision": 2}
            assert response.headers["etag"] == '"2"'
            path = b"/kv/%D0%BA%D0%BB%D1%8E%D1%87/1"
            assert (await client.fetch(get(path))).json == {"value": "v"}
            response = await client.fetch(request(b"PUT", path, b'If-Match: "2"', body=b"w"))
            assert response.json == {"revision": 3}
            conflict = await client.fetch(request(b"PUT", path, b'If-Match: "2"', body=b"x"))
            assert (conflict.status, conflict.json["revision"]) == (412, 3)
            response = await client.fetch(request(b"DELETE", path, b"If-Match: *"))
            assert response.json == {"revision": 4, "deleted": 1}
            assert (await client.fetch(request(b"DELETE", path))).json == {
                "revision": 4,
                "deleted": 0,
            }
            response = await client.fetch(request(b"PUT", path, b"If-None-Match: *", body=b"y"))
            assert response.json == {"revision": 5}
        assert server.http.requests()["delete", 200, "ok"] == 2
        assert server.http.requests()["put", 412, "conflict"] == 1

    serving(test)


@pytest.mark.parametrize(
    ("status", "method", "expected"),
    [
        (3, b"PUT", (503, "not_proposed")),
        (4, b"PUT", (504, "outcome_unknown")),
        (6, b"DELETE", (503, "stopped")),
        (5, b"GET", (503, "unavailable")),
        (7, b"PUT", (507, "no_space")),
    ],
)
def test_outcomes(status: int, method: bytes, expected: tuple[int, str]) -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            client.send(request(method, b"/kv/a"))
            await server.eventually(lambda: server.driver.submitted == 1)
            server.driver.fail(status)
            response = await client.response()
            assert (response.status, response.code) == expected

    serving(test, default_policy=0)


def test_failed_node_returns_503() -> None:
    async def test(server: Server) -> None:
        server.driver.error = RuntimeError("gone")
        async with server.client() as client:
            response = await client.fetch(put(b"k", b"v"))
            assert (response.status, response.code) == (503, "stopped")

    serving(test)


def test_lease_is_checked_again_after_the_copy() -> None:
    async def test(server: Server) -> None:
        server.driver.refuse_after = 1
        server.driver.hold = True
        async with server.client() as client:
            client.send(get(b"/kv/a"))
            await server.eventually(lambda: server.driver.submitted == 1)
            server.driver.release()
            assert (await client.response()).json == {"value": "one"}

    serving(test)


def test_pipeline_keeps_order_and_reads_its_writes() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            client.send(
                b"".join(put(b"k", b"%d" % i) + get(b"/kv/k") + get(b"/none") for i in range(500))
            )
            for i in range(500):
                assert (await client.response()).json == {"revision": i + 2}
                assert (await client.response()).json == {"value": str(i)}
                assert (await client.response()).status == 404

    serving(test)


def test_reads_overlap_and_writes_wait() -> None:
    async def test(server: Server) -> None:
        driver = server.driver
        driver.hold = True
        for i in range(3):
            driver.put(b"%d" % i, b"%d" % i)
        async with server.client() as client:
            client.send(
                get(b"/kv/0") + get(b"/kv/1") + get(b"/kv/2") + put(b"1", b"new") + get(b"/kv/1")
            )
            await server.eventually(lambda: driver.submitted == 3)
            driver.release([2, 1])  # completed out of order, so nothing is sent yet
            await client.run_loop()
            assert driver.submitted == 1
            driver.release()
            for i in range(3):
                assert (await client.response()).json == {"value": str(i)}
            await server.eventually(lambda: driver.submitted == 1)  # only the write
            driver.release()
            assert (await client.response()).json == {"revision": 5}
            await server.eventually(lambda: driver.submitted == 1)
            driver.release()
            assert (await client.response()).json == {"value": "new"}

    serving(test, default_policy=0)


def test_pipeline_depth_is_bounded() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        server.driver.put(b"k", b"v")
        async with server.client() as client:
            client.send(get(b"/kv/k") * 5000)
            await server.eventually(lambda: server.driver.submitted >= 64)
            await client.run_loop(50)
            assert server.driver.submitted < 64 + 4096 // len(get(b"/kv/k")) + 1
            server.driver.hold = False
            server.driver.release()
            for _ in range(5000):
                assert (await client.response()).json == {"value": "v"}

    serving(test, default_policy=0)


@pytest.mark.long
@pytest.mark.parametrize("policy", [0, 2])
def test_client_that_never_reads(policy: int) -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"big", b"\x01" * (1 << 20))  # 6 MiB as JSON
        async with server.client() as client:
            client.reader._transport.pause_reading()  # type: ignore[attr-defined]
            client.send(get(b"/kv/big") * 64)
            await server.eventually(lambda: any(server.http.requests().values()))
            await client.run_loop(200)
            completed = sum(server.http.requests().values())
            assert completed <= 3  # the rest is not even read
            async with server.client() as other:
                assert (await other.fetch(get(b"/kv/a"))).status == 200
            client.reader._transport.resume_reading()  # type: ignore[attr-defined]
            for _ in range(64):
                assert len((await client.response()).body) == 12 + 6 * (1 << 20)

    serving(test, default_policy=policy)


def test_clients_that_never_read_use_little_memory_and_block_no_one() -> None:
    """Large responses are encoded only as fast as the client reads them."""

    async def test(server: Server) -> None:
        server.driver.put(b"big", b"\x01" * (1 << 20))  # 6 MiB as JSON
        async with contextlib.AsyncExitStack() as stack:
            stalled = [await stack.enter_async_context(server.client()) for _ in range(20)]
            other = await stack.enter_async_context(server.client())
            for client in stalled:
                client.reader._transport.pause_reading()  # type: ignore[attr-defined]
                client.send(get(b"/kv/big") * 8)
            await client.run_loop(200)
            assert (await other.fetch(get(b"/kv/a"))).status == 200
            waiting = [t.get_write_buffer_size() for t in server.transports]
            assert max(waiting) > 0, "the responses must be backed up"
            assert max(waiting) < 200_000

    serving(test)


@pytest.mark.long
def test_others_are_served_between_the_requests_of_a_long_pipeline() -> None:
    async def test(server: Server) -> None:
        async with contextlib.AsyncExitStack() as stack:
            busy = [await stack.enter_async_context(server.client()) for _ in range(20)]
            other = await stack.enter_async_context(server.client())
            for client in busy:
                client.send(get(b"/kv/none") * 1000)
            assert (await other.fetch(get(b"/kv/a"))).status == 200
            completed = server.http.requests()["get", 404, "key_not_found"]
            assert completed < 10_000, "of 20,000"
            for client in busy:
                for _ in range(1000):
                    assert (await client.response()).status == 404

    serving(test)


@pytest.mark.long
@pytest.mark.timing
def test_slow_reader_gets_the_whole_response() -> None:
    """Reading takes several times the idle timeout."""

    async def test(server: Server) -> None:
        server.driver.put(b"big", b"x" * (2 << 20))
        async with server.client() as client:
            client.send(get(b"/kv/big", b"Accept: application/octet-stream"))
            await client.reader.readuntil(b"\r\n\r\n")
            read = b""
            while len(read) < 2 << 20:
                part = await client.reader.read(16_384)
                assert part, "the connection was closed"
                read += part
                await asyncio.sleep(0.005)
            assert read == b"x" * (2 << 20)

    serving(test, idle_timeout_ms=200)


@pytest.mark.timing
def test_client_that_never_reads_is_dropped() -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"big", b"\x01" * (1 << 20))
        async with server.client() as client:
            client.reader._transport.pause_reading()  # type: ignore[attr-defined]
            client.send(get(b"/kv/big") * 3)
            await server.eventually(lambda: any(server.http.requests().values()))
            await server.eventually(lambda: server.http.connections == 0)

    serving(test, idle_timeout_ms=80)


@pytest.mark.parametrize("broken", [False, True])
def test_client_disconnects_with_requests_in_flight(broken: bool) -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            client.send(put(b"k", b"v") + get(b"/kv/k"))
            await server.eventually(lambda: server.driver.submitted == 1)
            client.writer.transport.abort()
        if broken:
            server.http.close()
            await server.eventually(lambda: server.http.connections == 0)
        server.driver.release()
        await server.eventually(lambda: server.http.connections == 0)
        assert server.driver.revision == 2  # the write is still applied
        assert server.driver.submitted == 0

    serving(test)


def test_half_closed_client_gets_its_responses() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            client.send(put(b"k", b"v") + get(b"/kv/k") + b"GET /kv")
            client.writer.write_eof()
            assert (await client.response()).json == {"revision": 2}
            rest = await client.read_to_end()
            assert rest.endswith(b'{"value":"v"}')

    serving(test)


def test_continue() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            head = request(b"PUT", b"/kv/k", b"Expect: 100-continue", b"Content-Length: 1")
            assert (await client.fetch(head)).status == 100
            assert (await client.fetch(b"v")).json == {"revision": 2}
            server.driver.hold = True  # also behind an unfinished write
            client.send(put(b"k", b"v") + head)
            await server.eventually(lambda: server.driver.submitted == 1)
            server.driver.hold = False
            server.driver.release()
            assert (await client.response()).json == {"revision": 3}
            assert (await client.response()).status == 100
            assert (await client.fetch(b"v")).json == {"revision": 4}

    serving(test)


def test_drain() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as idle, server.client() as busy:
            assert (await idle.fetch(get(b"/kv/a"))).status == 200
            busy.send(put(b"k", b"v") + put(b"k", b"w") + get(b"/kv/k"))
            await server.eventually(lambda: server.driver.submitted == 1)
            drained = server.http.drain()
            assert await idle.read_to_end() == b""
            assert not drained.done()
            server.driver.release()
            assert (await busy.response()).json == {"revision": 2}
            assert (await busy.response()).code == "stopped", "the write must not have started"
            last = await busy.response()
            assert (last.json, last.headers["connection"]) == ({"value": "v"}, "close")
            assert await busy.read_to_end() == b""
            await asyncio.wait_for(drained, 10)

    serving(test, grace_ms=50)


def test_last_response_has_connection_close_even_if_rejected() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            client.send(put(b"k", b"v") + put(b"k", b"w"))
            await server.eventually(lambda: server.driver.submitted == 1)
            server.http.drain()
            server.driver.release()
            assert "connection" not in (await client.response()).headers
            last = await client.response()
            assert (last.code, last.headers["connection"]) == ("stopped", "close")
            assert await client.read_to_end() == b""

    serving(test, grace_ms=5000)


@pytest.mark.parametrize("sent", [b"", b"PUT /kv/k HTTP/1.1\r\nHo", put(b"k", b"v")[:-1]])
def test_keep_alive_client_loses_no_request_during_shutdown(sent: bytes) -> None:
    """Whether idle or mid-request, the client gets a response with `Connection: close`."""

    async def test(server: Server) -> None:
        async with server.client() as client:
            assert "connection" not in (await client.fetch(get(b"/kv/a"))).headers
            client.send(sent)
            await client.run_loop()
            drained = server.http.drain()
            await client.run_loop()
            response = await client.fetch(put(b"k", b"v")[len(sent) :])
            assert (response.json, response.headers["connection"]) == ({"revision": 2}, "close")
            assert await client.read_to_end() == b""
            await asyncio.wait_for(drained, 10)

    serving(test)
