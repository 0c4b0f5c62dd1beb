"""Reads of one revision of a shared store, from a pin that the node holds for this process.

The classes stand in for the core's Pin and Scan. Those of an Engine return awaitables. The type of
a scan's rows depends on its `part`.

A page from the node says where the pin is in its memory, and later pages are read from there.

The node's pages include the keys of locks, since it may be of release 0.10. They are left out here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator, MutableSequence
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from msgspec import msgpack

from dengine._api.transact import Read
from dengine._core.shared.pool import Buffered, PinId
from dengine._core.store.scan import Part
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments, as_bytes
from dengine._model.names import is_lock
from dengine._model.types import PAGE_ITEMS
from dengine._shared.handshake import MAPPED_PIN
from dengine._shared.messages import FirstPage, PinnedTree, RowPage

if TYPE_CHECKING:
    from dengine._core.shared.calls import EngineCalls, SharedCalls, StoreCalls

FIRST_PAGE_ITEMS = 100  # an iterator's pages grow from here, since many are abandoned early
PAGE_BYTES = 160 << 10  # of an iterator; a page fits the socket's buffer and the CPU's cache
Pair = tuple[bytes, bytes]
S = TypeVar("S")
T = TypeVar("T")

DECODE: dict[int, Callable[[bytes], RowPage[Any]]] = {
    Part.KEYS: msgpack.Decoder(RowPage[bytes]).decode,
    Part.VALUES: msgpack.Decoder(RowPage[bytes]).decode,
    Part.PAIRS: msgpack.Decoder(RowPage[Pair]).decode,
    Part.ENTRIES: msgpack.Decoder(RowPage[Read]).decode,
}
DECODE_FIRST: dict[int, Callable[[bytes], FirstPage[Any]]] = {
    Part.KEYS: msgpack.Decoder(FirstPage[bytes]).decode,
    Part.VALUES: msgpack.Decoder(FirstPage[bytes]).decode,
    Part.PAIRS: msgpack.Decoder(FirstPage[Pair]).decode,
    Part.ENTRIES: msgpack.Decoder(FirstPage[Read]).decode,
}


class BaseRemotePin(Generic[S]):
    """One revision of the store. A restarted node rebuilds it from its history."""

    _scan_class: Callable[[Any, Range, int], S]
    revision = 0
    _count = 0  # of all keys
    page: RowPage[Any] | None = None  # that came with the pin, for its first scan
    _tree: PinnedTree | None = None

    def __init__(self, calls: SharedCalls, timeout: float | None, flags: int = 0) -> None:
        self._calls = calls
        self._timeout = timeout
        self._unpin = PinId(calls._attachment, flags | MAPPED_PIN)
        self.id = self._unpin.id

    def __reduce__(self) -> tuple[object, ...]:
        state = {"revision": self.revision, "_count": self._count}
        # The pin's ID is left out, because IDs are unique only within a process.
        return type(self), (self._calls, self._timeout), state

    def __len__(self) -> int:
        return self._count

    def _on_pinned(self, state: list[int]) -> Self:
        self.revision, self._count = state
        return self

    def _ask_for_first_page(self, of: RangeArguments, part: int, consistency: str | None) -> Any:
        def on_response(data: bytes) -> object:
            first = DECODE_FIRST[sent_part](data)
            self.revision = first.revision
            self._count = first.count
            self._tree = first.page.tree
            if first.page.is_last:
                self._unpin.cancel()
            self.page = as_wanted(first.page, of, part)
            return self

        sent, sent_part, limit = for_node(of, part, FIRST_PAGE_ITEMS)
        arguments = self.id, sent, sent_part, limit, PAGE_BYTES
        return self._calls._read_page(  # type: ignore[attr-defined]
            "first_page", arguments, on_response, consistency, self._timeout
        )

    def _ask_for_page(self, of: Range, part: int, limit: int, max_bytes: int) -> Any:
        def on_response(data: bytes) -> RowPage[Any]:
            page = DECODE[sent_part](data)
            self._tree = page.tree or self._tree
            return as_wanted(page, of, part)

        sent, sent_part, limit = for_node(of, part, limit)
        arguments = self.id, self.revision, sent, sent_part, limit, max_bytes
        return self._calls._read_page(  # type: ignore[attr-defined]
            "page", arguments, on_response, None, self._timeout
        )

    def _ask_for_count(self, of: Range) -> Any:
        return self._calls._call(  # type: ignore[attr-defined]
            "count_without_locks" if of.skip_locks else "count",
            self.id,
            self.revision,
            of[:5],
            convert=lambda count: count if of.limit is None else min(count, of.limit),
            timeout=self._timeout,
        )

    def _copy_page(self, of: Range, part: int, limit: int, max_bytes: int) -> RowPage[Any] | None:
        """Read a page from the node's memory, or return None if the node has to be asked."""
        if self._tree is None:
            return None
        fields = self._calls._direct_page(self._tree, of, part, limit, max_bytes)
        return None if fields is None else RowPage(*fields)

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        part: int = Part.PAIRS,
    ) -> S:
        of = Range(prefix, start, end or b"", limit, reverse, skip_locks)
        return self._scan_class(self, of, int(part))


