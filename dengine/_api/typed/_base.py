"""The base classes of typed views: conversions, and what differs between blocking and async."""

from __future__ import annotations

import re
import sys
from collections import deque
from collections.abc import (
    Awaitable,
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MappingView,
    MutableMapping,
    Set,
)
from functools import lru_cache, partial
from itertools import chain, compress, filterfalse, islice, repeat
from operator import length_hint
from types import MappingProxyType, NoneType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Self, TypedDict, TypeVar, get_args

from dengine import _later as later
from dengine._api.blocking import resolve, run_blocking
from dengine._api.interfaces import AsyncRangeIterator, RangeIterator
from dengine._api.ranges import USED_UP, Listed, NoSet
from dengine._api.sets import DictSet, SetView
from dengine._api.transact import NotIterable
from dengine._model.arguments import NO_DEFAULT, check_key_list
from dengine._model.names import WAITERS
from dengine._model.types import PAGE_ITEMS, Event, Sealed, public
from dengine._values.codecs import CodecName, checked_codec
from dengine.errors import DecodeError

if TYPE_CHECKING:
    from dengine._api.stores._async import AsyncStoreLike
    from dengine._api.stores._sync import StoreLike
    from dengine._api.transact._async import AsyncTransaction
    from dengine._api.transact._sync import Transaction

T = TypeVar("T")
R = TypeVar("R")
Pair = tuple[bytes, bytes]  # a key and its value, as they are stored
Row = TypeVar("Row", bound=bytes | Pair)
# A reader takes `limit=`, and returns a new iterator over a range of the store.
Reader = Callable[..., RangeIterator[Row]]
AsyncReader = Callable[..., AsyncRangeIterator[Row]]
# No iteration of these reads a store.
BATCHED: tuple[type, ...] = Mapping, list, tuple, type({}.items())
is_lock = re.compile(WAITERS + rb"[0-9a-f]{16}\Z").search


class EventFields(NamedTuple, Generic[T]):
    revision: int
    values: dict[str, T]
    deleted: list[str]


@public
class TypedEvent(EventFields[T]):
    """The changes to a typed view at one revision: new values by key, and the deleted keys.

    It is a named tuple of `revision`, `values` and `deleted`. In a mirror or with `previous=True`,
    its attribute `previous` has the old values of the changed keys that had one.
    """

    previous: Mapping[str, T] = MappingProxyType({})


@public
class TypedEntry(NamedTuple, Generic[T]):
    """A key's value, the revision of its last change, and the store's revision at the read."""

    value: T
    mod_revision: int
    revision: int


if TYPE_CHECKING:

    class Range(TypedDict):
        """The arguments that select a range of the store."""

        prefix: str
        start: str | bytes
        end: str | None


class View(Sealed, Generic[T]):
    """A prefix and a type on top of a store or client."""

    def __init__(self, store: Any, prefix: str, kind: object, codec: CodecName) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"the prefix must be a str, not {type(prefix).__name__}")
        self._store: StoreLike | AsyncStoreLike = store  # or a program's wrapper around one
        self._prefix = prefix
        self._kind = kind
        self._codec_name = codec
        self._codec = checked_codec(codec, kind)
        # These two save lookups in `get`.
        self._get: Callable[[str], Awaitable[bytes | None] | bytes | None] = store.get
        self._loads = self._codec.loads
        self._prefix_bytes = len(prefix.encode())

    def __reduce__(self) -> tuple[type[Self], tuple[object, ...]]:
        return type(self), (self._store, self._prefix, self._kind, self._codec_name)

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._prefix!r}>"

    def _key(self, key: str) -> str:
        if not isinstance(key, str):
            raise key_error(key)
        return self._prefix + key

    def _keys(self, keys: Iterable[str]) -> list[str]:
        return [self._key(key) for key in check_key_list(keys)]

    def _encode(self, key: str, value: T) -> tuple[str, bytes]:
        key = self._key(key)
        return key, self._codec.encode(key, value)

    def _decode(self, key: str, data: bytes | None, default: object = None) -> Any:
        return default if data is None else self._codec.decode(key, data)

    def _range(self, prefix: str, start: str, end: str | None) -> Range:
        return {
            "prefix": self._key(prefix),
            "start": self._key(start) if start else b"",
            "end": self._key(end) if end else None,
        }

    def _name(self, key: bytes) -> str:
        return key[self._prefix_bytes :].decode(errors="backslashreplace")

    def _item(self, pair: Pair) -> tuple[str, T]:
        key, data = pair
        name = self._name(key)
        return name, self._codec.decode(self._prefix + name, data)

    def _event(self, event: Event) -> TypedEvent[T] | None:
        """Convert an event. Return None if it is only about locks."""
        changes = [change for change in event.changes if not is_lock(change.key)]
        if not changes:
            return None
        values = dict(
            self._item((each.key, each.value)) for each in changes if each.value is not None
        )
        deleted = [self._name(each.key) for each in changes if each.value is None]
        typed = TypedEvent(event.revision, values, deleted)
        if before := [(each.key, each.previous) for each in changes if each.previous is not None]:
            typed.previous = self._readable(before)
        return typed

    def _readable(self, pairs: Iterable[Pair]) -> dict[str, T]:
        """Decode stored pairs, without those of locks, and those of the wrong type."""
        found: dict[str, T] = {}
        for pair in pairs:
            try:
                found.update(() if is_lock(pair[0]) else [self._item(pair)])
            except DecodeError as error:
                warn_once(error.key, str(error))
        return found


