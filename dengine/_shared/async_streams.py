"""The streams of a shared Engine. See streams.py, which a Store uses without loading asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any, Self, TypeVar

from dengine._api.backend import WatchedKeys
from dengine._api.interfaces import AsyncWatch
from dengine._core.shared.link import Link
from dengine._embedded.watches import Freshness
from dengine._model.types import PAGE_ITEMS, Event
from dengine._shared.attachment import in_thread
from dengine._shared.messages import StoreState
from dengine._shared.streams import BaseWatch, Stream
from dengine._system.clock import monotonic

if TYPE_CHECKING:
    from dengine._shared.backend._async import AsyncSharedBackend

T = TypeVar("T")


class AsyncStream(Stream):
    """The messages of a call, for a task."""

    async def _connect(self, seconds: float) -> Link:
        return await to_thread(lambda: self._calls._attachment.connect(seconds))

    async def _receive(self, link: Link, seconds: float) -> Any:
        if (message := link.receive(0)) is not None:
            return message
        loop = asyncio.get_running_loop()
        readable = asyncio.Event()
        loop.add_reader(link.fd, readable.set)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await readable.wait()
        finally:
            loop.remove_reader(link.fd)
        return link.receive(0)


class AsyncSharedWatch(BaseWatch, AsyncWatch):
    """The watch of a shared Engine. It starts as an EngineWatch does."""

    def __init__(
        self,
        calls: AsyncSharedBackend,
        keys: WatchedKeys,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> None:
        attachment = calls._attachment
        attachment.check()
        self._freshness = Freshness(starts_now=since is None)
        if since is None:
            since = attachment.node.revision
            if since is None:
                since = calls._call("state", convert=StoreState._make, blocking=True).revision
        super().__init__(AsyncStream, calls, keys, since, previous, timeout)
        self._lock = asyncio.Lock()
        self._reads = count(1)

    async def __aenter__(self) -> Self:
        async with self._lock:
            if (
                self._freshness.is_fresh and not self._started
            ):  # start after all acknowledged writes
                self._received.revision = None
            await self._begin()
        return self

    async def __anext__(self) -> Event:
        if next(self._reads) % PAGE_ITEMS == 0:  # a backlog must not starve other tasks
            await asyncio.sleep(0)
        end = monotonic() + self._timeout
        async with self._lock:
            event = await self._next(end)
        if event is None:
            raise StopAsyncIteration
        return event

    async def aclose(self) -> None:
        self._stream.close()


async def to_thread(work: Callable[[], T]) -> T:
    """Await `work` in a new thread."""

    def done(result: Any, error: Exception | None) -> None:
        if future.done():  # cancelled
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    in_thread(future.get_loop(), work, done)
    return await future
