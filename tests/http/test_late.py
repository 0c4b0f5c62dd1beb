"""A write under an Idempotency-Key may be an old copy: how late it is begun, and how it is refused.

The node counts from the last answer on the connection, or from its beginning.
"""
import asyncio

import pytest

from tests.http.harness import Client, Server, get, request, serving

KEYED = request(b"PUT", b"/kv/k", b"Idempotency-Key: a", body=b"value")
PLAIN = request(b"PUT", b"/kv/k", body=b"value")


async def pause(client: Client, seconds: float) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.reader.read(1), seconds)


@pytest.mark.parametrize("cut", [0, 10, len(KEYED) - 1], ids=["before", "head", "body"])
def test_what_may_be_too_old_is_not_begun(cut: int) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.ask(get(b"/kv/a"))).status == 200
            client.send(KEYED[:cut])
            await pause(client, 0.5)
            late = await client.ask(KEYED[cut:])
            assert (late.status, late.code) == (503, "not_proposed")
            assert server.driver.revision == 1, "nothing was changed"
            assert (await client.ask(KEYED)).json == {"revision": 2}, "it is in step again"

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_others_are_taken_whenever_they_come() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            await pause(client, 0.5)
            assert (await client.ask(PLAIN)).json == {"revision": 2}
            await pause(client, 0.1)
            assert (await client.ask(KEYED)).json == {"revision": 3}

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_a_pipeline_that_never_ends_is_in_step() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            end = asyncio.get_running_loop().time() + 0.8
            client.send(KEYED)
            while asyncio.get_running_loop().time() < end:
                client.send(KEYED)
                assert (await client.answer()).status == 200

    serving(test, late_ms=300, idle_timeout_ms=800)


def test_what_lay_unread_while_a_client_took_its_answers_slowly() -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"big", b"x" * (1 << 20))
        async with server.client() as client:
            client.reader._transport.pause_reading()            # type: ignore[attr-defined]
            client.send(get(b"/kv/big") * 8)
            await client.turns(50)
            client.send(KEYED)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.Event().wait(), 0.6)
            client.reader._transport.resume_reading()           # type: ignore[attr-defined]
            for _ in range(8):
                assert (await client.answer()).status == 200
            assert (await client.answer()).code == "not_proposed"

    serving(test, late_ms=300, idle_timeout_ms=800)
