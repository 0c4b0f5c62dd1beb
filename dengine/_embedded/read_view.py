"""Readers that give the function of `transact` a single revision of the local store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dengine import _later as later
from dengine._api.blocking import resolve
from dengine._core.store.scan import Part
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS

if TYPE_CHECKING:
    from dengine._api.transact import Read
    from dengine._embedded.interfaces import AsyncReadablePin, ReadablePin


class PinReader:
    """Reads from a pinned revision."""

    def __init__(self, pin: ReadablePin) -> None:
        self.pin = pin

    @property
    def revision(self) -> int:
        return self.pin.revision

    def entry(self, key: bytes) -> Read | None:
        return self.pin.entry(key)

    def entries(self, keys: list[bytes]) -> list[Read | None]:
        return [*map(self.pin.entry, keys)]

    def range(self, of: RangeArguments) -> list[Read]:
        return [*Range(*of).scan(self.pin, Part.ENTRIES)]

    def keys(self, of: RangeArguments) -> tuple[list[bytes], int]:
        return [*Range(*of).scan(self.pin, Part.KEYS)], self.pin.revision


class AsyncPinReader:
    """Reads from a pinned revision, for Engine."""

    def __init__(self, pin: AsyncReadablePin) -> None:
        self.pin = pin

    @property
    def revision(self) -> int:
        return self.pin.revision

    async def entry(self, key: bytes) -> Read | None:
        return await resolve(self.pin.entry(key))

    async def entries(self, keys: list[bytes]) -> list[Read | None]:
        return [await resolve(self.pin.entry(key)) for key in keys]

    async def range(self, of: RangeArguments) -> list[Read]:
        return await self._rows(of, Part.ENTRIES)

    async def keys(self, of: RangeArguments) -> tuple[list[bytes], int]:
        return await self._rows(of, Part.KEYS), self.pin.revision

    async def _rows(self, of: RangeArguments, part: int) -> list[Any]:
        scan = Range(*of).scan(self.pin, part)
        found: list[Any] = []
        while not scan.ended:
            if found:
                await later.asyncio.sleep(0)  # other tasks run between pages
            found += await resolve(scan.take(PAGE_ITEMS, PAGE_BYTES))
        return found
