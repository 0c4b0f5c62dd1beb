"""AsyncClient against a fake node: concurrency and cancellation.

Most of test_client.py runs with it too. test_async_cluster.py tests it against real nodes.
"""

import asyncio
import select
import sys
import threading
import time

import pytest

from dengine import AsyncClient, errors
from tests.client.dns import fake_dns
from tests.support.client_clock import ClientClock
from tests.support.engines import run, until
from tests.support.fake_node import Handler, Peer, drop


# ------------------------------------------------------------------------------------ safe retries
def test_no_retry_is_sent_after_the_loop_was_blocked(
    peer: Peer, monkeypatch: pytest.MonkeyPatch, client_clock: ClientClock
) -> None:
    """A blocked loop could delay a retry until the nodes have forgotten its idempotency key."""
    monkeypatch.setattr("dengine.client._retry_state.DEADLINE_WINDOW_S", 0.3)
    released = threading.Event()
    peer.fail = lambda h: released.wait(20) and drop(h)

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            writing = asyncio.create_task(client.put("k", "v"))
            await until("the first attempt arrives", lambda: peer.requests)
            client_clock.now += 0.5
            released.set()
            with pytest.raises(errors.OutcomeUnknownError):
                await writing
            assert len(peer.requests) == 1

    run(main())


@pytest.mark.long
def test_response_that_arrived_while_the_loop_was_blocked_is_used(peer: Peer) -> None:
    """This holds even if the call's timeout has expired by then."""
    released = threading.Event()
    response = b'HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nContent-Length: 14\r\n\r\n{"revision":1}'
    peer.fail = lambda h: released.wait(20) and h.wfile.write(response) > 0

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=0.5) as client:
            writing = asyncio.create_task(client.put("k", "v"))
            await until("the request arrives", lambda: peer.requests)
            (connection,) = client._endpoints[0].addresses[0].busy
            released.set()
            assert select.select([connection.sock], [], [], 20)[0]
            time.sleep(0.7)  # noqa: ASYNC251
            assert await writing == 1

    run(main())


