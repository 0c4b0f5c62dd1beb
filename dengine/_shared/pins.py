"""Reads of one revision of a shared store, from a pin that the node holds for this process.

The classes stand in for the core's Pin and Scan. For an Engine, their reads return awaitables.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from msgspec import Struct, msgpack

from dengine._core.shared.pool import Buffered, PinId
from dengine._core.store.scan import Part
from dengine._local.ranges import Range
from dengine._model.arguments import RangeArguments, as_bytes
from dengine._model.types import PAGE_ITEMS

if TYPE_CHECKING:
    from dengine._core.shared.calls import SharedCalls

FIRST_PAGE_ITEMS = 100  # an iterator's pages grow from here, since many are abandoned early
PAGE_BYTES = 160 << 10  # of an iterator; a page fits the socket's buffer and the CPU's cache
Page = tuple[list[Any], bytes | None, bool]  # items, the bound of the rest, and whether it is last
T = TypeVar("T")


class FirstPage(Struct, Generic[T], array_like=True):
    revision: int
    count: int
    page: tuple[list[T], bytes | None, bool] | None = None  # a node of 0.4 only takes the pin


ROWS: dict[int, Any] = {
    Part.KEYS: bytes,
    Part.VALUES: bytes,
    Part.PAIRS: tuple[bytes, bytes],
    Part.ENTRIES: tuple[bytes, bytes, int],
}
DECODE = {
    part: msgpack.Decoder(tuple[list[row], bytes | None, bool]).decode  # type: ignore[valid-type]
    for part, row in ROWS.items()
}
DECODE_FIRST = {
    part: msgpack.Decoder(FirstPage[row]).decode  # type: ignore[valid-type]
    for part, row in ROWS.items()
}


class RemotePin:
    """One revision of the store. A restarted node rebuilds it from its history."""

    revision = _count = 0
    page: Page | None = None  # that came with the pin, for its first scan

    def __init__(self, calls: SharedCalls, timeout: float | None, flags: int = 0) -> None:
        self._calls, self._timeout, self._unpin = calls, timeout, PinId(calls._attachment, flags)
        self.id = self._unpin.id

    def take(self, consistency: str | None = None) -> Any:
        """Pin the current revision, and return self."""

        def pinned(found: list[int]) -> RemotePin:
            self.revision, self._count = found
            return self

        return self._calls._call(
            "pin", self.id, convert=pinned, consistency=consistency, timeout=self._timeout
        )

    def take_with_page(self, of: RangeArguments, part: int, consistency: str | None) -> Any:
        """The same, with the first page of a range. If that is the last too, nothing is pinned."""

        def pinned(data: bytes) -> RemotePin:
            first = DECODE_FIRST[part](data)
            self.revision, self._count, self.page = first.revision, first.count, first.page
            if first.page is not None and first.page[2]:
                self._unpin.cancel()
            return self

        arguments, fallback = (self.id, of, part, FIRST_PAGE_ITEMS, PAGE_BYTES), ("pin", (self.id,))
        return self._calls._read_page(
            "first_page", arguments, pinned, consistency, self._timeout, fallback
        )

    def __reduce__(self) -> tuple[Any, ...]:
        state = {"revision": self.revision, "_count": self._count}
        return RemotePin, (self._calls, self._timeout), state  # IDs are unique only in a process

    def __len__(self) -> int:
        return self._count

    def read(self, name: str, *args: Any) -> Any:
        return self._calls._call(name, self.id, self.revision, *args, timeout=self._timeout)

    def read_page(self, of: Range, part: int, limit: int, max_bytes: int) -> Any:
        arguments = self.id, self.revision, of, part, limit, max_bytes
        return self._calls._read_page("page", arguments, DECODE[part], None, self._timeout)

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
        scan = RemoteScan(self, Range(prefix, start, end or b"", limit, reverse), int(part))
        if (page := self.page) is not None:
            self.page = None
            scan.advance(scan.range, page, scan.buffer)
        return scan


class RemoteScan(Iterator[Any]):
    """Reads a range of a pin, one page per request."""

    def __init__(self, pin: RemotePin, of: Range, part: int) -> None:
        self._pin: RemotePin | None = pin  # None once the last page has arrived
        self.range, self._part = of, part  # what remains to be requested
        self.buffer: deque[Any] = deque()
        self._items = FIRST_PAGE_ITEMS

    @property
    def ended(self) -> bool:
        return self._pin is None and not self.buffer

    def take(self, limit: int, max_bytes: int) -> Any:
        items = [*self.buffer]  # the page that came with the pin
        self.buffer.clear()
        return items or self._read(limit, max_bytes, [])

    def _read(self, limit: int, max_bytes: int, into: Any) -> Any:
        """Append the next page to `into`, and return that."""
        pin, rest = self._pin, self.range
        if pin is None:
            return into
        page = pin.read_page(rest, self._part, limit, max_bytes)
        return (self.advance if isinstance(page, tuple) else self._advance_later)(rest, page, into)

    async def _advance_later(self, read: Range, page: Awaitable[Page], into: Any) -> Any:
        return self.advance(read, await page, into)  # a cancelled task leaves the page unread

    def advance(self, read: Range, page: Any, into: Any) -> Any:
        items, bound, ended = page
        start, end = (read.start, bound) if read.reverse else (bound, read.end)
        rest = Range(read.prefix, start, end, read.limit and read.limit - len(items), read.reverse)
        # Another thread may have been faster. Without a call, nothing can interrupt this block.
        if self.range is read and self._pin is not None:
            self.range, self._items = rest, PAGE_ITEMS
            into += items
            if ended or bound is None:
                self._pin = None
        return into

    def _refill(self) -> bool:
        self._read(self._items, PAGE_BYTES, self.buffer)
        return self._pin is not None

    def __iter__(self) -> Iterator[Any]:
        return Buffered(self.buffer, self._refill)

    def __next__(self) -> Any:
        return next(iter(self))

    def count(self) -> Any:
        assert self._pin is not None
        return self._pin.read("count", self.range)

    def close(self) -> None:
        self._pin = None
        self.buffer.clear()


class WholeRange:
    """Stands in for a PinnedRange whose rows have all been read."""

    __slots__ = ("_rows",)

    def __init__(self, rows: list[Any]) -> None:
        self._rows = rows

    def scan(self, part: int) -> Buffered:
        return Buffered(deque(self._rows))

    def count(self, _: Buffered) -> int:
        return len(self._rows)

    def get(self, key: Any) -> bytes | None:
        """Return the key's value, or the key itself if the range has only keys."""
        pairs: list[Any] = [row if isinstance(row, tuple) else (row, row) for row in self._rows]
        return dict[bytes, bytes](pairs).get(as_bytes(key))
