"""A write with an Idempotency-Key is rejected if it may be a delayed attempt of an old request.

The node measures its age from the last response on the connection, or from when it was opened.
"""

import asyncio

import pytest

from dengine._server.http.handler import Response
from tests.http.harness import Client, Server, get, request, serving

pytestmark = pytest.mark.long

KEYED = request(b"PUT", b"/kv/k", b"Idempotency-Key: a", body=b"value")
PLAIN = request(b"PUT", b"/kv/k", body=b"value")


async def pause(client: Client, seconds: float) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.reader.read(1), seconds)


@pytest.mark.parametrize("cut", [0, 10, len(KEYED) - 1], ids=["before", "head", "body"])
def test_possibly_stale_write_is_rejected(cut: int) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.fetch(get(b"/kv/a"))).status == 200
            client.send(KEYED[:cut])
            await pause(client, 0.5)
            late = await client.fetch(KEYED[cut:])
            assert (late.status, late.code) == (503, "not_proposed")
            assert server.driver.revision == 1, "nothing was changed"
            assert (await client.fetch(KEYED)).json == {"revision": 2}, "a retry must succeed"

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_possibly_stale_write_reaches_no_handler() -> None:
    keyed, handled = request(b"POST", b"/txn", b"Idempotency-Key: a", body=b"{}"), []

    async def test(server: Server) -> None:
        server.table["/txn"] = {"POST": lambda each: handled.append(each) or Response(b"{}")}
        async with server.client() as client:
            client.send(keyed[:-1])
            await pause(client, 0.5)
            late = await client.fetch(keyed[-1:])
            assert (late.status, late.code, handled) == (503, "not_proposed", [])
            assert (await client.fetch(keyed)).status == 200, "a retry must succeed"

    serving(test, late_ms=400, idle_timeout_ms=800)


def test_write_waits_for_a_leader_only_until_it_is_stale() -> None:
    async def timeout_ms(server: Server, write: bytes) -> int:
        async with server.client() as client:
            client.send(write)
            await server.eventually(lambda: server.driver.submitted == 1)
            [timeout] = server.driver.timeouts_ms
            server.driver.release()
            assert (await client.response()).status == 200
        return timeout

    async def test(server: Server) -> None:
        server.driver.hold = True
        assert 0 < await timeout_ms(server, KEYED) <= 18_000
        assert await timeout_ms(server, PLAIN) == 60_000

    serving(test, late_ms=18_000, request_timeout_us=60_000_000)


def test_write_without_a_key_is_never_stale() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            await pause(client, 0.5)
            assert (await client.fetch(PLAIN)).json == {"revision": 2}
            await pause(client, 0.1)
            assert (await client.fetch(KEYED)).json == {"revision": 3}

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_continuous_pipeline_is_not_stale() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            end = asyncio.get_running_loop().time() + 0.8
            client.send(KEYED)
            while asyncio.get_running_loop().time() < end:
                client.send(KEYED)
                assert (await client.response()).status == 200

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_write_queued_behind_slowly_read_responses_is_stale() -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"big", b"x" * (1 << 20))
        async with server.client() as client:
            client.reader._transport.pause_reading()  # type: ignore[attr-defined]
            client.send(get(b"/kv/big") * 8)
            await client.run_loop(50)
            client.send(KEYED)
            await asyncio.sleep(0.6)
            client.reader._transport.resume_reading()  # type: ignore[attr-defined]
            for _ in range(8):
                assert (await client.response()).status == 200
            assert (await client.response()).code == "not_proposed"

    serving(test, late_ms=300, idle_timeout_ms=800)
