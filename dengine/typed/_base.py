"""The base classes of typed views: conversions, and what differs between blocking and async."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, KeysView, MutableMapping
from contextlib import closing
from functools import partial
from itertools import chain, filterfalse, islice
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from dengine._model.arguments import check_key_list
from dengine._model.codecs import CodecName, checked_codec
from dengine._model.types import Event, public
from dengine._recipes.interfaces import AsyncRangeIterator, RangeIterator
from dengine._recipes.locks import WAITERS

T = TypeVar("T")
R = TypeVar("R")
Reader = Callable[[], Any]  # returns a new iterator over one range of the store
NO_DEFAULT: Any = object()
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

    def _reader(self, part: str, of: dict[str, Any], limit: int | None, reverse: bool) -> Reader:
        return partial(getattr(self._store, part), **of, limit=limit, reverse=reverse)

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

    def _convert_keys(self, read: Reader) -> RangeIterator[str]:
        def has(name: object) -> bool:
            if not isinstance(name, str) or is_lock(key := self._key(name).encode()):
                return False
            if isinstance(keys, KeysView):  # of a Store, which needs no scan
                return key in keys
            with closing(read()) as again:
                return key in again

        keys = read()
        return Converted(self._name, keys, filterfalse(is_lock, keys), has)

    def _convert_pairs(self, convert: Callable[[Any], R], read: Reader) -> RangeIterator[R]:
        def has(item: object) -> bool:
            with closing(self._convert_pairs(convert, read)) as again:
                return any(each == item for each in again)

        pairs = read()
        return Converted(convert, pairs, (pair for pair in pairs if not is_lock(pair[0])), has)


class Converted(RangeIterator[T]):
    """The converted `rows`, which are those of `source` without the keys of locks.

    `has` answers `in` without consuming them, as callers expect of a mapping's views.
    """

    def __init__(
        self,
        convert: Callable[[Any], T],
        source: RangeIterator[Any],
        rows: Iterator[Any],
        has: Callable[[object], bool],
    ) -> None:
        self._source, self._first = source, list(islice(rows, 1))
        self._is_empty, self._has = not self._first, has
        self._iterator = map(convert, chain(self._first, rows))

    def __iter__(self) -> Iterator[T]:
        return self._iterator

    def __next__(self) -> T:
        return next(self._iterator)

    def __contains__(self, item: object) -> bool:
        return self._has(item)

    def __bool__(self) -> bool:
        return not self._is_empty

    def close(self) -> None:
        self._first.clear()
        self._source.close()


class AsyncTypedBase(View[T]):
    """The iterators of AsyncTyped."""

    def _convert_keys(self, read: Reader) -> AsyncRangeIterator[str]:
        return AsyncConverted(self._name, read())

    def _convert_pairs(self, convert: Callable[[Any], R], read: Reader) -> AsyncRangeIterator[R]:
        return AsyncConverted(convert, read())


class AsyncConverted(AsyncRangeIterator[T]):
    """A range of keys or pairs, converted and without the keys of locks."""

    def __init__(self, convert: Callable[[Any], T], rows: AsyncRangeIterator[Any]) -> None:
        self._convert, self._rows = convert, rows

    async def __anext__(self) -> T:
        while True:
            row = await anext(self._rows)
            if not is_lock(row if isinstance(row, bytes) else row[0]):
                return self._convert(row)

    async def aclose(self) -> None:
        await self._rows.aclose()


class TransactionView(Generic[T]):
    """A view on top of a transaction."""

    def __init__(self, view: View[T], transaction: Any) -> None:
        self._view, self._transaction = view, transaction


class TransactionBase(TransactionView[T]):
    """The operators and ranges of TypedTransaction."""

    if TYPE_CHECKING:  # supplied by TypedTransaction
        get: Any

    def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None
    ) -> Iterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order."""
        found = self._transaction.items(**self._view._range(prefix, start, end))
        return map(self._view._item, (item for item in found if not is_lock(item[0])))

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
        self, prefix: str = "", start: str = "", *, end: str | None = None
    ) -> list[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order."""
        found = await self._transaction.items(**self._view._range(prefix, start, end))
        return [self._view._item(item) for item in found if not is_lock(item[0])]


def key_error(key: object) -> TypeError:
    return TypeError(f"the key must be a str, not {type(key).__name__}")
