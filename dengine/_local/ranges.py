"""What a user asks for who reads more than one key: which keys, how many, in which order.

`range_of` checks it at the call. What it means is alike for a Store and an Engine, which differ in
when they have the pin that it is read from.
"""
from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Page, check_limit

if TYPE_CHECKING:
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._core.store.scan import Scan


class Range(NamedTuple):
    """The keys that begin with `prefix`, are not below `start` and are below `end`: at most `limit`
    of them, from the first one on or, in `reverse`, from the last. An empty bound is none."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""
    limit: int | None = None
    reverse: bool = False

    def scan(self, pin: Pin, part: int = Part.PAIRS) -> Scan[Any]:
        return pin.scan(self.prefix, self.start, self.end, limit=self.limit, reverse=self.reverse,
                        part=part)

    def count(self, pin: Pin) -> int:
        if self.prefix or self.start or self.end:
            return self.scan(pin).count()
        return len(pin) if self.limit is None else min(len(pin), self.limit)

    def page(self, pin: Pin) -> Page:
        scan = self._replace(limit=None).scan(pin)  # with a limit it would not see what is next
        items = scan.take(PAGE_ITEMS if self.limit is None else self.limit, PAGE_BYTES)
        return Page(items, pin.revision, scan.bound())


def range_of(prefix: Bytes, start: Bytes, end: Bytes | None, limit: int | None, reverse: bool,
             most: int = sys.maxsize) -> Range:
    """Raises TypeError, and ValueError for a limit below 0 or above `most`."""
    check_limit(limit, most)
    return Range(as_bytes(prefix), as_bytes(start), b"" if end is None else as_bytes(end), limit,
                 bool(reverse))
