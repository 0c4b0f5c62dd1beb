"""Readers that give the function of `transact` a single revision of the local store."""
from __future__ import annotations

from collections.abc import Iterable
from itertools import starmap

from dengine._core.store.kv import Pin
from dengine._core.store.scan import Part
from dengine._recipes.transact import KeyValue, Reader


class PinReader:
    """Reads from a pinned revision."""

    def __init__(self, pin: Pin) -> None:
        self.pin = pin

    def entry(self, key: bytes) -> KeyValue | None:
        found = self.pin.entry(key)
        return None if found is None else KeyValue(*found)

    def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[KeyValue]:
        return starmap(KeyValue, self.pin.scan(prefix, start, end, part=Part.ENTRIES))


class AsyncPinReader:
    """Adapts a blocking reader to the async interface, for Engine."""

    def __init__(self, reader: Reader) -> None:
        self.reader = reader

    async def entry(self, key: bytes) -> KeyValue | None:
        return self.reader.entry(key)

    async def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[KeyValue]:
        return self.reader.range(prefix, start, end)
