"""A read that needs no waiting gives a future that is finished: it is one as asyncio's own are.

Each test but the last few asks the same of both, in each kind of loop.
"""

import asyncio
import contextvars
import copy
import gc
import inspect
import pickle
import re
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dengine import Engine
from tests.support.engines import run

Make = Callable[[Any], "asyncio.Future[Any]"]       # a future of the running loop, with that result
Run = Callable[[Coroutine[Any, Any, Any]], Any]
VALUES = [b"v", None, (), (1, 2), ValueError("a value"), StopIteration(3), StopIteration]


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    engine = Engine.open(tmp_path_factory.mktemp("future") / "n")
    run(engine.start())
    yield engine
    run(engine.close())


@pytest.fixture(params=["asyncio's", "ours"])
def make(request: pytest.FixtureRequest, engine: Engine) -> Make:
    def asyncios(value: Any) -> "asyncio.Future[Any]":
        future = asyncio.get_running_loop().create_future()
        future.set_result(value)
        return future

    def ours(value: Any) -> "asyncio.Future[Any]":
        return engine.get("there is no such key", value, consistency="eventual")

    return ours if request.param == "ours" else asyncios


@pytest.fixture(params=["uvloop", "asyncio", "debug"])
def go(request: pytest.FixtureRequest) -> Run:
    async def debugged(main: Coroutine[Any, Any, Any]) -> Any:
        asyncio.get_running_loop().set_debug(True)
        return await main

    if request.param == "debug":
        return lambda main: run(debugged(main), uv=False)
    return lambda main: run(main, request.param == "uvloop")


# ------------------------------------------------------------------------------- what it says
def test_it_is_a_future_and_finished(make: Make, go: Run) -> None:
    async def main() -> None:
        future = make(b"v")
        assert asyncio.isfuture(future)
        assert isinstance(future, asyncio.Future)
        assert isinstance(future, Awaitable)
        assert inspect.isawaitable(future)
        assert not asyncio.iscoroutine(future)
        assert not isinstance(future, Iterator)
        assert future.get_loop() is asyncio.get_running_loop()
        for _ in range(2):
            assert future.done() is True
            assert future.result() == b"v"
            assert future.exception() is None
            assert future.cancel() is future.cancel("why") is future.cancel(msg="why") is False
            assert future.cancelled() is False
        with pytest.raises(asyncio.InvalidStateError):
            future.set_result(b"w")
        with pytest.raises(asyncio.InvalidStateError):
            future.set_exception(ValueError())
        assert future.result() == b"v"
        assert {future: 1}[future] == 1
        assert future != make(b"v")

    go(main())


def test_how_it_looks(make: Make, go: Run) -> None:
    async def main() -> None:
        assert re.fullmatch(r"<Future finished result=b'v'( created at \S+)?>", repr(make(b"v")))
        assert len(repr(make(b"v" * 1000))) < 200

    go(main())


# ------------------------------------------------------------------------------------- await
def test_await_gives_the_value_each_time_and_at_once(make: Make, go: Run) -> None:
    class Delegates:
        def __init__(self, future: "asyncio.Future[Any]") -> None:
            self.future = future

        def __await__(self) -> Generator[Any, None, Any]:
            return (yield from self.future)

    async def main() -> None:
        turned: list[int] = []
        asyncio.get_running_loop().call_soon(turned.append, 1)
        for value in VALUES:
            future = make(value)
            for _ in range(2):
                assert await future is value
                assert await Delegates(future) is value
                with pytest.raises(StopIteration) as end:
                    next(iter(future))
                assert end.value.value is value
                with pytest.raises(StopIteration) as end:
                    next(future.__await__())
                assert end.value.value is value
        assert not turned               # it never gave way to the loop
        await asyncio.sleep(0)
        assert turned

    go(main())


def test_a_task_that_is_handed_it_goes_on(make: Make, go: Run) -> None:
    """asyncio's protocol, spoken by hand: as by libraries with an `await` of their own."""
    class ByHand:
        def __await__(self) -> Generator[Any, None, Any]:
            future: Any = make(b"v")
            assert future._asyncio_future_blocking is False
            future._asyncio_future_blocking = True
            yield future
            assert future._asyncio_future_blocking is False
            return future.result()

    async def main() -> None:
        assert await ByHand() == b"v"

    go(main())


# --------------------------------------------------------------------------------- callbacks
def test_callbacks_are_called_soon_in_order(make: Make, go: Run) -> None:
    async def main() -> None:
        future = make(b"v")
        called: list[Any] = []

        def first(given: Any) -> None:
            assert asyncio.get_running_loop() is future.get_loop()
            called.append(("first", given))

        def second(given: Any) -> None:
            called.append(("second", given))

        for callback in (first, second, first):
            future.add_done_callback(callback)
        assert not called
        assert future.remove_done_callback(first) == 0              # they are on their way
        await asyncio.sleep(0)
        assert called == [("first", future), ("second", future), ("first", future)]
        with pytest.raises(TypeError):
            future.add_done_callback()                              # type: ignore[call-arg]
        with pytest.raises(TypeError):
            future.add_done_callback(first, contextvars.copy_context())     # type: ignore[misc]

    go(main())


def test_callbacks_have_their_context(make: Make, go: Run) -> None:
    name = contextvars.ContextVar("name", default="none")

    async def main() -> None:
        seen: list[str] = []
        future = make(b"v")
        name.set("given")
        given = contextvars.copy_context()
        name.set("current")
        future.add_done_callback(lambda _: seen.append(name.get()))
        future.add_done_callback(lambda _: seen.append(name.get()), context=given)
        future.add_done_callback(lambda _: seen.append(name.get()), context=None)
        name.set("later")
        await asyncio.sleep(0)
        assert seen == ["current", "given", "current"]
        await make(b"v")
        assert name.get() == "later"

    go(main())


