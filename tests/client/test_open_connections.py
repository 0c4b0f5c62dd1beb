"""Requests on a connection that is already open keep every guarantee of the retry loop.

Several tests replay bug reports against other clients, which their docstrings name.
"""

import asyncio
import gc
import itertools
import os
import random
import selectors
import sys
import threading
import time
from contextlib import suppress

import pytest

from dengine import AsyncClient, Client, errors
from tests.support.cluster import eventually
from tests.support.engines import run, until
from tests.support.fake_node import drop, serving
from tests.support.processes import child, finish, in_fork

HEAD = (
    b"HTTP/1.1 200 OK\r\nDate: today\r\nDengine-Revision: 7\r\nContent-Type: a/b\r\n"
    b"Content-Length: 5\r\n\r\n"
)


@pytest.fixture(autouse=True)
def _without_tracing(monkeypatch):
    """Another test may have installed a tracer provider, which cannot be removed."""
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)


def open_files():
    gc.collect()
    return set(os.listdir("/proc/self/fd"))


def test_results_of_a_real_node_do_not_need_the_retry_loop(url, kind, monkeypatch):
    """Otherwise the clients would only be slower."""
    monkeypatch.setattr("dengine.client._threads.FIRST_WAIT_S", 20)
    monkeypatch.setattr("dengine.client._async_wait.FIRST_WAIT_S", 20)
    with kind(url, 60) as client:
        client.delete("short")
        monkeypatch.delattr("dengine.client._retry.RetryLoop")
        revision = client.put("short", b"\r\n\r\n")
        assert client.get("short") == b"\r\n\r\n"
        assert client.entry("short") == (b"\r\n\r\n", revision, revision)
        assert client.delete("short") is True
        assert client.get("short", 7) == 7
        assert client.add("short") == 1
        assert client.count("short") == 1


def test_requests_and_responses_of_any_size(url, kind):
    with kind(url, 60) as client:
        for size in (0, 1, 65_000, 65_536, 1_000_000):
            value = random.randbytes(size)
            client.put(bytes(range(256)), value)
            assert client.get(bytes(range(256))) == value


def test_response_in_pieces(peer, kind):
    def respond(handler):
        for piece in (whole[:cut], whole[cut:]):
            handler.wfile.write(piece)
            time.sleep(0.002)
        return True

    whole = HEAD + b"value"
    peer.fail = respond
    cuts = (0, 0, 1, 17, len(HEAD) - 1, len(HEAD), len(whole) - 1)
    with kind(peer.url, 60) as client:
        for cut in cuts:  # noqa: B007 - `respond` reads it
            assert client.get("k") == b"value"
    assert len(peer.requests) == len(cuts)


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize(
    "response",
    [b"", HEAD + b"val", HEAD + b"{bad}", HEAD.replace(b"200 OK", b"504 Timeout") + b"later"],
)
def test_write_that_was_sent_has_an_unknown_outcome(peer, kind, response):
    with kind(peer.url, 60) as client:
        client.get("k")
        peer.fail = lambda h: (h.wfile.write(response), drop(h))
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v", timeout=0.3)
    eventually("the write arrives", lambda: peer.keys[1:], 20)
    assert len(set(peer.keys[1:])) == 1


def test_rejection_after_a_lost_first_attempt_is_still_unknown(peer, kind):
    with serving() as other, kind([peer.url, other.url], 60) as client:
        client._latency.seconds = 100.0  # no hedging
        client.get("k")
        peer.fail = drop
        other.fail = lambda h: h.problem(413, "value_too_large") or True
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")
        assert other.keys == peer.keys[1:]


def test_first_attempt_starts_the_retry_window(peer, kind, monkeypatch):
    monkeypatch.setattr("dengine.client._retry_state.DEADLINE_WINDOW_S", 0.0)
    with kind(peer.url, 60) as client:
        client.get("k")
        peer.fail = drop
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")
    assert peer.requests == ["GET /kv/k", "PUT /kv/k"]


