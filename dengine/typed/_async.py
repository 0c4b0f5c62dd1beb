"""AsyncTyped, the view of an Engine or AsyncClient."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the store
from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import Any, Generic, Self, TypeVar, overload

from dengine._model.arguments import Duration
from dengine._model.types import public
from dengine._recipes.interfaces import AsyncRangeIterator, AsyncWatch
from dengine.typed._base import NO_DEFAULT, TransactionView, TypedEvent, View, is_lock

T = TypeVar("T")
R = TypeVar("R")


@public
class AsyncTyped(View[T]):
    """The keys under a prefix, with values of one type. It has the methods of `Typed`, awaited."""

    @overload
    async def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    async def get(self, key: str, default: R) -> T | R: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        key = self._key(key)
        return self._decode(key, await self._get(key), default)

    async def get_many(self, keys: Iterable[str]) -> list[T | None]:
        """Return the values of several keys at one revision, with None for a missing key."""
        names = self._keys(keys)
        return list(map(self._decode, names, await self._store.get_many(names)))

    async def put(
        self,
        key: str,
        value: T,
        *,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
    ) -> int:
        """Set a key and return the revision of the write."""
        return int(
            await self._store.put(*self._encode(key, value), ttl=ttl, lease=lease, fence=fence)
        )

    async def delete(self, key: str, *, fence: Any = None) -> bool:
        """Delete a key and return whether it existed."""
        return bool(await self._store.delete(self._key(key), fence=fence))

    async def touch(self, key: str, ttl: Duration | None) -> bool:
        """Replace the key's TTL, and return whether the key exists."""
        return bool(await self._store.touch(self._key(key), ttl))

    async def modify(
        self,
        key: str,
        function: Callable[[T], T],
        *,
        default: T = NO_DEFAULT,
        ttl: Duration | None = None,
    ) -> T:
        """Atomically replace the key's value with `function(value)`. See `Typed.modify`."""

        async def change(t: AsyncTypedTransaction[T]) -> T:
            old: T = await t.get(key, NO_DEFAULT)
            if old is NO_DEFAULT:
                if default is NO_DEFAULT:
                    raise KeyError(key)
                old = self._decode(*self._encode(key, default))
            t.put(key, new := function(old), ttl=ttl)
            return new

        return await self.transact(change)

    async def transact(
        self,
        function: Callable[[AsyncTypedTransaction[T]], Awaitable[R]],
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> R:
        """Await `function(t)` as a transaction on this view. See `Engine.transact`."""
        result: R = await self._store.transact(
            lambda t: function(AsyncTypedTransaction(self, t)), fence=fence, timeout=timeout
        )
        return result

    def items(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range, for `async for` or `await`."""
        return Converted(
            self._item,
            self._store.items(**self._range(prefix, start, end), limit=limit, reverse=reverse),
        )

    def keys(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[str]:
        """Return the keys of a range, in order."""
        return Converted(
            self._name,
            self._store.keys(**self._range(prefix, start, end), limit=limit, reverse=reverse),
        )

    def values(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[T]:
        """Return the values of a range, in key order."""
        return Converted(
            lambda item: self._item(item)[1],
            self._store.items(**self._range(prefix, start, end), limit=limit, reverse=reverse),
        )

    async def count(self, prefix: str = "", start: str = "", *, end: str | None = None) -> int:
        """Return the number of keys in a range, including any keys of locks."""
        return int(await self._store.count(**self._range(prefix, start, end)))

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        timeout: float | None = None,
    ) -> AsyncTypedWatch[T]:
        """Watch a key, a prefix or the whole view. See `Engine.watch`."""
        return AsyncTypedWatch(
            self, self._store.watch(**self._watched(key, prefix), since=since, timeout=timeout)
        )

    async def clear(self) -> None:
        """Delete all keys under the prefix, except those of locks."""
        await self._store.delete_range(self._prefix, b"\0")


@public
class AsyncTypedTransaction(TransactionView[T]):
    """The object that `AsyncTyped.transact` passes to its function. See `AsyncTransaction`."""

    @overload
    async def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    async def get(self, key: str, default: R) -> T | R: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        key = self._view._key(key)
        return self._view._decode(key, await self._transaction.get(key), default)

    async def items(
        self, prefix: str = "", start: str = "", *, end: str | None = None
    ) -> list[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order."""
        found = await self._transaction.items(**self._view._range(prefix, start, end))
        return [self._view._item(item) for item in found if not is_lock(item[0])]


@public
class AsyncTypedWatch(Generic[T]):
    """An async iterator of `TypedEvent`, as returned by `AsyncTyped.watch`. See `AsyncWatch`."""

    def __init__(self, view: View[T], watch: AsyncWatch) -> None:
        self._view, self._watch = view, watch

    @property
    def revision(self) -> int:
        """The revision to resume from."""
        return self._watch.revision

    async def aclose(self) -> None:
        """End the watch."""
        await self._watch.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TypedEvent[T]:
        while (event := self._view._event(await anext(self._watch))) is None:
            pass
        return event

    async def __aenter__(self) -> Self:
        await self._watch.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Converted(AsyncRangeIterator[T]):
    """A range of keys or pairs, converted and without the keys of locks."""

    def __init__(self, convert: Callable[[Any], T], rows: AsyncRangeIterator[Any]) -> None:
        self._convert, self._rows = convert, rows

    async def __anext__(self) -> T:
        while True:
            row = await anext(self._rows)
            if not is_lock(row if isinstance(row, bytes) else row[0]):
                return self._convert(row)

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._all().__await__()

    async def _all(self) -> list[T]:
        return [each async for each in self]
