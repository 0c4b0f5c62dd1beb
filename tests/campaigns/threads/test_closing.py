"""A call that races with `close` returns, or raises one of dengine's errors."""

import asyncio
import shutil
import threading
from concurrent.futures import Future
from contextlib import contextmanager, suppress

import pytest

import dengine
from dengine.errors import ClosedError, LeaseLostError, OutcomeUnknownError, UnavailableError
from tests.campaigns.threads.points import collection_points, switch_points
from tests.campaigns.threads.tally import Tally
from tests.support.engines import run, until
from tests.support.processes import WAIT_S


def new_engine(directory, loop="own"):
    return dengine.Engine.open(
        directory, loop=loop, strategy="MemFirst", machines={"tally": Tally()}
    )


@contextmanager
def engine_in_thread(directory, loop="own"):
    """Yield an engine, and a function that closes it and ends the loop that opened it."""
    opened, closing = Future(), Future()

    async def host():
        async with new_engine(directory, loop) as engine:
            await engine.machine("tally").add()
            opened.set_result(engine)
            await asyncio.wrap_future(closing)

    def close():
        if not closing.done():
            closing.set_result(None)
        thread.join(WAIT_S)

    (thread := threading.Thread(target=asyncio.run, args=(host(),))).start()
    try:
        yield opened.result(WAIT_S), close
    finally:
        close()


async def query_after_command(engine):
    tally = engine.machine("tally")
    command = tally.add()
    try:
        await engine.put("after", "the command")  # so that the query has to wait for its outcome
        await tally.read()
    finally:
        await command


async def watch(engine):
    await anext(engine.watch("key", timeout=None))


CALLS = {
    "put": lambda engine: engine.put("key", "value"),
    "command": lambda engine: engine.machine("tally").add(),
    "query": query_after_command,
    "eventual query": lambda engine: engine.machine("tally").read(consistency="eventual"),
    "members": lambda engine: engine.members(),
}


def race(directory, loop, points, call):
    async def attempt(engine, point, close):
        with suppress(ClosedError, UnavailableError), point(close):
            await call(engine)

    for point in points:
        with engine_in_thread(directory / f"at{point.number}_", loop) as (engine, close):
            run(attempt(engine, point, close))
    assert point.number > 0


@pytest.mark.parametrize(
    ("call", "within"),
    [
        ("query", "AsyncRunner.wait_settled"),
        ("eventual query", "AsyncRunner.in_loop"),
        ("members", "run_coroutine_threadsafe"),
    ],
)
def test_close_just_before_a_call_waits(tmp_path, call, within):
    race(tmp_path, "own", switch_points(within), CALLS[call])


@pytest.mark.long
@pytest.mark.parametrize(
    ("call", "loop"),
    [*((call, "own") for call in CALLS), ("put", "current"), ("members", "current")],
)
def test_close_at_every_switch(tmp_path, call, loop):
    race(tmp_path, loop, switch_points(), CALLS[call])


def test_close_while_a_watch_begins_to_wait(tmp_path):
    async def attempt(engine, point, close):
        events = engine.watch("key")
        with suppress(ClosedError):
            with point(close):
                wakeup = events.step()
            if point.is_reached and wakeup is not None:
                await wakeup

    for point in collection_points():
        with engine_in_thread(tmp_path / f"at{point.number}_") as (engine, close):
            run(attempt(engine, point, close))


def test_watch_is_closed_after_the_loop_of_its_reader(tmp_path):
    async def begin_to_wait():
        events = engine.watch("key")
        events.step()
        return events

    with engine_in_thread(tmp_path / "data") as (engine, _):
        run(begin_to_wait()).close()


def test_two_threads_fail_the_same_commands(tmp_path):
    """A thread closes the engine while the machines' loop notices that the node has stopped."""

    async def attempt(point):
        engine = new_engine(tmp_path / f"at{point.number}_")
        await engine.start()
        runner, tally = engine._runner, engine.machine("tally")
        runner.step = lambda: None  # the commands stay pending
        commands = [tally.add(), tally.add()]
        query = asyncio.ensure_future(runner.wait_settled(1000))
        await until("they wait", lambda: len(runner.results) == 2 and query_waits(runner))
        with point(runner.end):
            runner.end()
        found = await asyncio.gather(*commands, query, return_exceptions=True)
        await engine.close()
        assert [type(each) for each in found] == [OutcomeUnknownError] * 2 + [ClosedError]

    def query_waits(runner):
        return (1000, False) in runner.waiting.values()

    for point in switch_points("AsyncRunner.fail_waiters"):
        run(attempt(point))
    assert point.number > 0


def test_calls_fail_once_the_loop_of_the_machines_is_closed(tmp_path):
    async def call():
        try:
            with pytest.raises(ClosedError):
                await engine.machine("tally").read(consistency="eventual")
            with pytest.raises(OutcomeUnknownError):
                await engine.machine("tally").add()
        finally:
            await engine.close()

    engine = new_engine(tmp_path / "data")
    asyncio.run(engine.start())
    run(call())


def test_eventual_query_of_another_loop_reads_a_closed_engine(tmp_path):
    with engine_in_thread(tmp_path / "data") as (engine, close):
        tally = engine.machine("tally")
        close()
        assert run(tally.read(consistency="eventual")) == 1


def lock(store):
    with store.lock("lock"):
        pass


STORE_CALLS = {
    "snapshot": lambda store: store.snapshot(),
    "put with a TTL": lambda store: store.put("key", "value", ttl=60),
    "lock": lock,
    "command": lambda store: store.machine("tally").add(),
    "query": lambda store: store.machine("tally").read(),
    "close": lambda store: store.close(),
}


@pytest.mark.parametrize(
    ("call", "within"),
    [
        ("snapshot", "Directory.path_of"),
        *(pytest.param(call, "", marks=pytest.mark.long) for call in STORE_CALLS),
    ],
)
def test_store_is_closed_during_a_call(tmp_path, call, within):
    for point in switch_points(within):
        directory = tmp_path / f"at{point.number}"
        store = dengine.open(directory, strategy="MemFirst", machines={"tally": Tally()})
        with store, suppress(ClosedError, UnavailableError, LeaseLostError), point(store.close):
            STORE_CALLS[call](store)
        shutil.rmtree(directory)
    assert point.number > 0