@lru_cache(1000)
def warn_once(_key: str, error: str) -> None:
    later.Logger("dengine.mirror").error("a value is left out: %s", error)


class TypedBase(View[T], MutableMapping[str, T]):
    """The operators and iterators of Typed."""

    if TYPE_CHECKING:  # see `public`
        _store: StoreLike
        _get: Callable[[str], bytes | None]

        # Typed supplies these.
        def count(self) -> int: ...
        def delete(self, key: str) -> bool: ...
        def put(self, key: str, value: T) -> int: ...

    def __getitem__(self, key: str) -> T:
        value: T = self.get(key, NO_DEFAULT)
        if value is NO_DEFAULT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: T) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._get(self._prefix + key) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        return bool(self.keys(limit=1))  # type: ignore[call-arg]

    def _convert_keys(self, read: Reader[bytes], limit: int | None) -> RangeIterator[str]:
        source = read(limit=short_limit(limit))
        kind = SizedKeys if isinstance(source, SetView) else ConvertedKeys
        return kind(self, source, read, limit)

    def _convert_pairs(
        self, convert: Callable[[Pair], R], read: Reader[Pair], limit: int | None
    ) -> RangeIterator[R]:
        source = read(limit=short_limit(limit))
        kind = SizedRange if isinstance(source, SetView) else Converted
        return kind(convert, source, read, limit, is_lock_row)

    def _convert_items(self, read: Reader[Pair], limit: int | None) -> RangeIterator[tuple[str, T]]:
        source = read(limit=short_limit(limit))
        kind = SizedItems if isinstance(source, SetView) else ConvertedItems
        return kind(self._item, source, read, limit, is_lock_row)


