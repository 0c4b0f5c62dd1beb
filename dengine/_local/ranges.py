"""Range reads on a pinned revision of the store, shared by Store and Engine.

The pin of a shared Engine is in another process, so its reads return awaitables.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.store.scan import Part
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Page
from dengine._recipes.blocking import resolve

if TYPE_CHECKING:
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