# ------------------------------------------------------------------------------------- concurrency
@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("uv", [False, True])
def test_many_calls_share_few_connections(peer: Peer, uv: bool) -> None:
    ports: set[int] = set()
    peer.fail = lambda h: ports.add(h.client_address[1])  # type: ignore[func-returns-value]

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60, max_calls=5) as client:
            revisions = await asyncio.gather(*(client.put(f"k{n}", str(n)) for n in range(300)))
            assert sorted(revisions) == [*range(1, 301)]
            found = await asyncio.gather(*(client.get(f"k{n}") for n in range(300)))
            assert found == [str(n).encode() for n in range(300)]

    run(main(), uv)
    assert len(ports) == 5


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("uv", [False, True])
def test_calls_share_one_dns_lookup(peer: Peer, uv: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of them must be woken when it ends, although no timer would."""
    monkeypatch.setattr("dengine.client._retry_state.HEDGE_DELAY_S", 1e3)
    lookups = fake_dns(monkeypatch, "127.0.0.1")

    async def main() -> None:
        async with AsyncClient(f"node.example:{peer.server_port}", timeout=1e4) as client:
            assert await asyncio.gather(*(client.get("k") for _ in range(4))) == [None] * 4

    run(main(), uv)
    assert lookups == ["node.example"]


def test_idle_connections_are_closed(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            (address,) = client._endpoints[0].addresses
            await asyncio.gather(*(client.get("k") for _ in range(5)))
            assert len(address.idle) == 5
            for connection in address.idle[:3]:
                connection.last_activity -= 60
            await client.get("k")
            assert len(address.idle) == 2

    run(main())


def test_waiting_for_a_call_slot_counts_against_the_timeout(peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda _: not released.wait(20)

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60, max_calls=1) as client:
            first = asyncio.create_task(client.put("a", "1"))
            await until("the request arrives", lambda: peer.requests)
            with pytest.raises(errors.OverloadedError, match=r"nothing was changed.*max_calls"):
                await client.put("b", "2", timeout=0.05)
            released.set()
            assert await first == 1
            assert await client.put("c", "3") == 2

    run(main())
    assert b"b" not in peer.store


def test_open_range_does_not_hold_a_call_slot(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60, max_calls=1) as client:
            await client.put("a", "1")
            async for key, value in client.items():
                await client.put(key, value + b"!")
            assert await client.get("a") == b"1!"

    run(main())


# ------------------------------------------------------------------------------- cancellation
@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("uv", [False, True])
def test_cancelled_call_discards_its_connection(peer: Peer, uv: bool) -> None:
    """Otherwise the next call on that connection would receive the wrong response."""
    released = threading.Event()
    resets: list[type[BaseException]] = []

    def hold(handler: Handler) -> bool:
        if handler.path != "/kv/slow":
            return False
        released.wait(20)
        try:
            handler.rfile.read(1)
        except ConnectionResetError as error:
            resets.append(type(error))
        return drop(handler)

    peer.fail = hold

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            (address,) = client._endpoints[0].addresses
            await client.put("k", "v")
            slow = [asyncio.create_task(client.get("slow")) for _ in range(3)]
            await until("all requests arrive", lambda: peer.requests.count("GET /kv/slow") == 3)
            waited_on = [connection.fd for connection in address.busy]
            for task in slow:
                task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await slow[0]
            await asyncio.wait(slow)
            assert not address.busy
            assert not any(map(asyncio.get_running_loop().remove_reader, waited_on))
            assert await client.get("k") == b"v"
            released.set()

    run(main(), uv)
    peer.server_close()  # waits for its threads
    assert resets == [ConnectionResetError] * 3


@pytest.mark.long
def test_abandoned_range_releases_its_connection(peer: Peer) -> None:
    peer.store = {b"%05d" % n: (bytes(1000), 1) for n in range(20_000)}

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            (address,) = client._endpoints[0].addresses
            async for _ in client.items():
                assert len(address.busy) == 1
                break
            assert not address.busy
            items = client.items()
            await anext(items)
            await items.aclose()
            assert not address.busy
            assert await items == []
            assert await client.get("00001") == bytes(1000)

    run(main())


# -------------------------------------------------------------------------------------- life cycle
@pytest.mark.usefixtures("client_clock")
def test_close_lets_pending_calls_finish(peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda _: not released.wait(20)

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            (address,) = client._endpoints[0].addresses
            writing = [asyncio.create_task(client.put(f"k{n}", "v")) for n in range(3)]
            await until("all requests arrive", lambda: len(peer.requests) == 3)
        released.set()
        assert sorted(await asyncio.gather(*writing)) == [1, 2, 3]
        assert not address.idle
        assert not address.busy

    run(main())


def test_client_can_be_used_from_successive_loops(peer: Peer) -> None:
    """A program may call asyncio.run more than once, with calls that have to wait for a slot."""
    client = AsyncClient(peer.url, timeout=60, max_calls=2)

    async def main() -> None:
        await asyncio.gather(*(client.put(f"k{n}", "v") for n in range(10)))

    for _ in range(2):
        run(main())
    run(client.close())
    assert len(peer.requests) == 20


def test_invalid_arguments() -> None:
    with pytest.raises(errors.ConfigError, match="none given"):
        AsyncClient([])
    with pytest.raises(ValueError, match="max_calls must be at least 1, not 0"):
        AsyncClient("a:1", max_calls=0)
    with pytest.raises(ValueError, match="must be a number"):
        run(AsyncClient("a:1").get("k", timeout=float("nan")))


def test_tasks_that_share_a_range_get_each_key_once(peer: Peer) -> None:
    peer.store = {b"%d" % n: (b"", 1) for n in range(9)}

    async def main() -> None:
        async with AsyncClient(peer.url) as client:
            keys = client.keys()
            found = await asyncio.gather(*(anext(keys) for _ in range(4)))
            assert sorted(found + await keys) == [*peer.store]
            assert len(peer.requests) == 1

    run(main())


def test_an_outage_does_not_limit_later_batches(peer: Peer) -> None:
    def limits(handler: Handler) -> bool:
        handler.answer(200, b'{"value_bytes":9e6,"body_bytes":9e6}', Dengine_Revision="1")
        return True

    async def main() -> None:
        async with AsyncClient(peer.url) as client:
            peer.deadlines, peer.fail = None, drop
            async with client.batch(timeout=0.05):
                pass
            peer.fail = limits
            batch = await client.batch().__aenter__()
            batch["large"] = bytes(2 << 20)
            assert len(batch) == 1

    run(main())


# Not `long`, since only the quick tests run on the newer Pythons.
@pytest.mark.skipif(sys.version_info < (3, 12), reason="this Python has no eager tasks")
def test_lease_is_renewed_with_eager_tasks(url: str) -> None:
    async def main() -> None:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with AsyncClient(url) as client, client.lease(3) as lease:
            granted = lease._sent
            await until("the lease is renewed", lambda: lease._sent > granted)

    asyncio.run(main())
