"""The watch of an Engine, on top of the core's watchers."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from itertools import count
from typing import TYPE_CHECKING, Self

from dengine._api.interfaces import AsyncWatch
from dengine._core.calls.watch import TaskWatcher
from dengine._model.interrupts import watch_timeout
from dengine._model.types import PAGE_ITEMS, Bytes, Event

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine


class EngineWatch(TaskWatcher, AsyncWatch):
    """The watch that `Engine.watch` returns.

    `async with`, or else the first iteration, waits until the node has reached the start revision.
    Without `since`, `async with engine.watch(...)` starts after every write acknowledged before it.
    """

    def __init__(
        self,
        engine: LocalEngine,
        key: Bytes | None,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        since: int | None,
        previous: bool,
        timeout: float | None = None,
    ) -> None:
        super().__init__(engine, key, prefix, start, end, since, previous)
        self._engine = engine
        self._timeout = timeout
        self._started = since is None
        self._freshness = Freshness(starts_now=since is None)
        self._reads = count(1)

    async def begin(self) -> Self:
        """Wait for the start revision. Raise RequestError if it is in the future."""
        if self._freshness.is_fresh:
            self.skip_to((await self._engine._pin(consistency="linearizable")).revision)
        if not self._started and self.is_pending():
            await self._engine._pin(consistency="linearizable")
            if self.is_pending():
                raise self.ahead_error()
        self._started = True
        return self

    def __anext__(self) -> Coroutine[None, None, Event]:
        if next(self._reads) % PAGE_ITEMS == 0:  # a backlog must not starve other tasks
            return self._next_after_other_tasks()
        if self._started and self._timeout is None:
            return self._next()
        return self._next_with_timeout()

    async def _next_after_other_tasks(self) -> Event:
        await asyncio.sleep(0)
        return await self._next_with_timeout()

    async def _next_with_timeout(self) -> Event:
        if not self._started:
            await self.begin()
        try:
            async with asyncio.timeout(self._timeout) as limit:
                return await self._next()
        except TimeoutError:
            if limit.expired():
                raise watch_timeout() from None
            raise

    async def _next(self) -> Event:
        while not isinstance(found := self.step(), Event):
            if found is None:
                if self.closed:
                    raise StopAsyncIteration
                await asyncio.sleep(0)
                continue
            try:
                await found
            except BaseException:
                self.remove_waiter(found)
                raise
        return found

    async def aclose(self) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return await self.begin()


class Freshness:
    """Whether a watch that starts now may still move its start to a later revision.

    Until the task that created it yields, it cannot have made a write that the watch must deliver.
    """

    def __init__(self, starts_now: bool) -> None:
        self.is_fresh = False
        if starts_now and (loop := asyncio._get_running_loop()) is not None:
            self.is_fresh = True
            loop.call_soon(self._expire)

    def _expire(self) -> None:
        self.is_fresh = False
