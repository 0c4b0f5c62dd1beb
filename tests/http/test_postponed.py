"""A request that waits for its turn keeps its revision, its order and its deadline."""

import asyncio
import json
from contextlib import AsyncExitStack, contextmanager

import pytest

from dengine._server import gate
from dengine._server.http.handler import Response
from dengine._server.route_table import ROUTES
from tests.campaigns.operations.bursts import table
from tests.http.harness import Server, get, request, serving

VALUE = b"v" * 1000
BODY = b" " * (2 * gate.SMALL) + b"{}"


@contextmanager
def held(queue):
    """Keep its requests waiting, as an endless burst would. Yield it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queue, "share_s", 0)
        yield queue


def large_work_held():
    return held(gate.node_queues().large)


def fill(server: Server) -> None:
    for number in range(50):
        server.driver.put(b"rows/%02d" % number, VALUE)


def test_range_reads_the_revision_at_which_it_was_allowed():
    async def test(server: Server) -> None:
        fill(server)
        revision = server.driver.revision
        async with server.client() as client:
            with large_work_held() as queue:
                client.send(get(b"/kv?prefix=rows/"))
                await server.eventually(lambda: queue.waiting == 1)
                server.driver.put(b"rows/00", b"later")
            page = (await client.response()).json
            assert (page["revision"], page["items"][0]["value"]) == (revision, VALUE.decode())

    serving(test)


def test_later_requests_of_the_connection_wait_and_small_ones_of_others_do_not():
    async def test(server: Server) -> None:
        fill(server)
        async with server.client() as client, server.client() as other:
            with large_work_held() as queue:
                client.send(get(b"/kv?prefix=rows/") + request(b"PUT", b"/kv/a", body=b"two"))
                await server.eventually(lambda: queue.waiting == 1)
                assert (await other.fetch(get(b"/kv/a"))).json == {"value": "one"}
                for path in (b"/kv?prefix=rows/&limit=5", b"/kv/rows/00", b"/item/rows/00"):
                    assert (await other.fetch(get(path))).status == 200
                renewal = request(b"POST", b"/leases/renew", body=BODY)
                assert (await other.fetch(renewal)).code == "bad_lease"
            assert len((await client.response()).json["items"]) == 50
            assert (await client.response()).json == {"revision": server.driver.revision}

    serving(test)


def test_every_handler_waits_for_its_turn_and_renewals_behind_none():
    async def test(server: Server) -> None:
        server.table["/new"] = {"GET": lambda _: Response(b"{}")}
        async with server.client() as client, server.client() as other:
            with large_work_held(), held(gate.node_queues().small) as queue:
                client.send(get(b"/new"))
                await server.eventually(lambda: queue.waiting == 1)
                for body in (b"{}", BODY):
                    renewal = request(b"POST", b"/leases/renew", body=body)
                    assert (await other.fetch(renewal)).code == "bad_lease"
            assert (await client.response()).status == 200

    serving(test)


@pytest.mark.long
def test_write_that_has_become_late_meanwhile_is_refused():
    keyed, handled = request(b"POST", b"/txn", b"Idempotency-Key: a", body=BODY), []

    async def test(server: Server) -> None:
        server.table["/txn"] = {"POST": lambda each: handled.append(each) or Response(b"{}")}
        async with server.client() as client:
            with large_work_held() as queue:
                client.send(keyed)
                await server.eventually(lambda: queue.waiting == 1)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(client.reader.read(1), 1.1)
            assert ((await client.response()).code, handled) == ("not_proposed", [])

    serving(test, late_ms=1000, idle_timeout_ms=4000)


def test_values_beyond_the_budget_are_sent_whole_and_in_order():
    async def test(server: Server) -> None:
        server.driver.put(b"medium", value := b'"quoted"' * 7000)
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(server.client()) for _ in range(30)]
            for client in clients:
                client.send(get(b"/kv/medium") + get(b"/kv/a") + get(b"/kv/medium"))
            for client in clients:
                bodies = [json.loads((await client.response()).body) for _ in range(3)]
                assert [each["value"].encode() for each in bodies] == [value, b"one", value]

    serving(test)


def test_every_route_has_a_burst():
    names = {(burst.port, burst.name.partition(", ")[0]) for burst in table.bursts()}
    assert {(route.port, route.line) for route in ROUTES} <= names | table.ONE_AT_A_TIME
