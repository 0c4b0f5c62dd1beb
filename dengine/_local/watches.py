"""What `watch` of a Store and of an Engine gives: the changes of keys, one revision after another.

Decides how a user waits for them, and how a watch ends.
"""
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import TYPE_CHECKING, Self

from dengine._core.base.interfaces import Event
from dengine._core.calls.watch import TaskWatcher, ThreadWatcher

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.store.batch import _Bytes as Bytes


class Watch(ThreadWatcher, Iterator[Event]):
    """An iterator, for any thread; see Store.watch. Closed by `close`, `with`, or when nobody
    refers to it; then it ends."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncWatch(TaskWatcher, AsyncIterator[Event]):
    """The same for tasks; see Engine.watch. `async with` waits until the node has reached the
    revision at which it begins, as the first event does otherwise. Without `since`, `async with
    engine.watch(...)` begins after every write that was acknowledged before it."""

    def __init__(self, gate: EngineBase, key: Bytes | None, prefix: Bytes | None, start: Bytes | None,
                 end: Bytes | None, since: int | None, previous: bool,
                 timeout: float | None = None) -> None:
        super().__init__(gate, key, prefix, start, end, since, previous)
        self._gate, self._timeout = gate, timeout
        self._begun = since is None
        # Until its task awaits something, it cannot have made a write that the watch must give.
        self._fresh: list[bool] = []
        if since is None and (loop := asyncio._get_running_loop()) is not None:
            self._fresh.append(True)
            loop.call_soon(self._fresh.clear)

    async def begin(self) -> Self:
        """Raises RequestError for a revision that is still to come, and what a read raises."""
        if self._fresh:
            self.skip_to((await self._gate.pin(consistency="linearizable")).revision)
        if not self._begun and self.is_pending():
            await self._gate.pin(consistency="linearizable")
            if self.is_pending():
                raise self.ahead_error()
        self._begun = True
        return self

    def __anext__(self) -> Coroutine[None, None, Event]:
        return self._next() if self._begun and self._timeout is None else self._in_time()

    async def _in_time(self) -> Event:
        if not self._begun:
            await self.begin()
        async with asyncio.timeout(self._timeout):
            return await self._next()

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

    async def __aexit__(self, *_: object) -> None:
        self.close()