P = TypeVar("P", bound=BaseRemotePin[Any])


class BaseRemoteScan(Generic[P]):
    """Reads a range of a pin, one page at a time. Pickles of views contain its attributes."""

    def __init__(self, pin: P, of: Range, part: int) -> None:
        self._pin: P | None = pin  # None once the last page has arrived
        self.range = of  # what remains to be requested
        self._part = part
        self.buffer: deque[Any] = deque()
        self._items = FIRST_PAGE_ITEMS
        # The page that came with the pin goes to the first scan only.
        page, pin.page = pin.page, None
        if page is not None:
            self._advance(of, page, self.buffer)

    @property
    def ended(self) -> bool:
        return self._pin is None and not self.buffer

    def close(self) -> None:
        self._pin = None
        self.buffer.clear()

    def _advance(self, read: Range, page: RowPage[T], into: MutableSequence[T]) -> None:
        """Move past the page that a request for `read` has returned, and append it to `into`."""
        bound = page.bound or b""
        start, end = (read.start, bound) if read.reverse else (bound, read.end)
        limit = read.limit and read.limit - len(page.rows)
        rest = Range(read.prefix, start, end, limit, read.reverse, read.skip_locks)
        # Another thread may already have advanced the range. This block contains no call, so
        # nothing can interrupt it between the check and the update.
        if self.range is read and self._pin is not None:
            self.range = rest
            self._items = PAGE_ITEMS
            into += page.rows
            if page.is_last or page.bound is None:
                self._pin = None


class RemoteScan(BaseRemoteScan["RemotePin"], Iterator[Any]):
    """A scan of a Store."""

    def take(self, limit: int, max_bytes: int) -> list[Any]:
        rows = [*self.buffer]  # the page that came with the pin
        self.buffer.clear()
        # A page can be empty if all its keys were locks, which scans skip.
        while not rows and self._pin is not None:
            self._read(limit, max_bytes, rows)
        return rows

    def count(self) -> int:
        assert self._pin is not None
        return self._pin.count(self.range)

    def __iter__(self) -> Iterator[Any]:
        return Buffered(self.buffer, self._refill)

    def __next__(self) -> Any:
        return next(iter(self))

    def _refill(self) -> bool:
        self._read(self._items, PAGE_BYTES, self.buffer)
        return self._pin is not None

    def _read(self, limit: int, max_bytes: int, into: MutableSequence[T]) -> None:
        """Append the next page to `into`."""
        pin = self._pin
        rest = self.range
        if pin is not None:
            self._advance(rest, pin.read_page(rest, self._part, limit, max_bytes), into)


class AsyncRemoteScan(BaseRemoteScan["AsyncRemotePin"]):
    """A scan of an Engine. A task that is cancelled while it waits leaves the page unread."""

    async def take(self, limit: int, max_bytes: int) -> list[Any]:
        rows = [*self.buffer]  # the page that came with the pin
        self.buffer.clear()
        # A page can be empty if all its keys were locks, which scans skip.
        while not rows and self._pin is not None:
            rest = self.range
            page = await self._pin.read_page(rest, self._part, limit, max_bytes)
            self._advance(rest, page, rows)
        return rows

    def count(self) -> Awaitable[int]:
        assert self._pin is not None
        return self._pin.count(self.range)


