"""Readers that give the function of `transact` a single revision of the local store."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import starmap
from typing import TYPE_CHECKING

from dengine import _later as later
from dengine._api.blocking import resolve
from dengine._api.transact import Bounds, KeyValue, Read
from dengine._core.store.scan import Part
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS

if TYPE_CHECKING:
    from dengine._embedded.interfaces import AsyncReadablePin, ReadablePin


class PinReader:
    """Reads from a pinned revision."""

    def __init__(self, pin: ReadablePin) -> None:
        self.pin = pin

    def entry(self, key: bytes) -> Read | None:
        return self.pin.entry(key)

    def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]:
        return starmap(KeyValue, self.pin.scan(*bounds, limit=limit, part=Part.ENTRIES))


class AsyncPinReader:
    """Reads from a pinned revision, for Engine."""

    def __init__(self, pin: AsyncReadablePin) -> None:
        self.pin = pin

    async def entry(self, key: bytes) -> Read | None:
        return await resolve(self.pin.entry(key))

    async def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]:
        scan = self.pin.scan(*bounds, limit=limit, part=Part.ENTRIES)
        found: list[Read] = []
        while not scan.ended:
            if found:
                await later.asyncio.sleep(0)  # other tasks run between pages
            found += await resolve(scan.take(PAGE_ITEMS, PAGE_BYTES))
        return starmap(KeyValue, found)
