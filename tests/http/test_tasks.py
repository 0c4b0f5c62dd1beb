"""The tasks of handlers behave like asyncio's: each test runs on both."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import pytest

from dengine._core.http.tasks import Tasks


@pytest.fixture(params=[Tasks, lambda loop: loop], ids=["dengine", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[..., None]:
    async def main(test: Callable[[Any], Awaitable[None]]) -> None:
        async with asyncio.timeout(10):
            await test(request.param(asyncio.get_running_loop()).create_task)

    return lambda test: asyncio.run(main(test))


def test_tasks_start_later_in_order_with_their_own_context(run: Any) -> None:
    variable, seen = ContextVar[int]("variable"), asyncio.Queue[int]()

    async def handler(number: int) -> None:
        seen.put_nowait(variable.get())
        variable.set(number)
        await asyncio.sleep(0)
        seen.put_nowait(variable.get())

    async def test(start: Any) -> None:
        variable.set(0)
        start(handler(1))
        start(handler(2))
        assert seen.empty()
        assert [await seen.get() for _ in range(4)] == [0, 0, 1, 2]

    run(test)


@pytest.mark.parametrize("when", ["new", "running", "waiting", "woken"])
def test_cancellation_is_delivered_once(run: Any, when: str) -> None:
    async def test(start: Any) -> None:
        future, seen = asyncio.Future[None](), []

        async def handler() -> None:
            seen.append("started")
            if when == "running":
                task.cancel()
            with suppress(asyncio.CancelledError):
                seen.append(await future)
            await asyncio.sleep(0)
            seen.append("cleaned up")

        task = start(handler())
        if when != "new":
            await asyncio.sleep(0)
        if when == "woken":
            future.set_result(None)
        if when != "running":
            task.cancel()
        for _ in range(5):
            await asyncio.sleep(0)
        assert seen == ([] if when == "new" else ["started", "cleaned up"])
        assert future.cancelled() == (when in ("running", "waiting"))

    run(test)


@pytest.mark.parametrize("expected", [TimeoutError, asyncio.CancelledError])
def test_timeout_does_not_hide_a_cancellation(run: Any, expected: type) -> None:
    async def test(start: Any) -> None:
        raised = asyncio.Future[type]()

        async def handler() -> None:
            try:
                async with asyncio.timeout(0):
                    if expected is asyncio.CancelledError:
                        task.cancel()
                    await asyncio.Future()
            except BaseException as error:
                raised.set_result(type(error))

        task = start(handler())
        assert await raised is expected

    run(test)


def test_failure_is_reported_and_holds_up_no_other_task(run: Any) -> None:
    async def fail(later: bool) -> None:
        await asyncio.to_thread(int, "x") if later else int("x")

    async def test(start: Any) -> None:
        reports = asyncio.Queue[Any]()
        asyncio.get_running_loop().set_exception_handler(lambda _, what: reports.put_nowait(what))
        start(fail(False))
        start(fail(True))
        assert [type((await reports.get())["exception"]) for _ in range(2)] == [ValueError] * 2

    run(test)


def test_tasks_start_in_order() -> None:
    async def handler(number: int) -> None:
        started.append(number)

    async def main() -> None:
        tasks = Tasks(asyncio.get_running_loop())
        for number in range(1000):
            tasks.create_task(handler(number))
        await asyncio.sleep(0)

    started: list[int] = []
    asyncio.run(main())
    assert started == list(range(1000))
