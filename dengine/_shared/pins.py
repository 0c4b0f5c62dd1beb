"""Multi-key reads of a shared store, from a pin that the node holds on behalf of this process.

The classes stand in for the core's Pin and Scan. For an Engine, their reads return awaitables.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import TYPE_CHECKING, Any

from msgspec import msgpack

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
        self.revision = self._count = 0

    def take(self, consistency: str | None = None) -> Any:
        """Pin the current revision, and return self."""

        def pinned(found: list[int]) -> RemotePin:
            self.revision, self._count = found
            return self

        return self._calls._call(
            "pin", self._id, convert=pinned, consistency=consistency, timeout=self._timeout
        )

    def __del__(self) -> None:
        if self._calls._attachment.usable:  # see NodeCalls.__del__
            self._calls._attachment.notify(msgpack.encode(("unpin", (self._id,))))

    def __len__(self) -> int:
        return self._count

    def read(self, name: str, *args: Any, convert: Any = None) -> Any:
        return self._calls._call(
            name, self._id, self.revision, *args, convert=convert, timeout=self._timeout
        )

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
        self._buffer: list[Any] = []  # for `next`, in reverse order
        self._page_items = FIRST_PAGE_ITEMS

    @property
    def ended(self) -> bool:
        return self._pin is None

    def take(self, limit: int, max_bytes: int) -> Any:
        if self._pin is None:
            return []
        page = self._pin.read("page", self._range, self._part, limit, max_bytes)
        return self._advance(page) if isinstance(page, list) else self._await_page(page)

    async def _await_page(self, page: Any) -> list[Any]:
        """Advance in the caller's task, so that cancelling it skips no page."""
        return self._advance(await page)

    def _advance(self, page: list[Any]) -> list[Any]:
        items, self._bound, ended = page
        rest = self._range
        if ended or self._bound is None:
            self.close()
        else:
            start, end = (rest.start, self._bound) if rest.reverse else (self._bound, rest.end)
            self._range = rest._replace(
                start=start, end=end, limit=rest.limit and rest.limit - len(items)
            )
        return items if self._part in (Part.KEYS, Part.VALUES) else [*map(tuple, items)]

    def __next__(self) -> Any:
        if not self._buffer:
            self._buffer = self.take(self._page_items, PAGE_BYTES)[::-1]
            self._page_items = PAGE_ITEMS
        if not self._buffer:
            raise StopIteration
        return self._buffer.pop()

    def count(self) -> Any:
        assert self._pin is not None
        return self._pin.read("count", self._range)

    def bound(self) -> bytes | None:
        return self._bound

    def close(self) -> None:
        self._pin, self._buffer = None, []
