"""A read that needs no waiting returns a finished future that behaves like asyncio's.

Most tests run against both kinds of future, on each kind of event loop.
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

Make = Callable[[Any], "asyncio.Future[Any]"]  # creates a finished future on the running loop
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
def run_main(request: pytest.FixtureRequest) -> Run:
    async def debugged(main: Coroutine[Any, Any, Any]) -> Any:
        asyncio.get_running_loop().set_debug(True)
        return await main

    if request.param == "debug":
        return lambda main: run(debugged(main), uv=False)
    return lambda main: run(main, request.param == "uvloop")


# ------------------------------------------------------------------------------------------- state
def test_is_a_finished_future(make: Make, run_main: Run) -> None:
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

    run_main(main())


def test_repr(make: Make, run_main: Run) -> None:
    async def main() -> None:
        assert re.fullmatch(r"<Future finished result=b'v'( created at \S+)?>", repr(make(b"v")))
        assert len(repr(make(b"v" * 1000))) < 200

    run_main(main())


# ------------------------------------------------------------------------------------- await
def test_await_returns_the_value_repeatedly_without_yielding(make: Make, run_main: Run) -> None:
    class Delegates:
        def __init__(self, future: "asyncio.Future[Any]") -> None:
            self.future = future

        def __await__(self) -> Generator[Any, None, Any]:
            return (yield from self.future)

    async def main() -> None:
        loop_ran: list[int] = []
        asyncio.get_running_loop().call_soon(loop_ran.append, 1)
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
        assert not loop_ran  # no await yielded to the loop
        await asyncio.sleep(0)
        assert loop_ran

    run_main(main())


def test_task_resumes_when_the_future_is_yielded_to_it(make: Make, run_main: Run) -> None:
    """Follow asyncio's future protocol by hand, as libraries with their own awaitables do."""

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

    run_main(main())


# --------------------------------------------------------------------------------- callbacks
def test_callbacks_are_called_soon_in_order(make: Make, run_main: Run) -> None:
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
        assert future.remove_done_callback(first) == 0  # already scheduled
        await asyncio.sleep(0)
        assert called == [("first", future), ("second", future), ("first", future)]
        with pytest.raises(TypeError):
            future.add_done_callback()  # type: ignore[call-arg]
        with pytest.raises(TypeError):
            future.add_done_callback(first, contextvars.copy_context())  # type: ignore[misc]

    run_main(main())


def test_callbacks_have_their_context(make: Make, run_main: Run) -> None:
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

    run_main(main())


# ------------------------------------------------------------------------------- asyncio functions
def test_asyncio_functions_accept_it(make: Make, run_main: Run) -> None:
    async def wait(future: "asyncio.Future[Any]") -> Any:
        return await future

    async def main() -> None:
        loop = asyncio.get_running_loop()
        future, other = make(1), make(2)
        assert asyncio.ensure_future(future) is future
        assert asyncio.wrap_future(future) is future  # type: ignore[arg-type]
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
            loop.create_task(future)  # type: ignore[arg-type]  # noqa: RUF006

    run_main(main())


def test_cancellation_is_delivered_at_the_next_real_wait(make: Make, run_main: Run) -> None:
    async def main() -> None:
        async def reads() -> None:
            task = asyncio.current_task()
            assert task is not None
            task.cancel()
            assert await make(b"v") == b"v"
            reached.append(1)
            await asyncio.sleep(0)
            reached.append(2)

        reached: list[int] = []
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(reads())
        assert reached == [1]

    run_main(main())


def test_is_bound_to_its_loop(make: Make) -> None:
    async def create() -> "asyncio.Future[Any]":
        return make(b"v")

    async def elsewhere(future: "asyncio.Future[Any]") -> None:
        assert await future == b"v"
        assert future.get_loop() is loop
        with pytest.raises(ValueError, match="loop"):
            asyncio.ensure_future(future, loop=asyncio.get_running_loop())  # noqa: RUF006
        with pytest.raises(ValueError, match="loop"):
            await asyncio.gather(future, make(b"w"))

    loop = asyncio.new_event_loop()
    future = loop.run_until_complete(create())
    assert loop.run_until_complete(future) == b"v"
    run(elsewhere(future))
    loop.close()
    with pytest.raises(RuntimeError, match="closed"):
        future.add_done_callback(print)
    assert future.result() == b"v"


# ------------------------------------------------------------------------------------- memory
def test_is_freed_when_unreferenced(make: Make, run_main: Run) -> None:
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
        value.future = make(value)  # a reference cycle
        value_ref = weakref.ref(value)
        del value
        gc.collect()
        assert value_ref() is None

    run_main(main())


def test_cannot_be_copied_or_pickled(make: Make, run_main: Run) -> None:
    async def main() -> None:
        future = make(b"v")
        for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
            with pytest.raises(TypeError, match="pickle"):
                pickle.dumps(future, protocol)
        for copied in (copy.copy, copy.deepcopy):
            with pytest.raises(TypeError, match="pickle"):
                copied(future)

    run_main(main())


# --------------------------------------------------------------------------- dengine's future only
def ours(engine: Engine) -> "asyncio.Future[Any]":
    return engine.get("none", b"v", consistency="eventual")


def test_cannot_be_instantiated_or_subclassed(engine: Engine) -> None:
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


def test_is_created_on_the_running_loop(engine: Engine) -> None:
    """The previous call may have come from another loop, stopped or running, in any thread."""

    async def here() -> None:
        assert ours(engine).get_loop() is asyncio.get_running_loop()

    async def alternate(barrier: threading.Barrier) -> None:
        for _ in range(50):
            barrier.wait(20)
            await here()

    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
    for _ in range(3):
        for loop in (first, second):
            loop.run_until_complete(here())
            with pytest.raises(RuntimeError, match="no running event loop"):
                ours(engine)
    barrier = threading.Barrier(2)
    with ThreadPoolExecutor(2) as threads:
        for each in [
            threads.submit(loop.run_until_complete, alternate(barrier)) for loop in (first, second)
        ]:
            each.result()
        with pytest.raises(RuntimeError, match="no running event loop"):
            threads.submit(ours, engine).result()
    first.close()
    second.close()