class RemotePin(BaseRemotePin[RemoteScan]):
    """A pin of a Store."""

    _calls: StoreCalls
    _scan_class = RemoteScan

    def take(self, consistency: str | None = None) -> Self:
        """Pin the current revision."""
        return self._calls._call(
            "pin", self.id, convert=self._on_pinned, consistency=consistency, timeout=self._timeout
        )

    def take_with_page(self, of: RangeArguments, part: int, consistency: str | None) -> Self:
        """The same, with the first page of a range. If that is the last too, nothing is pinned."""
        pinned: Self = self._ask_for_first_page(of, part, consistency)
        return pinned

    def entry(self, key: bytes) -> Read | None:
        found: Read | None = self._calls._call(
            "pinned_entry", self.id, self.revision, key, timeout=self._timeout
        )
        return found

    def count(self, of: Range) -> int:
        count: int = self._ask_for_count(of)
        return count

    def read_page(self, of: Range, part: int, limit: int, max_bytes: int) -> RowPage[Any]:
        page = self._copy_page(of, part, limit, max_bytes)
        return page or self._ask_for_page(of, part, limit, max_bytes)


class AsyncRemotePin(BaseRemotePin[AsyncRemoteScan]):
    """A pin of an Engine."""

    _calls: EngineCalls
    _scan_class = AsyncRemoteScan

    def take(self, consistency: str | None = None) -> Awaitable[Self]:
        """Pin the current revision."""
        return self._calls._call(
            "pin", self.id, convert=self._on_pinned, consistency=consistency, timeout=self._timeout
        )

    def take_with_page(
        self, of: RangeArguments, part: int, consistency: str | None
    ) -> Awaitable[Self]:
        """The same, with the first page of a range. If that is the last too, nothing is pinned."""
        pinned: Awaitable[Self] = self._ask_for_first_page(of, part, consistency)
        return pinned

    def entry(self, key: bytes) -> Awaitable[Read | None]:
        return self._calls._call("pinned_entry", self.id, self.revision, key, timeout=self._timeout)

    def count(self, of: Range) -> Awaitable[int]:
        count: Awaitable[int] = self._ask_for_count(of)
        return count

    async def read_page(self, of: Range, part: int, limit: int, max_bytes: int) -> RowPage[Any]:
        page = self._copy_page(of, part, limit, max_bytes)
        return page or await self._ask_for_page(of, part, limit, max_bytes)


class WholeRange:
    """Stands in for a PinnedRange whose rows have all been read."""

    __slots__ = ("_rows",)

    def __init__(self, rows: list[bytes] | list[Pair]) -> None:
        self._rows = rows

    def scan(self, part: int) -> Buffered[Any]:
        return Buffered(deque(self._rows))

    def count(self, _: object) -> int:
        return len(self._rows)

    def get(self, key: object) -> bytes | None:
        """Return the key's value, or the key itself if the range has only keys."""
        pairs = [row if isinstance(row, tuple) else (row, row) for row in self._rows]
        return dict(pairs).get(as_bytes(key))


def for_node(of: RangeArguments, part: int, limit: int) -> tuple[tuple[object, ...], int, int]:
    """Return the range, the part and the size of the page to ask the node for."""
    prefix, start, end, total, reverse, skip_locks = of
    if not skip_locks or total == 0:
        return of[:5], part, limit
    part = int(Part.PAIRS) if part == Part.VALUES else part
    return (prefix, start, end, None, reverse), part, min(limit, total or limit)


def as_wanted(page: RowPage[Any], of: RangeArguments, part: int) -> RowPage[Any]:
    """Return the page for `of`, given the node's response to `for_node`."""
    _, _, _, limit, _, skip_locks = of
    if skip_locks:
        has_keys_only = part == Part.KEYS
        rows = [row for row in page.rows if not is_lock(row if has_keys_only else row[0])]
        page.rows = [value for _, value in rows] if part == Part.VALUES else rows
        page.is_last |= len(rows) == limit
    return page
