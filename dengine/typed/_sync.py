"""Typed, the view of a blocking store or client."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, MutableMapping
from itertools import filterfalse
from operator import itemgetter
from typing import Any, Generic, Self, TypeVar, overload

from dengine._model.arguments import Duration
from dengine._model.codecs import decode_error
from dengine._model.types import public
from dengine._recipes.interfaces import Watch
from dengine.typed._base import NO_DEFAULT, TransactionView, TypedEvent, View, is_lock, key_error

T = TypeVar("T")
R = TypeVar("R")


@public
class Typed(View[T], MutableMapping[str, T]):
    """A dict of the keys under a prefix, with values of one type. Returned by `typed`.

    Keys are str and omit the prefix. Every read returns a new object, so write it back after
    changing it, or use `modify`. Writing a value of the wrong type raises ArgumentError, and
    reading one raises DecodeError. Ranges and watches skip the keys of locks.
    """

    @overload
    def get(self, key: str, default: None = None, /) -> T | None: ...
    @overload
    def get(self, key: str, default: T, /) -> T: ...
    @overload
    def get(self, key: str, default: R, /) -> T | R: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        try:
            key = self._prefix + key
        except TypeError:
            raise key_error(key) from None
        data = self._get(key)
        try:
            return default if data is None else self._loads(data)
        except Exception as error:
            raise decode_error(key, error) from error

    def get_many(self, keys: Iterable[str]) -> list[T | None]:
        """Return the values of several keys at one revision, with None for a missing key."""
        names = self._keys(keys)
        return list(map(self._decode, names, self._store.get_many(names)))

    def put(
        self,
        key: str,
        value: T,
        *,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
    ) -> int:
        """Set a key and return the revision of the write. See `Store.put`."""
        return int(self._store.put(*self._encode(key, value), ttl=ttl, lease=lease, fence=fence))

    def delete(self, key: str, *, fence: Any = None) -> bool:
        """Delete a key and return whether it existed."""
        return bool(self._store.delete(self._key(key), fence=fence))

    def touch(self, key: str, ttl: Duration | None) -> bool:
        """Replace the key's TTL, and return whether the key exists. See `Store.touch`."""
        return bool(self._store.touch(self._key(key), ttl))

    def modify(
        self,
        key: str,
        function: Callable[[T], T],
        *,
        default: T = NO_DEFAULT,
        ttl: Duration | None = None,
    ) -> T:
        """Atomically replace the key's value with `function(value)`, and return the new value.

        The function runs again after a conflict. For a missing key it gets a copy of `default`;
        without one, KeyError is raised. Like every write, this replaces the key's TTL.
        """

        def change(t: TypedTransaction[T]) -> T:
            old = (
                t[key]
                if key in t or default is NO_DEFAULT
                else self._decode(*self._encode(key, default))
            )
            t.put(key, new := function(old), ttl=ttl)
            return new

        return self.transact(change)

    def transact(
        self,
        function: Callable[[TypedTransaction[T]], R],
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> R:
        """Run `function(t)` as a transaction on this view. See `Store.transact`."""
        result: R = self._store.transact(
            lambda t: function(TypedTransaction(self, t)), fence=fence, timeout=timeout
        )
        return result

    def items(  # type: ignore[override]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range. See `Store.items`.

        After a DecodeError, the iterator continues with the next key.
        """
        found = self._store.items(**self._range(prefix, start, end), limit=limit, reverse=reverse)
        return map(self._item, (item for item in found if not is_lock(item[0])))

    def keys(  # type: ignore[override]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[str]:
        """Return the keys of a range, in order."""
        found = self._store.keys(**self._range(prefix, start, end), limit=limit, reverse=reverse)
        return map(self._name, filterfalse(is_lock, found))

    def values(  # type: ignore[override]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[T]:
        """Return the values of a range, in key order."""
        return map(itemgetter(1), self.items(prefix, start, end=end, limit=limit, reverse=reverse))

    def count(self, prefix: str = "", start: str = "", *, end: str | None = None) -> int:
        """Return the number of keys in a range, including any keys of locks, as `len` does."""
        return int(self._store.count(**self._range(prefix, start, end)))

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        timeout: float | None = None,
    ) -> TypedWatch[T]:
        """Watch a key, a prefix or the whole view. See `Store.watch`."""
        return TypedWatch(
            self, self._store.watch(**self._watched(key, prefix), since=since, timeout=timeout)
        )

    @overload
    def pop(self, key: str, /) -> T: ...
    @overload
    def pop(self, key: str, default: T, /) -> T: ...
    @overload
    def pop(self, key: str, default: R, /) -> T | R: ...
    def pop(self, key: str, default: Any = NO_DEFAULT) -> Any:
        """Delete a key and return its value. Only one of several concurrent callers gets it."""

        def take(t: TypedTransaction[T]) -> Any:
            if key not in t and default is not NO_DEFAULT:
                return default
            value = t[key]
            del t[key]
            return value

        return self.transact(take)

    def popitem(self) -> tuple[str, T]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        missing = object()
        for key in self:
            value: Any = self.pop(key, missing)
            if value is not missing:
                return key, value
        raise KeyError("the view is empty")

    def setdefault(self, key: str, default: T) -> T:
        """Return the key's value, after atomically setting it to `default` if it has none."""

        def fill(t: TypedTransaction[T]) -> T:
            if key not in t:
                t[key] = default
            return t[key]

        return self.transact(fill)

    def clear(self) -> None:
        """Delete all keys under the prefix, except those of locks."""
        self._store.delete_range(self._prefix, b"\0")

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
        return self.keys()

    def __len__(self) -> int:
        return self.count()


@public
class TypedTransaction(TransactionView[T]):
    """The dict-like object that `Typed.transact` passes to its function. See `Transaction`."""

    @overload
    def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    def get(self, key: str, default: R) -> T | R: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        key = self._view._key(key)
        return self._view._decode(key, self._transaction.get(key), default)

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


@public
class TypedWatch(Generic[T]):
    """An iterator of `TypedEvent`, as returned by `Typed.watch`. See `Watch`."""

    def __init__(self, view: View[T], watch: Watch) -> None:
        self._view, self._watch = view, watch

    @property
    def revision(self) -> int:
        """The revision to resume from."""
        return self._watch.revision

    def close(self) -> None:
        """End the watch."""
        self._watch.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> TypedEvent[T]:
        while (event := self._view._event(next(self._watch))) is None:
            pass
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
