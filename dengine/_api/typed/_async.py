"""AsyncTyped, and the source of Typed. Run `make generate` after a change."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the store
from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, overload

from dengine._api.backend._async import AsyncBackend
from dengine._api.interfaces import AsyncRangeIterator, AsyncWatch
from dengine._api.many import Progress
from dengine._api.transact._async import AsyncTransaction
from dengine._api.typed._base import (
    BATCHED,
    AsyncTransactionBase,
    AsyncTypedBase,
    TypedEntry,
    TypedEvent,
    View,
    allows_none,
    is_true,
    key_error,
)
from dengine._api.typed._mirrors import AsyncTypedMirror, with_typed_events
from dengine._model.arguments import (
    MAX_KEYS,
    NO_DEFAULT,
    Duration,
    Fence,
    LeaseOrId,
    check_range,
    pairs_of,
)
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Consistency, public
from dengine._values.codecs import decode_error
from dengine.errors import ArgumentError, ConflictError, RequestError

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

T = TypeVar("T")
R = TypeVar("R")


@public
class AsyncTyped(AsyncTypedBase[T]):
    """The keys under a prefix, with values of one type. Returned by `typed`.

    Keys are str and omit the prefix. Every read returns a new object, so write it back after
    changing it, or use `modify`. Writing a value of the wrong type raises ArgumentError, and
    reading one raises DecodeError. Ranges and watches skip the keys of locks. A blocking view is
    also a MutableMapping. Until iteration begins, its keys and items have set operators, and with a
    Store its ranges have `len`. Both load the range.
    """

    @overload
    async def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    async def get(self, key: str, default: T) -> T: ...
    @overload
    async def get(self, key: str, default: R) -> T | R: ...
    async def get(self, key: str, default: object = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        try:
            key = self._prefix + key
        except TypeError:
            raise key_error(key) from None
        data = await self._get(key)
        try:
            return default if data is None else self._loads(data)
        except Exception as error:
            raise decode_error(key, error) from None

    async def entry(self, key: str) -> TypedEntry[T] | None:
        """Return the key's value with the `mod_revision` that `if_revision` needs, or None."""
        if (found := await self._store.entry(key := self._key(key))) is None:
            return None
        return TypedEntry(self._decode(key, found.value), found.mod_revision, found.revision)

    async def get_many(self, keys: Iterable[str]) -> list[T | None]:
        """Return the values of several keys at one revision, with None for a missing key."""
        names = self._keys(keys)
        return list(map(self._decode, names, await self._store.get_many(names)))

    async def put(
        self,
        key: str,
        value: T,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
    ) -> int:
        """Set a key and return the revision of the write. See `AsyncDatabase.put`."""
        return await self._store.put(
            *self._encode(key, value), if_revision=if_revision, ttl=ttl, lease=lease, fence=fence
        )

    async def delete(
        self, key: str, *, if_revision: int | None = None, fence: Fence | None = None
    ) -> bool:
        """Delete a key and return whether it existed. See `AsyncDatabase.delete`."""
        return await self._store.delete(self._key(key), if_revision=if_revision, fence=fence)

    async def touch(self, key: str, ttl: Duration | None, *, fence: Fence | None = None) -> bool:
        """Replace the key's TTL, and return whether the key exists."""
        return await self._store.touch(self._key(key), ttl, fence=fence)

    async def modify(
        self,
        key: str,
        function: Callable[[T], T],
        *,
        default: T = NO_DEFAULT,
        ttl: Duration | None = None,
        fence: Fence | None = None,
    ) -> T:
        """Atomically replace the key's value with `function(value)`, and return the new value.

        Stored fields that the class does not know are kept.

        Args:
            key: The key, without the prefix.
            function: Returns the new value for the old one. It runs again after a conflict.
            default: If the key is missing, the function gets a copy of this. Without a default,
                KeyError is raised.
            ttl: The key's new time to live. By default, it keeps its TTL or lease.
            fence: A lock, or its (name, token) pair. Write only while that lock is held.
        """

        name = self._key(key)
        codec = self._codec

        async def change(t: AsyncTransaction) -> T:
            data = stored = await t.get(name)
            if data is None:
                if default is NO_DEFAULT:
                    raise KeyError(key)
                data = codec.encode(name, default)
            old = codec.decode(name, data)
            is_complete = not codec.merger or codec.merger.is_complete(data, old)
            new = function(old)
            is_suspect = new is None and is_true(old) and not allows_none(self._kind)
            if is_suspect and codec.encode(name, old) != codec.encode(
                name, codec.decode(name, data)
            ):
                raise ArgumentError(
                    "the function changed its argument but returned None, so nothing was "
                    "written; return the new value"
                )
            t.put(name, codec.encode(name, new, None if is_complete else stored), ttl=ttl)
            if ttl is None and stored is not None:
                t._record.keep_lease(name.encode())
            return new

        return await self._store.transact(change, fence=fence, timeout=None)

    async def transact(
        self,
        function: Callable[[AsyncTypedTransaction[T]], Awaitable[R]],
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> R:
        """Run `function(t)` as a transaction on this view. See `AsyncDatabase.transact`."""
        return await self._store.transact(
            lambda t: function(AsyncTypedTransaction(self, t)), fence=fence, timeout=timeout
        )

    def within(
        self, transaction: AsyncTransaction | AsyncTypedTransaction[Any]
    ) -> AsyncTypedTransaction[T]:
        """Return this view's part of a transaction, so that several views can change atomically.

        Raises ArgumentError unless the transaction is of the store or client that made this view.
        """
        inner = getattr(transaction, "_transaction", transaction)
        if not isinstance(inner, AsyncTransaction) or inner._store is not self._store:
            raise ArgumentError(
                "`within` takes a transaction of the store or client that made this view; get both "
                "from the same object"
            )
        return AsyncTypedTransaction(self, inner)

    def items(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range. See `AsyncDatabase.items`.

        After a DecodeError, the iterator continues with the next key.
        """
        read = partial(self._store.items, **self._range(prefix, start, end), reverse=reverse)
        return self._convert_items(read, limit)

    def keys(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[str]:
        """Return the keys of a range, in order."""
        read = partial(self._store.keys, **self._range(prefix, start, end), reverse=reverse)
        return self._convert_keys(read, limit)

    def values(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRangeIterator[T]:
        """Return the values of a range, in key order."""
        read = partial(self._store.items, **self._range(prefix, start, end), reverse=reverse)
        return self._convert_pairs(lambda item: self._item(item)[1], read, limit)

    async def count(self, prefix: str = "", start: str = "", *, end: str | None = None) -> int:
        """Return the number of keys in a range, without the keys of locks."""
        if isinstance(self._store, AsyncBackend):  # a wrapper has only the public methods
            of = check_range(**self._range(prefix, start, end), limit=None, reverse=False)
            return await self._store._count_without_locks(of)
        count = 0
        async for _ in self.keys(prefix, start, end=end):
            count += 1
        return count

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        previous: bool = False,
        timeout: float | None = None,
    ) -> AsyncTypedWatch[T]:
        """Watch a key, a prefix or the whole view. See `AsyncDatabase.watch`."""
        if key is None:
            prefix = self._key(prefix or "")
        else:  # the store rejects a key together with a prefix
            key = self._key(key)
        watch = self._store.watch(
            key, prefix=prefix, since=since, previous=previous, timeout=timeout
        )
        return AsyncTypedWatch(self, watch)

    def mirror(
        self,
        *,
        on_change: Callable[[TypedEvent[T]], object] | None = None,
        consistency: Consistency | None = None,
    ) -> AsyncTypedMirror[T]:
        """Return a live, read-only dict of the view's keys. See `AsyncDatabase.mirror`.

        `on_change` is not told of a value of the wrong type, which is logged instead.
        """
        callback = with_typed_events(self, on_change)
        mirror = self._store.mirror(self._prefix, on_change=callback, consistency=consistency)
        return AsyncTypedMirror(self, mirror)

    @overload
    async def pop(self, key: str) -> T: ...
    @overload
    async def pop(self, key: str, default: T) -> T: ...
    @overload
    async def pop(self, key: str, default: R) -> T | R: ...
    async def pop(self, key: str, default: object = NO_DEFAULT) -> Any:
        """Delete a key and return its value. Only one of several concurrent callers gets it."""
        return await self.transact(lambda t: t.pop(key, default))

    async def popitem(self) -> tuple[str, T]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        while True:
            with suppress(ConflictError):  # other callers were faster for a whole minute
                return await self.transact(lambda t: t._pop_first())

    async def setdefault(self, key: str, default: T) -> T:
        """Return the key's value, after atomically setting it to `default` if it has none."""

        async def fill(t: AsyncTypedTransaction[T]) -> T:
            value: T = await t.get(key, NO_DEFAULT)
            if value is not NO_DEFAULT:
                return value
            t[key] = default
            return await t.get(key, default)  # a copy, like every read

        return await self.transact(fill)

    async def update(
        self, other: SupportsKeysAndGetItem[str, T] | Iterable[tuple[str, T]] = (), /, **more: T
    ) -> None:
        """Set keys as `dict.update` does. If a pair fails, those before it stay written.

        A mapping, list or tuple, or the `items()` of a dict, is written in batches. Other iterables
        may read what they have yielded, so they get one write for each pair.

        Once a pair is written, a rejected one raises PartialWriteError, and any other failure of
        the store raises OutcomeUnknownError.
        """
        is_batched = isinstance(other, BATCHED)
        pairs: list[tuple[str, bytes]] = []
        with Progress("written") as progress:
            try:
                for key, value in chain(pairs_of(other), more.items()):
                    pairs.append(self._encode(key, value))
                    if not is_batched or len(pairs) == MAX_KEYS:
                        full = pairs
                        pairs = []  # first, so that they are not written again after an error
                        await self._write(full, progress)
            except Exception as error:
                pass_interrupt(error)
                await self._write(pairs, progress)
                error.add_note("The pairs that came before this error may have been written.")
                raise
            await self._write(pairs, progress)

    async def _write(self, pairs: list[tuple[str, bytes]], progress: Progress) -> None:
        """Write in one batch. If that is refused, find the limit or the bad pair by halving."""
        if len(pairs) == 1:
            key, value = pairs[0]
            try:
                await self._store.put(key, value)
            except RequestError as error:  # a proxy refuses some keys in a path, but not in a batch
                if type(error) is not RequestError:
                    raise
                async with self._store.batch() as batch:
                    batch[key] = value
            progress.count += 1
        elif pairs:
            with suppress(RequestError, UnicodeError):
                async with self._store.batch() as batch:
                    for key, value in pairs:
                        batch[key] = value
                progress.count += len(pairs)
                return
            await self._write(pairs[: len(pairs) // 2], progress)
            await self._write(pairs[len(pairs) // 2 :], progress)

    async def clear(self) -> None:
        """Delete all keys under the prefix, except those of locks."""
        await self._store.delete_range(self._prefix, b"\0")


@public
class AsyncTypedTransaction(AsyncTransactionBase[T]):
    """A transaction on a view, from `AsyncTyped.transact` or `within`. See `AsyncTransaction`."""

    @overload
    async def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    async def get(self, key: str, default: R) -> T | R: ...
    async def get(self, key: str, default: object = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        key = self._view._key(key)
        return self._view._decode(key, await self._transaction.get(key), default)

    def put(
        self, key: str, value: T, *, ttl: Duration | None = None, lease: LeaseOrId | None = None
    ) -> None:
        """Set a key when the transaction commits.

        If the transaction has read the key, stored fields that the class does not know are kept.
        """
        key = self._view._key(key)
        codec = self._view._codec
        stored = self._transaction._record.seen(key.encode()) if codec.merger else None
        self._transaction.put(key, codec.encode(key, value, stored), ttl=ttl, lease=lease)

    def delete(self, key: str) -> None:
        """Delete a key, if it exists, when the transaction commits. This does not read the key."""
        del self[key]

    @overload
    async def pop(self, key: str) -> T: ...
    @overload
    async def pop(self, key: str, default: R) -> T | R: ...
    async def pop(self, key: str, default: object = NO_DEFAULT) -> Any:
        """Return the key's value, and delete the key when the transaction commits.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        if (value := await self.get(key, NO_DEFAULT)) is not NO_DEFAULT:
            del self[key]
            return value
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default

    def __setitem__(self, key: str, value: T) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        del self._transaction[self._view._key(key)]


@public
class AsyncTypedWatch(Generic[T]):
    """An iterator of `TypedEvent`, as returned by `AsyncTyped.watch`. See `AsyncWatch`."""

    def __init__(self, view: View[T], watch: AsyncWatch) -> None:
        self._view = view
        self._watch = watch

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