# ---------------------------------------------------------------------------- asyncio's tools
def test_asyncio_takes_it(make: Make, go: Run) -> None:
    async def wait(future: "asyncio.Future[Any]") -> Any:
        return await future

    async def main() -> None:
        loop = asyncio.get_running_loop()
        future, other = make(1), make(2)
        assert asyncio.ensure_future(future) is future
        assert asyncio.wrap_future(future) is future                # type: ignore[arg-type]
        for limit in (None, 5, 0):
            assert await asyncio.wait_for(future, limit) == 1
        async with asyncio.timeout(5):
            assert await future == 1
        assert await asyncio.shield(future) == 1
        assert await asyncio.gather(future, other, future) == [1, 2, 1]
        assert await asyncio.gather(future, wait(other), return_exceptions=True) == [1, 2]
        for when in (asyncio.ALL_COMPLETED, asyncio.FIRST_COMPLETED, asyncio.FIRST_EXCEPTION):
            done, pending = await asyncio.wait([future, other], return_when=when)
            assert done == {future, other}
            assert not pending
        assert {await each for each in asyncio.as_completed([future, other])} == {1, 2}
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(wait(future)), loop.create_task(wait(other))]
        assert [await task for task in tasks] == [1, 2]
        with pytest.raises(TypeError, match="a coroutine was expected"):
            loop.create_task(future)                    # type: ignore[arg-type]  # noqa: RUF006

    go(main())


def test_a_cancelled_task_that_awaits_it_ends_at_its_next_wait(make: Make, go: Run) -> None:
    async def main() -> None:
        async def reads() -> None:
            task = asyncio.current_task()
            assert task is not None
            task.cancel()
            assert await make(b"v") == b"v"
            went_on.append(1)
            await asyncio.sleep(0)
            went_on.append(2)

        went_on: list[int] = []
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(reads())
        assert went_on == [1]

    go(main())


def test_it_belongs_to_its_loop(make: Make) -> None:
    async def made() -> "asyncio.Future[Any]":
        return make(b"v")

    async def elsewhere(future: "asyncio.Future[Any]") -> None:
        assert await future == b"v"
        assert future.get_loop() is loop
        with pytest.raises(ValueError, match="loop"):
            asyncio.ensure_future(future, loop=asyncio.get_running_loop())  # noqa: RUF006
        with pytest.raises(ValueError, match="loop"):
            await asyncio.gather(future, make(b"w"))

    loop = asyncio.new_event_loop()
    future = loop.run_until_complete(made())
    assert loop.run_until_complete(future) == b"v"
    run(elsewhere(future))
    loop.close()
    with pytest.raises(RuntimeError, match="closed"):
        future.add_done_callback(print)
    assert future.result() == b"v"


# ------------------------------------------------------------------------------------- memory
def test_it_goes_when_nobody_needs_it(make: Make, go: Run) -> None:
    class Value:
        future: Any

    async def main() -> None:
        future = make(b"v")
        gone: list[Any] = []
        reference = weakref.ref(future, gone.append)
        assert reference() is future
        del future
        assert gone == [reference]
        value = Value()
        value.future = make(value)              # which holds the value
        there = weakref.ref(value)
        del value
        gc.collect()
        assert there() is None

    go(main())


def test_it_is_not_copied(make: Make, go: Run) -> None:
    async def main() -> None:
        future = make(b"v")
        for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
            with pytest.raises(TypeError, match="pickle"):
                pickle.dumps(future, protocol)
        for copied in (copy.copy, copy.deepcopy):
            with pytest.raises(TypeError, match="pickle"):
                copied(future)

    go(main())


# ------------------------------------------------------------------------------------ ours alone
def ours(engine: Engine) -> "asyncio.Future[Any]":
    return engine.get("none", b"v", consistency="eventual")


def test_nobody_else_makes_one(engine: Engine) -> None:
    async def main() -> None:
        kind = type(ours(engine))
        assert kind is not asyncio.Future
        with pytest.raises(TypeError):
            kind()
        with pytest.raises(TypeError):
            type("Mine", (kind,), {})
        empty = kind.__new__(kind)
        refusals = set()
        for name in {*vars(kind)} - {"__new__", "__init__", "__doc__"}:
            for arguments in ((), (None,)):
                try:
                    getattr(empty, name)(*arguments)
                except Exception as refused:
                    refusals.add(type(refused))
        assert SystemError not in refusals
        assert await kind.__new__(kind) is None

    run(main())


def test_the_loop_is_the_one_that_runs(engine: Engine) -> None:
    """Also when the last call came from another, ended or not, in this thread or in others."""
    async def here() -> None:
        assert ours(engine).get_loop() is asyncio.get_running_loop()

    async def in_turns(meet: threading.Barrier) -> None:
        for _ in range(50):
            meet.wait(20)
            await here()

    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
    for _ in range(3):
        for loop in (first, second):
            loop.run_until_complete(here())
            with pytest.raises(RuntimeError, match="no running event loop"):
                ours(engine)
    meet = threading.Barrier(2)
    with ThreadPoolExecutor(2) as threads:
        for each in [threads.submit(loop.run_until_complete, in_turns(meet))
                     for loop in (first, second)]:
            each.result()
        with pytest.raises(RuntimeError, match="no running event loop"):
            threads.submit(ours, engine).result()
    first.close()
    second.close()