@pytest.mark.parametrize("share", [False, True])
@pytest.mark.long
def test_node_that_falls_silent_is_left_for_another(peer, share, monkeypatch):
    """Without `share`, the system is like Windows: no poll, and no selector with a descriptor."""
    if not share:
        monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)
        monkeypatch.setattr("dengine._system.readiness.HAS_POLL", False)
    released, together = threading.Event(), threading.Barrier(3)

    async def main():
        async with AsyncClient([peer.url, other.url], timeout=60) as client:
            client._latency.seconds = 100.0
            peer.fail = lambda _: together.wait(20) and False
            await asyncio.gather(*(client.get("k") for _ in range(3)))
            client._latency.seconds = 0.0
            peer.fail = lambda h: released.wait(20) and drop(h)
            await asyncio.gather(*(client.put("k", "v") for _ in range(3)))
            await until("the first attempts arrive", lambda: len(peer.keys) == 6)
            assert sorted(other.keys) == sorted(peer.keys[3:])
            assert not client._endpoints[0].addresses[0].busy

    with serving() as other:
        try:
            run(main())
        finally:
            released.set()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_interrupt_at_every_line(url):
    """redis-py 2499: after a BaseException, the next call got the previous call's response."""

    def interrupt(frame, event, _):
        if "dengine/client" not in frame.f_code.co_filename:
            return None
        if event == "line" and next(lines) == at:
            raise KeyboardInterrupt
        return interrupt

    with Client(url, 60) as client:
        client.put("a", "a")
        client.put("b", "b")
        tracer = sys.gettrace()
        for at in itertools.count():  # noqa: B007 - `interrupt` reads it
            lines, result = itertools.count(), None
            sys.settrace(interrupt)
            try:
                with suppress(KeyboardInterrupt):
                    result = client.get("a")
            finally:
                sys.settrace(tracer)
            assert client.get("b") == b"b"
            if result is not None:
                break
        assert (result, at > 30) == (b"a", True)
        client._after_fork()  # closes what a misplaced interrupt left busy
    gc.collect()


@pytest.mark.parametrize("uv", [False, True])
def test_cancellation_at_every_step(url, uv):
    """redis-py 2624: responses were off by one. httpcore 1093: slots of the pool were lost."""

    async def main():
        before = open_files()
        async with AsyncClient(url, timeout=60, max_calls=4) as client:
            keys = [b"cancel%d" % n for n in range(8)]
            await asyncio.gather(*(client.put(key, key) for key in keys))
            for steps in [*range(8)] * 5:
                tasks = [asyncio.create_task(client.get(key)) for key in keys]
                for _ in range(steps):
                    await asyncio.sleep(0)
                for task in random.sample(tasks, 4):
                    task.cancel()
                await asyncio.wait(tasks)
                assert all(
                    task.cancelled() or task.result() == key
                    for task, key in zip(tasks, keys, strict=True)
                )
            assert await asyncio.gather(*map(client.get, keys)) == keys
            assert client._loop_state().calls.taken == 0
        assert open_files() <= before

    run(main(), uv)


def test_fork_while_calls_are_waiting(peer, monkeypatch):
    """The child must neither read the parent's responses nor stop its loop from seeing them."""
    monkeypatch.setattr("dengine.client._async_wait.FIRST_WAIT_S", 1e3)
    released, together = threading.Event(), threading.Barrier(3)

    async def in_child(client):
        assert await client.get("k") is None
        await client.close()

    async def main():
        async with AsyncClient(peer.url, timeout=60) as client:
            peer.fail = lambda _: together.wait(20) and False
            await asyncio.gather(*(client.get("k") for _ in range(3)))
            peer.fail = lambda h: h.command == "PUT" and not released.wait(20)
            writing = asyncio.gather(*(client.put(f"k{n}", "v") for n in range(3)))
            await until("the writes arrive", lambda: len(peer.requests) == 6)
            in_fork(lambda: asyncio.run(in_child(client)))
            released.set()
            assert len(await writing) == 3

    run(main(), uv=False)
    assert len(peer.requests) == 7


@pytest.mark.long
def test_gevent_timeouts(peer):
    """redis-py 166: a gevent.Timeout left a connection with an unread response in the pool."""
    released = threading.Event()
    peer.store = {b"slow": (b"slow", 1), b"fast": (b"fast", 1)}
    peer.fail = lambda h: h.path == "/kv/slow" and not released.wait(20)
    status, out, err = finish(
        child(
            """if True:
        import gevent, gevent.monkey, sys, dengine
        gevent.monkey.patch_all()
        with dengine.Client(sys.argv[1], timeout=60) as client:
            for seconds in (0, 0.01, 0.2):
                print(client.get("fast").decode())
                with gevent.Timeout(seconds, False):
                    print(client.get("slow").decode())
            print(client.get("fast").decode())
        """,
            f"localhost:{peer.server_port}",
        )
    )
    released.set()
    assert (status, out.split()) == (0, ["fast"] * 4), err


@pytest.mark.long
def test_importing_opentelemetry_does_not_turn_tracing_on():
    status, out, err = finish(
        child("""if True:
        from opentelemetry import baggage, context, trace
        from opentelemetry.sdk.trace import TracerProvider
        from dengine.client._tracing import is_active
        print(is_active())
        token = context.attach(baggage.set_baggage("a", "b"))
        print(is_active())
        context.detach(token)
        trace.set_tracer_provider(TracerProvider())
        print(is_active())
        """)
    )
    assert (status, out.split()) == (0, ["False", "True", "True"]), err
