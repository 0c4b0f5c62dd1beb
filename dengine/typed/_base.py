"""The base classes of typed views: conversions, and what differs between blocking and async."""

from __future__ import annotations

import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping, MutableMapping, Set
from functools import partial
from itertools import chain, compress, filterfalse, islice, repeat
from operator import length_hint
from types import NoneType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, get_args

from dengine._model.arguments import check_key_list
from dengine._model.types import PAGE_ITEMS, Event, public
from dengine._recipes.blocking import resolve, run_blocking
from dengine._recipes.interfaces import AsyncRangeIterator, RangeIterator
from dengine._recipes.locks import WAITERS
from dengine._values.codecs import CodecName, checked_codec

T = TypeVar("T")
R = TypeVar("R")
Reader = Callable[..., Any]  # takes `limit=`, and returns a new iterator over a range of the store
NO_DEFAULT: Any = object()
BATCHED: Any = Mapping, list, tuple, type({}.items())  # no iteration of these reads a store
is_lock = re.compile(WAITERS + rb"[0-9a-f]{16}\Z").search


@public
class TypedEvent(NamedTuple, Generic[T]):
    """The changes to a typed view at one revision: new values by key, and the deleted keys."""

    revision: int
    values: dict[str, T]
    deleted: list[str]


class View(Generic[T]):
    """A prefix and a type on top of a store or client."""

    def __init__(self, store: Any, prefix: str, kind: Any, codec: CodecName) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"the prefix must be a str, not {type(prefix).__name__}")
        self._store, self._prefix, self._arguments = store, prefix, (prefix, kind, codec)
        self._codec = checked_codec(codec, kind)
        self._get, self._loads = store.get, self._codec.loads  # saves lookups in `get`
        self._skip = len(prefix.encode())

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._store, *self._arguments)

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

    def _decode(self, key: str, data: bytes | None, default: Any = None) -> Any:
        return default if data is None else self._codec.decode(key, data)

    def _range(self, prefix: str, start: str, end: str | None) -> dict[str, Any]:
        return {
            "prefix": self._key(prefix),
            "start": self._key(start) if start else b"",
            "end": self._key(end) if end else None,
        }

    def _reader(self, part: str, of: dict[str, Any], reverse: bool) -> Reader:
        return partial(getattr(self._store, part), **of, reverse=reverse)

    def _watched(self, key: str | None, prefix: str | None) -> dict[str, Any]:
        if key is None:
            return {"prefix": self._key(prefix or "")}
        return {"key": self._key(key), "prefix": prefix}  # the store rejects both together

    def _name(self, key: bytes) -> str:
        return key[self._skip :].decode(errors="backslashreplace")

    def _item(self, item: tuple[bytes, bytes]) -> tuple[str, T]:
        name = self._name(item[0])
        return name, self._codec.decode(self._prefix + name, item[1])

    def _event(self, event: Event) -> TypedEvent[T] | None:
        """Convert an event. Return None if it is only about locks."""
        changes = [change for change in event.changes if not is_lock(change.key)]
        return (
            TypedEvent(
                event.revision,
                dict(
                    self._item((each.key, each.value)) for each in changes if each.value is not None
                ),
                [self._name(each.key) for each in changes if each.value is None],
            )
            if changes
            else None
        )


class TypedBase(View[T], MutableMapping[str, T]):
    """The operators and iterators of Typed."""

    if TYPE_CHECKING:  # supplied by Typed
        count: Any
        delete: Any
        put: Any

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
        return int(self.count())

    def _convert_keys(self, read: Reader, limit: int | None) -> RangeIterator[str]:
        return ConvertedKeys(self, read, limit)

    def _convert_pairs(
        self, convert: Callable[[Any], R], read: Reader, limit: int | None
    ) -> RangeIterator[R]:
        return Converted(convert, read, limit, is_lock_row)

    def _convert_items(self, read: Reader, limit: int | None) -> RangeIterator[tuple[str, T]]:
        return ConvertedItems(self._item, read, limit, is_lock_row)


class Converted(RangeIterator[T]):
    """A range of keys or pairs, converted and without the rows that `skip` accepts."""

    def __init__(
        self,
        convert: Callable[[Any], T],
        read: Reader,
        limit: int | None,
        skip: Callable[[Any], Any],
    ) -> None:
        self._convert, self._arguments = convert, (read, limit, skip)
        rows = self._source = read(limit=(short := short_limit(limit)))
        if short is not None:
            rows = run_blocking(fill_up(rows, read, short))
        self._rest: Iterator[Any] = filterfalse(skip, rows)
        if limit is not None:
            self._rest = compress(self._rest, repeat(True, min(limit, sys.maxsize)))
        self._ahead = list(islice(self._rest, 1))
        self._is_empty, self._unread = not self._ahead, iter(self._ahead)
        # `chain` drops an iterator that one thread has exhausted, although another may still be
        # running it. The selectors, which are all true, keep it alive.
        self._iterator = map(convert, compress(chain(self._unread, self._rest), repeat(self._rest)))
        self._whole: list[Any] | None = None  # all rows, once `in` has read them

    def __iter__(self) -> Iterator[T]:
        return self._iterator

    def __next__(self) -> T:
        return next(self._iterator)

    def __contains__(self, item: object) -> bool:
        return any(self._convert(row) == item for row in self._all_rows())

    def _all_rows(self) -> list[Any]:
        if self._whole is None:
            has_begun = length_hint(self._unread) != 1 and not self._is_empty
            of = Converted(self._convert, *self._arguments) if has_begun else self
            of._ahead += of._rest
            self._whole = of._ahead
        return self._whole

    def __bool__(self) -> bool:
        return not self._is_empty

    def close(self) -> None:
        self._source.close()
        self._ahead.clear()
        self._whole = []
        deque(self._rest, 0)  # discards the rows of `fill_up`


