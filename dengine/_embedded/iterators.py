"""The iterator that `items`, `keys` and `values` of an Engine return."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Iterable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from dengine._api.blocking import resolve
from dengine._api.interfaces import AsyncRangeIterator
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._embedded.interfaces import AsyncRangeScan, AsyncReadablePin
    from dengine._embedded.ranges import Range

T = TypeVar("T")


def settle(settled: asyncio.Event, pinned: asyncio.Future[AsyncReadablePin]) -> None:
    if not pinned.cancelled():
        pinned.exception()  # or asyncio logs it, if the range is never read
    settled.set()


class EngineRangeIterator(AsyncRangeIterator[T]):
    """Iterates over a pinned revision. Copies a page at a time and yields to the loop between."""

    def __init__(
        self,
        of: Range,
        part: int,
        pinned: Awaitable[AsyncReadablePin] | None,
        rows: Iterable[T] = (),
    ) -> None:
        # None once it has been awaited, or if `rows` is the whole range.
        self._pinned = None if pinned is None else asyncio.ensure_future(pinned)
        if self._pinned is not None:
            self._settled = asyncio.Event()  # waiting for the future itself could cancel it
            if self._pinned.done():
                settle(self._settled, self._pinned)
            else:
                self._pinned.add_done_callback(partial(settle, self._settled))
        self._range = of
        self._part = part
        self._scan: AsyncRangeScan | None = None
        self._buffer: deque[T] = deque(rows)  # not returned yet
        self._lock = asyncio.Lock()

    async def __anext__(self) -> T:
        while not self._buffer:
            if not await self._fill() and not self._buffer:  # another task may have filled it
                raise StopAsyncIteration
        return self._buffer.popleft()

    async def aclose(self) -> None:
        async with self._lock:
            if self._scan is not None:
                self._scan.close()
            self._pinned = self._scan = None
            self._buffer.clear()

    async def _to_list(self) -> list[T]:
        """Return all remaining items."""
        while await self._fill():
            pass
        found = list(self._buffer)
        self._buffer.clear()
        return found

    async def _fill(self) -> bool:
        """Buffer the next page, and return whether it had any items."""
        if (pinned := self._pinned) is not None:
            await self._settled.wait()
            if isinstance(error := pinned.exception(), Error):
                raise error.again()  # the original would form a cycle with this frame
            pin = pinned.result()
            if self._pinned is not None:  # another task may have started or closed it meanwhile
                self._scan = self._range.scan(pin, self._part)
            self._pinned = None
        elif self._scan is not None and not self._scan.ended:
            await asyncio.sleep(0)
        async with self._lock:  # the pages of a shared Engine must be requested one by one
            if self._scan is None:  # closed, or it needed none
                return False
            page = await resolve(self._scan.take(PAGE_ITEMS, PAGE_BYTES))
        self._buffer.extend(page)
        if self._scan.ended:
            self._scan.close()
        return len(page) > 0
