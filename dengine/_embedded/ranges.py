"""Range reads on a pinned revision of the store, shared by Store and Engine.

The pin of a shared Engine is in another process, so its reads return awaitables.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, NamedTuple, TypeVar, overload

from dengine._core.store.scan import Part
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Page

if TYPE_CHECKING:
    from dengine._core.store.kv import Pin
    from dengine._embedded.interfaces import AsyncReadablePin, ReadablePin, Scannable

S = TypeVar("S")


class Range(NamedTuple):
    """Up to `limit` keys that have `prefix` and lie in [start, end). Empty bounds are open."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""
    limit: int | None = None
    reverse: bool = False
    skip_locks: bool = False

    def scan(self, pin: Scannable[S], part: int = Part.PAIRS) -> S:
        prefix, start, end, limit, reverse, skip_locks = self
        return pin.scan(
            prefix, start, end, limit=limit, reverse=reverse, skip_locks=skip_locks, part=part
        )

    @overload
    def count(self, pin: ReadablePin) -> int: ...
    @overload
    def count(self, pin: AsyncReadablePin) -> int | Awaitable[int]: ...
    def count(self, pin: AsyncReadablePin) -> int | Awaitable[int]:
        if self.prefix or self.start or self.end or self.skip_locks:
            return self.scan(pin).count()
        return len(pin) if self.limit is None else min(len(pin), self.limit)

    def page(self, pin: Pin) -> Page:
        # Without the limit, because a limited scan cannot report the next key.
        prefix, start, end, limit, reverse, skip_locks = self
        scan = pin.scan(prefix, start, end, reverse=reverse, skip_locks=skip_locks)
        items = scan.take(PAGE_ITEMS if limit is None else limit, PAGE_BYTES)
        return Page(items, pin.revision, scan.bound())