class Converted(NoSet[T], Generic[Row, T]):
    """A range of keys or pairs, converted and without the rows that `skip` accepts.

    That of a shared store can be pickled, so the names of its fields must not change.
    """

    _whole: list[Row] | None = None  # all rows, once `in` or a set operator has read them

    def __init__(
        self,
        convert: Callable[[Row], T],
        source: RangeIterator[Row],
        read: Reader[Row],
        limit: int | None,
        skip: Callable[[Row], object],
    ) -> None:
        self._convert = convert
        self._arguments = read, limit, skip  # to read the range again

        # The store's limit also counts locks, so `fill_up` reads more until there are enough rows.
        self._source = source  # what `read` has returned for `short_limit`
        rows: Any = source
        if (short := short_limit(limit)) is not None:
            rows = run_blocking(fill_up(rows, read, short))
        self._snapshot = rows  # can be read again, if it comes from a Store
        self._rest = self._select(rows)

        # Rows that are taken from `_rest` in advance: the first for `bool`, and all for `in`.
        self._ahead = list(islice(self._rest, 1))
        self._is_empty = not self._ahead
        self._parts = iter([self._ahead, self._rest, ()])
        self._iterator = map(convert, joined(self._parts, self._rest))

    def _select(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Leave out the keys of locks, and apply the limit."""
        _, limit, skip = self._arguments
        selected = filterfalse(skip, rows)
        if limit is None:
            return selected
        # Like `islice`, but it never drops its source, which another thread may be running.
        return compress(selected, repeat(True, min(limit, sys.maxsize)))

    def _has_ended(self) -> bool:
        return not length_hint(self._parts)

    def __iter__(self) -> Iterator[T]:
        if not (self._may_have_ended and self):
            return super().__iter__()
        # If `zip` has stopped at the last row, only the next one shows that none is left.
        first = map(next_of_used, [super().__iter__()])
        return joined([first, self._iterator], first)

    def __contains__(self, item: object) -> bool:
        return any(self._convert(row) == item for row in self._all_rows())

    def _rescan(self) -> Iterator[Row]:
        rows = self._snapshot
        return self._select(rows if isinstance(rows, list) else rows._all_rows())

    def _all_rows(self) -> list[Row]:
        """Return the rows of the whole range, also those that iteration has already passed."""
        if self._whole is None:
            if isinstance(self._source, SetView):
                self._whole = list(self._rescan())
            elif self._has_begun and self:
                read, limit, _ = self._arguments
                source = read(limit=short_limit(limit))
                self._whole = Converted(self._convert, source, *self._arguments)._all_rows()
            else:
                self._ahead += self._rest
                self._whole = self._ahead
        return self._whole

    def __bool__(self) -> bool:
        return not self._is_empty

    def close(self) -> None:
        super().close()
        self._source.close()
        self._snapshot = self._whole = []
        self._ahead.clear()
        deque(self._rest, 0)  # discards the rows of `fill_up`


class ConvertedKeys(DictSet, Converted[bytes, str]):
    """The keys of a range. Those of a Store need no scan for `in`."""

    def __init__(
        self, view: View[Any], source: RangeIterator[bytes], read: Reader[bytes], limit: int | None
    ) -> None:
        super().__init__(view._name, source, read, limit, is_lock)
        self._view = view
        self._can_look_up = limit is None and isinstance(self._source, KeysView)

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str) or is_lock(key := self._view._key(name).encode()):
            return False
        return key in (self._source if self._can_look_up else self._all_rows())

    def _members(self) -> KeysView[str]:
        self._check_unread()
        return dict.fromkeys(map(self._convert, self._all_rows())).keys()


class ConvertedItems(DictSet, Converted[Pair, tuple[str, T]]):
    """The pairs of a range."""

    def _members(self) -> ItemsView[str, T]:
        self._check_unread()
        return dict(map(self._convert, self._all_rows())).items()


@MappingView.register  # of all that has `len`, polars.Series accepts only these and sequences
class SizedRange(Converted[Row, T]):
    """A range of a Store until iteration begins, when it changes to its class in UNSIZED.

    No length would be right after that: `fmean` expects the remaining rows, and Jinja all of them.
    Nor may `__len__` raise, since `Pool.map` and pandas only check that it exists.
    """

    _count: int | None = None

    def __len__(self) -> int:
        if self._count is None or self._is_closed:
            self._count = sum(1 for _ in self._rescan())
        return self._count

    def __iter__(self) -> Iterator[T]:
        self.__class__ = UNSIZED.get(type(self), type(self))  # another thread may have changed it
        return iter(self)

    def __next__(self) -> T:
        self.__class__ = UNSIZED.get(type(self), type(self))
        return next(self)

    def __reversed__(self) -> Iterator[T]:  # Django's templates expect it of all that has `len`
        return reversed(list(self))


@Set.register
class SizedKeys(ConvertedKeys, SizedRange[bytes, str]):
    """The keys of a range of a Store."""


@Set.register
class SizedItems(ConvertedItems[T], SizedRange[Pair, tuple[str, T]]):
    """The pairs of a range of a Store."""


UNSIZED: dict[type, type] = {
    SizedRange: Converted,
    SizedKeys: ConvertedKeys,
    SizedItems: ConvertedItems,
}


def joined(parts: Iterable[Iterable[R]], held: object) -> Iterator[R]:
    """Chain iterators, and keep `held` alive through a `compress` that drops no row.

    `chain` drops an iterator that one thread has exhausted, although another may be running it.
    """
    return compress(chain.from_iterable(parts), repeat(held))


def next_of_used(rows: Iterator[R]) -> R:
    for row in rows:
        return row
    raise RuntimeError(USED_UP)


class AsyncTypedBase(View[T]):
    """The iterators of AsyncTyped."""

    if TYPE_CHECKING:  # see `public`
        _store: AsyncStoreLike
        _get: Callable[[str], Awaitable[bytes | None]]

    def _convert_keys(self, read: AsyncReader[bytes], limit: int | None) -> AsyncRangeIterator[str]:
        return AsyncConverted(self._name, read, limit)

    def _convert_pairs(
        self, convert: Callable[[Pair], R], read: AsyncReader[Pair], limit: int | None
    ) -> AsyncRangeIterator[R]:
        return AsyncConverted(convert, read, limit)

    def _convert_items(
        self, read: AsyncReader[Pair], limit: int | None
    ) -> AsyncRangeIterator[tuple[str, T]]:
        return AsyncConverted(self._item, read, limit)


class AsyncConverted(AsyncRangeIterator[T], Generic[Row, T]):
    """A range of keys or pairs, converted and without the keys of locks."""

    def __init__(
        self, convert: Callable[[Row], T], read: AsyncReader[Row], limit: int | None
    ) -> None:
        self._convert = convert
        self._read = read
        self._short = short_limit(limit)
        self._rows = read(limit=self._short)
        self._left = sys.maxsize if limit is None else limit
        self._filled: Iterator[Row] | None = None  # the result of `fill_up`, for a short range
        self._is_filling = False

    async def __anext__(self) -> T:
        while self._left:
            row = await (anext(self._rows) if self._short is None else self._next_of(self._short))
            if self._left and not is_lock_row(row):
                self._left -= 1
                return self._convert(row)
        await self.aclose()
        raise StopAsyncIteration

    async def _next_of(self, limit: int) -> Row:
        if self._filled is None:
            rows = self._read(limit=limit) if self._is_filling else self._rows
            self._is_filling = True  # another task, or a retry, needs rows of its own
            filled = iter(await fill_up(rows, self._read, limit))
            self._filled = self._filled or filled
        for row in self._filled:
            return row
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self._left = 0
        await self._rows.aclose()


def is_lock_row(row: bytes | Pair) -> object:
    return is_lock(row[0] if isinstance(row, tuple) else row)


def short_limit(limit: int | None) -> int | None:
    """Return the limit for the store, which counts locks. A long range is cut off here instead."""
    return None if isinstance(limit, int) and limit > PAGE_ITEMS else limit


async def fill_up(
    first: Awaitable[Iterable[Row]] | Iterable[Row],
    read: Callable[..., Awaitable[Iterable[Row]] | Iterable[Row]],
    limit: int,
) -> list[Row]:
    """Return the rows of `first`, or of a longer read if locks took up a part of its limit."""
    rows = list(await resolve(first))
    asked = limit
    while len(rows) == asked:  # otherwise the range has no more rows
        locks = len([*filter(is_lock_row, rows)])
        if asked - locks >= limit:
            break
        asked = limit + 2 * locks
        rows = list(await resolve(read(limit=asked)))
    return rows


class TransactionView(NotIterable, Generic[T]):
    """A view on top of a transaction."""

    def __init__(self, view: View[T], transaction: Any) -> None:
        self._view = view
        self._transaction: Transaction | AsyncTransaction = transaction

    async def _rows(
        self, prefix: str, start: str, end: str | None, limit: int | None
    ) -> list[Pair]:
        """Return the stored pairs of a range, without the keys of locks."""
        read = partial(self._transaction.items, **self._view._range(prefix, start, end))
        found: Awaitable[Iterable[Pair]] | Iterable[Pair] = read(limit=limit)
        rows = await (resolve(found) if limit is None else fill_up(found, read, limit))
        return [*filterfalse(is_lock_row, rows)][:limit]

    async def _pop_first(self) -> tuple[str, T]:
        for key, data in await self._rows("", "", None, 1):
            del self._transaction[key]
            return self._view._item((key, data))
        raise KeyError("the view is empty")


class TransactionBase(TransactionView[T]):
    """The operators and ranges of TypedTransaction."""

    if TYPE_CHECKING:  # see `public`
        _transaction: Transaction

        # TypedTransaction supplies this.
        def get(self, key: str, default: T) -> T: ...

    def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None, limit: int | None = None
    ) -> Iterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order. See `Transaction.items`."""
        return Listed(run_blocking(self._rows(prefix, start, end, limit)), self._view._item)

    def __getitem__(self, key: str) -> T:
        if key not in self:
            raise KeyError(key)
        return self.get(key, NO_DEFAULT)

    def __contains__(self, key: str) -> bool:
        return self._view._key(key) in self._transaction


class AsyncTransactionBase(TransactionView[T]):
    """The ranges of AsyncTypedTransaction."""

    if TYPE_CHECKING:  # see `public`
        _transaction: AsyncTransaction

    async def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None, limit: int | None = None
    ) -> list[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order. See `Transaction.items`."""
        return [*map(self._view._item, await self._rows(prefix, start, end, limit))]


def allows_none(kind: object) -> bool:
    """Return whether a type names None as a value, which `Any` does not."""
    return NoneType in get_args(kind)


def is_true(value: object) -> bool:
    return hasattr(type(value), "__array__") or bool(value)  # an array has no truth value


def key_error(key: object) -> TypeError:
    return TypeError(f"the key must be a str, not {type(key).__name__}")
