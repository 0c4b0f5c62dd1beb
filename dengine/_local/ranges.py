"""Range reads on a pinned revision of the store, shared by Store and Engine.

The pin of a shared Engine is in another process, so its reads return awaitables.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.store.scan import Part
from dengine._model.arguments import check_range
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Page
from dengine._recipes.blocking import resolve

if TYPE_CHECKING:
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._core.store.scan import Scan


class Range(NamedTuple):
    """Up to `limit` keys that have `prefix` and lie in [start, end). Empty bounds are open."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""
    limit: int | None = None
    reverse: bool = False

    def scan(self, pin: Pin, part: int = Part.PAIRS) -> Scan[Any]:
        return pin.scan(
            self.prefix, self.start, self.end, limit=self.limit, reverse=self.reverse, part=part
        )

    def count(self, pin: Pin) -> int:
        if self.prefix or self.start or self.end:
            return self.scan(pin).count()
        return len(pin) if self.limit is None else min(len(pin), self.limit)

    async def page(self, pin: Pin) -> Page:
        scan = self._replace(limit=None).scan(pin)  # a limited scan cannot report the next key
        items = await resolve(
            scan.take(PAGE_ITEMS if self.limit is None else self.limit, PAGE_BYTES)
        )
        return Page(items, pin.revision, scan.bound())


def range_of(
    prefix: Bytes,
    start: Bytes,
    end: Bytes | None,
    limit: int | None,
    reverse: bool,
    max_limit: int = sys.maxsize,
) -> Range:
    """Validate the arguments of a range read and return its Range."""
    return Range(*check_range(prefix, start, end, limit, reverse, max_limit))
