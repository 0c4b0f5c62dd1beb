"""What a cache needs of its store. Only annotations use this module."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable
from typing import Any, Protocol

from dengine._model.outcomes import Operations, Outcome
from dengine._model.types import Bytes, Entry, Item, Page


class CacheStore(Protocol):
    """A Database, an AsyncDatabase, or a program's wrapper around one. See `resolve`."""

    def get(self, key: Bytes, /) -> Any:
        """Return bytes or None. A hit is too short for `resolve`, so callers test `is_async`."""

    def get_many(
        self, keys: Iterable[Bytes], /
    ) -> list[bytes | None] | Awaitable[list[bytes | None]]: ...
    def entry(self, key: Bytes, /) -> Entry | Awaitable[Entry | None] | None: ...
    def item(self, key: Bytes, /) -> Item | Awaitable[Item | None] | None: ...
    def count(self, prefix: Bytes, /) -> int | Awaitable[int]: ...
    def scan(
        self,
        prefix: Bytes,
        start: Bytes,
        /,
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Page | Awaitable[Page]: ...
    def put(
        self, key: Bytes, value: Bytes, /, *, ttl: float | None = None, lease: int | None = None
    ) -> int | Awaitable[int]: ...
    def delete(self, key: Bytes, /) -> bool | Awaitable[bool]: ...
    def txn(self, compare: Operations, then: Operations, /) -> Outcome | Awaitable[Outcome]: ...
