"""Multi-key reads of a shared store, from a pin that the node holds on behalf of this process.

The classes stand in for the core's Pin and Scan. For an Engine, their reads return awaitables.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Any

from msgspec import msgpack

from dengine._core.shared.pool import Notice
from dengine._core.store.scan import Part
from dengine._local.ranges import Range
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS

if TYPE_CHECKING:
    from dengine._core.shared.calls import SharedCalls

FIRST_PAGE_ITEMS = 100  # an iterator's pages grow from here, since many are abandoned early
_ids = count(1)


class RemotePin:
    """One revision of the store. A restarted node rebuilds it from its history."""

    def __init__(self, calls: SharedCalls, timeout: float | None) -> None:
        self._calls, self._timeout, self._id = calls, timeout, next(_ids)
        self._unpin = Notice(calls._attachment, msgpack.encode(("unpin", (self._id,))))
        self.revision = self._count = 0

    def take(self, consistency: str | None = None) -> Any:
        """Pin the current revision, and return self."""

        def pinned(found: list[int]) -> RemotePin:
            self.revision, self._count = found
            return self

        return self._calls._call(
            "pin", self._id, convert=pinned, consistency=consistency, timeout=self._timeout
        )

    def __reduce__(self) -> tuple[Any, ...]:
        state = {"revision": self.revision, "_count": self._count}
        return RemotePin, (self._calls, self._timeout), state  # IDs are unique only in a process

    def __len__(self) -> int:
        return self._count

    def read(self, name: str, *args: Any) -> Any:
        return self._calls._call(name, self._id, self.revision, *args, timeout=self._timeout)

    def entry(self, key: bytes) -> Any:
        return self.read("pinned_entry", key)

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        part: int = Part.PAIRS,
    ) -> RemoteScan:
        return RemoteScan(self, Range(prefix, start, end or b"", limit, reverse), int(part))


class RemoteScan(Iterator[Any]):
    """Reads a range of a pin, one page per request."""

    def __init__(self, pin: RemotePin, of: Range, part: int) -> None:
        self._pin: RemotePin | None = pin  # None once the scan has ended
        self._range, self._part = of, part
        self._bound: bytes | None = None
        self._buffer: deque[Any] = deque()  # for `next`
        self._page_items = FIRST_PAGE_ITEMS

    @property
    def ended(self) -> bool:
        return self._pin is None

    def take(self, limit: int, max_bytes: int) -> Any:
        return self._read(limit, max_bytes, [])

    def _read(self, limit: int, max_bytes: int, into: Any) -> Any:
        """Append the next page to `into`, and return that."""
        pin, rest = self._pin, self._range
        if pin is None:
            return into
        page = pin.read("page", rest, self._part, limit, max_bytes)
        advance = self._advance if isinstance(page, list) else self._advance_later
        return advance(rest, page, into)

    async def _advance_later(self, read: Range, page: Awaitable[Any], into: Any) -> Any:
        return self._advance(read, await page, into)  # a cancelled task leaves the page unread

    def _advance(self, read: Range, page: Any, into: Any) -> Any:
        items, bound, ended = page
        if self._part not in (Part.KEYS, Part.VALUES):
            items = [*map(tuple, items)]
        start, end = (read.start, bound) if read.reverse else (bound, read.end)
        rest = Range(read.prefix, start, end, read.limit and read.limit - len(items), read.reverse)
        # Another thread may have been faster. Without a call, nothing can interrupt this block.
        if self._range is read and self._pin is not None:
            self._range, self._bound = rest, bound
            into += items
            if ended or bound is None:
                self._pin = None
        return into

    def __next__(self) -> Any:
        while True:
            if self._buffer:
                return self._buffer.popleft()
            if self._pin is None:
                raise StopIteration
            self._read(self._page_items, PAGE_BYTES, self._buffer)
            self._page_items = PAGE_ITEMS

    def count(self) -> Any:
        assert self._pin is not None
        return self._pin.read("count", self._range)

    def bound(self) -> bytes | None:
        return self._bound

    def close(self) -> None:
        self._pin = None
        self._buffer.clear()
