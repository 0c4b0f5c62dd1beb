"""What `items`, `keys` and `values` of an Engine give: a range of one state of the store.

`async for` takes it in bounded memory, `await` as a list.
"""
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Generator
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._model.types import PAGE_BYTES, PAGE_ITEMS

if TYPE_CHECKING:
    from dengine._core.store.kv import Pin
    from dengine._core.store.scan import Scan
    from dengine._local.ranges import Range

T = TypeVar("T")


class Walk(AsyncIterator[T], Awaitable[list[T]]):
    """An iterator, used up once. Whatever is written meanwhile, it gives one state of the store.

    It copies some items at a time, and lets other tasks run before it copies more.
    """

    def __init__(self, of: Range, part: int, pinned: Awaitable[Pin]) -> None:
        self._pinned: Awaitable[Pin] | None = pinned  # None: it was taken
        self._range, self._part = of, part
        self._scan: Scan[T] | None = None
        self._copied: deque[T] = deque()  # and not given yet

    async def __anext__(self) -> T:
        while not self._copied:
            if not await self._copy():
                raise StopAsyncIteration
        return self._copied.popleft()

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._rest().__await__()

    async def _rest(self) -> list[T]:
        """All that were not given yet."""
        while await self._copy():
            pass
        found = list(self._copied)
        self._copied.clear()
        return found

    async def _copy(self) -> bool:
        """Copies some more items, if there are any."""
        if self._pinned is not None:
            pin = await self._pinned
            if self._scan is None:  # no other task was faster
                self._scan = self._range.scan(pin, self._part)
            self._pinned = None
        elif self._scan is not None and not self._scan.ended:
            await asyncio.sleep(0)
        assert self._scan is not None
        some = self._scan.take(PAGE_ITEMS, PAGE_BYTES)
        self._copied.extend(some)
        if self._scan.ended:
            self._scan.close()
        return len(some) > 0
