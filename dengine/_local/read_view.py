"""One state of the store in this process, as the function of a `transact` reads it."""
from __future__ import annotations

from collections.abc import Iterable
from itertools import starmap

from dengine._core.store.kv import Pin
from dengine._core.store.scan import Part
from dengine._recipes.transact import Reader, Seen


class PinReader:
    """For a Store."""

    def __init__(self, pin: Pin) -> None:
        self.pin = pin

    def entry(self, key: bytes) -> Seen | None:
        found = self.pin.entry(key)
        return None if found is None else Seen(*found)

    def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[Seen]:
        return starmap(Seen, self.pin.scan(prefix, start, end, part=Part.ENTRIES))


class Awaited:
    """The same for an Engine, whose reads are awaited."""

    def __init__(self, reader: Reader) -> None:
        self.reader = reader

    async def entry(self, key: bytes) -> Seen | None:
        return self.reader.entry(key)

    async def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[Seen]:
        return self.reader.range(prefix, start, end)
