"""AsyncClient: what holds of `Client` holds of it, and what only tasks do. Real nodes have their
part in tests/client/test_async_cluster.py."""
import asyncio
import threading

import pytest

from dengine import AsyncClient, errors
from tests.client import test_client
from tests.support.blocking_client import RUNS, Awaited
from tests.support.engines import run, until
from tests.support.fake_node import Handler, Peer, drop

# Each of these runs here with an AsyncClient. What is missing is of threads, or of older names.
SHARED = [
    "test_put_get_delete", "test_a_key_has_a_name", "test_a_fork_has_a_connection_of_its_own",
    "test_one_vocabulary", "test_refused_connection_goes_to_the_next",
    "test_not_proposed_goes_to_the_next", "test_a_proxy_may_have_sent_it_before",
    "test_a_write_is_not_repeated_once_its_result_may_be_forgotten",
    "test_silence_is_unknown_for_a_write",
    "test_connection_closed_while_idle_is_no_unknown_outcome",
    "test_an_interrupted_answer_is_not_taken_for_the_next", "test_a_timeout_without_end",
    "test_nobody_answers", "test_another_server", "test_a_silent_node_does_not_eat_the_time_of_the_"
    "others", "test_an_answer_that_is_late_still_counts",
    "test_a_cluster_that_is_usually_slow_gets_no_copies",
    "test_without_a_leader_it_is_known_that_nothing_was_changed", "test_no_copy_is_sent_late",
    "test_an_answer_in_drops_does_not_outlast_the_timeout",
    "test_a_refusal_before_all_was_sent_is_read", "test_a_name_with_several_addresses",
    "test_a_name_is_looked_up_again_when_its_node_has_moved",
    "test_a_name_server_that_is_silent_does_not_outlast_the_timeout",
    "test_a_name_that_does_not_exist", "test_the_health_port_is_named",
    "test_the_port_of_the_other_nodes_is_named",
]
silent = test_client.silent