class ConvertedKeys(Converted[str]):
    """The keys of a range. Those of a Store need no scan for `in`."""

    def __init__(self, view: View[Any], read: Reader, limit: int | None) -> None:
        super().__init__(view._name, read, limit, is_lock)
        self._view, self._can_look_up = view, limit is None and isinstance(self._source, KeysView)

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str) or is_lock(key := self._view._key(name).encode()):
            return False
        return key in (self._source if self._can_look_up else self._all_rows())

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, (Set, ConvertedKeys)):
            return NotImplemented
        return other == set(map(self._convert, self._all_rows()))


class ConvertedItems(Converted[tuple[str, T]]):
    """The pairs of a range, which compare as those of a dict."""

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, (Set, ConvertedItems)):
            return NotImplemented
        return other == dict(map(self._convert, self._all_rows())).items()


class AsyncTypedBase(View[T]):
    """The iterators of AsyncTyped."""

    def _convert_keys(self, read: Reader, limit: int | None) -> AsyncRangeIterator[str]:
        return AsyncConverted(self._name, read, limit)

    def _convert_pairs(
        self, convert: Callable[[Any], R], read: Reader, limit: int | None
    ) -> AsyncRangeIterator[R]:
        return AsyncConverted(convert, read, limit)

    def _convert_items(self, read: Reader, limit: int | None) -> AsyncRangeIterator[tuple[str, T]]:
        return AsyncConverted(self._item, read, limit)


class AsyncConverted(AsyncRangeIterator[T]):
    """A range of keys or pairs, converted and without the keys of locks."""

    def __init__(self, convert: Callable[[Any], T], read: Reader, limit: int | None) -> None:
        self._convert, self._read, self._short = convert, read, short_limit(limit)
        self._rows, self._left = read(limit=self._short), sys.maxsize if limit is None else limit
        self._filled: Iterator[Any] | None = None
        self._is_filling = False

    async def __anext__(self) -> T:
        while self._left:
            row = await (anext(self._rows) if self._short is None else self._next_of(self._short))
            if self._left and not is_lock_row(row):
                self._left -= 1
                return self._convert(row)
        await self.aclose()
        raise StopAsyncIteration

    async def _next_of(self, limit: int) -> Any:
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


def is_lock_row(row: bytes | tuple[bytes, bytes]) -> object:
    return is_lock(row[0] if isinstance(row, tuple) else row)


def short_limit(limit: int | None) -> int | None:
    """Return the limit for the store, which counts locks. A long range is cut off here instead."""
    return None if isinstance(limit, int) and limit > PAGE_ITEMS else limit


async def fill_up(first: Any, read: Reader, limit: int) -> list[Any]:
    """Return the rows of `first`, or of a longer read if locks took up a part of its limit."""
    rows, asked = list(await resolve(first)), limit
    while len(rows) == asked and asked - (locks := len([*filter(is_lock_row, rows)])) < limit:
        rows = list(await resolve(read(limit=(asked := limit + 2 * locks))))
    return rows


class TransactionView(Generic[T]):
    """A view on top of a transaction."""

    def __init__(self, view: View[T], transaction: Any) -> None:
        self._view, self._transaction = view, transaction

    async def _rows(self, prefix: str, start: str, end: str | None, limit: int | None) -> list[Any]:
        """Return the stored pairs of a range, without the keys of locks."""
        read = partial(self._transaction.items, **self._view._range(prefix, start, end))
        found = read(limit=limit)
        rows = await (resolve(found) if limit is None else fill_up(found, read, limit))
        return [*filterfalse(is_lock_row, rows)][:limit]

    async def _pop_first(self) -> tuple[str, T]:
        for row in await self._rows("", "", None, 1):
            del self._transaction[row[0]]
            return self._view._item(row)
        raise KeyError("the view is empty")


class TransactionBase(TransactionView[T]):
    """The operators and ranges of TypedTransaction."""

    if TYPE_CHECKING:  # supplied by TypedTransaction
        get: Any

    def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None, limit: int | None = None
    ) -> Iterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order. See `Transaction.items`."""
        return map(self._view._item, run_blocking(self._rows(prefix, start, end, limit)))

    def __getitem__(self, key: str) -> T:
        if key not in self:
            raise KeyError(key)
        value: T = self.get(key, NO_DEFAULT)
        return value

    def __contains__(self, key: str) -> bool:
        return self._view._key(key) in self._transaction


class AsyncTransactionBase(TransactionView[T]):
    """The ranges of AsyncTypedTransaction."""

    async def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None, limit: int | None = None
    ) -> list[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order. See `Transaction.items`."""
        return [*map(self._view._item, await self._rows(prefix, start, end, limit))]


def allows_none(kind: Any) -> bool:
    """Return whether a type names None as a value, which `Any` does not."""
    return NoneType in get_args(kind)


def is_true(value: Any) -> bool:
    return hasattr(type(value), "__array__") or bool(value)  # an array has no truth value


def key_error(key: object) -> TypeError:
    return TypeError(f"the key must be a str, not {type(key).__name__}")