@pytest.mark.parametrize("loop", RUNS)
@pytest.mark.parametrize("name", SHARED)
def test_as_the_blocking_one(name: str, loop: str, request: pytest.FixtureRequest,
                             monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(test_client, "Client", Awaited)
    monkeypatch.setattr(Awaited, "run", staticmethod(RUNS[loop]))
    test = getattr(test_client, name)
    wanted = test.__code__.co_varnames[:test.__code__.co_argcount]
    test(**{fixture: request.getfixturevalue(fixture) for fixture in wanted})


# ------------------------------------------------------------------------------- safe repetition
def test_no_copy_is_sent_after_the_loop_stood_still(
        peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    """A handler that blocks may hold up a copy for longer than nodes know its key."""
    monkeypatch.setattr("dengine.client._retry.RETRY_WINDOW_S", 0.3)
    asked = threading.Event()
    peer.fail = lambda h: asked.set() or drop(h)  # type: ignore[func-returns-value]

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            writing = asyncio.create_task(client.put("k", "v"))
            await until("the first copy is there", asked.is_set)
            before = len(peer.requests)
            threading.Event().wait(0.5)
            with pytest.raises(errors.OutcomeUnknownError):
                await writing
            assert len(peer.requests) <= before + 1, "one may have been on its way"

    run(main())


def test_an_answer_that_came_while_the_loop_stood_still_counts(peer: Peer) -> None:
    """Also if the time of the call is over by then."""
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=0.5) as client:
            writing = asyncio.create_task(client.put("k", "v"))
            await until("it is asked", lambda: peer.requests)
            threading.Event().wait(0.7)
            assert await writing == 1

    run(main())


# ------------------------------------------------------------------------------- many calls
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


def test_connections_that_are_needed_no_more_are_closed(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            place, = client._endpoints[0].addresses
            await asyncio.gather(*(client.put("k", "v") for _ in range(5)))
            assert len(place.idle) == 5
            for connection in place.idle[:3]:
                connection.used -= 60
            await client.get("k")
            assert len(place.idle) == 2

    run(main())


def test_to_wait_for_a_turn_is_part_of_the_time(peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda _: not released.wait(20)

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60, max_calls=1) as client:
            first = asyncio.create_task(client.put("a", "1"))
            await until("it is asked", lambda: peer.requests)
            with pytest.raises(errors.OverloadedError, match=r"nothing was changed.*max_calls"):
                await client.put("b", "2", timeout=0.05)
            released.set()
            assert await first == 1
            assert await client.put("c", "3") == 2

    run(main())
    assert b"b" not in peer.store


def test_an_open_range_takes_no_turn(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60, max_calls=1) as client:
            await client.put("a", "1")
            async for key, value in client.items():
                await client.put(key, value + b"!")
            assert await client.get("a") == b"1!"

    run(main())


# ------------------------------------------------------------------------------- cancellation
@pytest.mark.parametrize("uv", [False, True])
def test_a_cancelled_call_leaves_no_connection_that_is_half_used(peer: Peer, uv: bool) -> None:
    """Else the next one to use it would get the answer to another request."""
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
            place, = client._endpoints[0].addresses
            await client.put("k", "v")
            slow = [asyncio.create_task(client.get("slow")) for _ in range(3)]
            await until("all are asked", lambda: peer.requests.count("GET /kv/slow") == 3)
            for task in slow:
                task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await slow[0]
            await asyncio.wait(slow)
            assert not place.busy
            assert not client._polls
            assert await client.get("k") == b"v"
            released.set()

    run(main(), uv)
    peer.server_close()                                 # waits for its threads
    assert resets == [ConnectionResetError] * 3


def test_a_range_as_a_list(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            await asyncio.gather(client.put("a", "1"), client.put("b", "2"))
            assert await client.items() == [(b"a", b"1"), (b"b", b"2")]
            keys = client.keys()
            assert await anext(keys) == b"a"
            assert await keys == [b"b"]

    run(main())


def test_a_range_that_is_cancelled_or_left(peer: Peer) -> None:
    peer.store = {b"%05d" % n: (bytes(1000), 1) for n in range(20_000)}

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            place, = client._endpoints[0].addresses
            async for _ in client.items():
                assert len(place.busy) == 1
                break
            assert not place.busy
            items = client.items()
            await anext(items)
            await items.aclose()
            assert not place.busy
            assert await items == []
            assert await client.get("00001") == bytes(1000)

    run(main())


# ------------------------------------------------------------------------------- life
def test_closing_lets_calls_end(peer: Peer) -> None:
    released = threading.Event()
    peer.fail = lambda _: not released.wait(20)

    async def main() -> None:
        async with AsyncClient(peer.url, timeout=60) as client:
            place, = client._endpoints[0].addresses
            writing = [asyncio.create_task(client.put(f"k{n}", "v")) for n in range(3)]
            await until("all are asked", lambda: len(peer.requests) == 3)
        released.set()
        assert sorted(await asyncio.gather(*writing)) == [1, 2, 3]
        assert not place.idle
        assert not place.busy

    run(main())


def test_one_loop_after_the_other(peer: Peer) -> None:
    """As a program does that calls asyncio.run more than once, with calls that had to wait."""
    client = AsyncClient(peer.url, timeout=60, max_calls=2)

    async def main() -> None:
        await asyncio.gather(*(client.put(f"k{n}", "v") for n in range(10)))

    for _ in range(2):
        run(main())
    run(client.close())
    assert len(peer.requests) == 20


def test_what_is_refused() -> None:
    with pytest.raises(errors.ConfigError, match="none given"):
        AsyncClient([])
    with pytest.raises(ValueError, match="max_calls must be at least 1, not 0"):
        AsyncClient("a:1", max_calls=0)
    with pytest.raises(ValueError, match="must be a number"):
        run(AsyncClient("a:1").get("k", timeout=float("nan")))
