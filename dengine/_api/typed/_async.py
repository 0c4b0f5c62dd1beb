"""AsyncTyped, and the source of Typed. Run `make generate` after a change."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the store
from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from itertools import chain
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, overload

from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch
from dengine._api.many import Progress
from dengine._api.transact._async import AsyncTransaction
from dengine._api.typed._base import (
    AsyncTypedBase,
    TypedEntry,
    TypedEvent,
    TypedPage,
    View,
    allows_none,
    is_true,
    key_error,
)
from dengine._api.typed._mirrors import AsyncTypedMirror, with_typed_events
from dengine._api.typed._ranges import (
    async_converted_items,
    async_converted_keys,
    async_converted_values,
)
from dengine._api.typed.transactions._async import AsyncTypedTransaction
from dengine._model.arguments import MAX_KEYS, NO_DEFAULT, Duration, Fence, LeaseOrId, pairs_of
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Consistency, public
from dengine._values.codecs import decode_error
from dengine.errors import ArgumentError, ConflictError, RequestError

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

T = TypeVar("T")
R = TypeVar("R")
# Iterating over these types cannot call the store.
CONTAINERS: tuple[type, ...] = Mapping, list, tuple, type({}.items())
UPDATE_BYTES = 16 << 20  # of the values that `update` collects before it writes them


@public
class AsyncTyped(AsyncTypedBase[T]):
    """The keys under a prefix, with values of one type. Returned by `typed`.

    Keys are str and omit the prefix. Every read returns a new object, so write it back after
    changing it, or use `modify`. Writing a value of the wrong type raises ArgumentError, and
    reading one raises DecodeError. Options mean what they do for the store. Ranges and watches skip
    the keys of locks. A blocking view is also a MutableMapping. Until iteration begins, its keys
    and items have set operators, which load the range, and with a Store its ranges have `len`.
    """

    @overload
    async def get(
        self,
        key: str,
        default: None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> T | None: ...
    @overload
    async def get(
        self,
        key: str,
        default: T,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> T: ...
    @overload
    async def get(
        self,
        key: str,
        default: R,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> T | R: ...
    # The options are keyword-only in the overloads alone, because Python calls a function more
    # quickly if it has no keyword-only parameter.
    async def get(
        self,
        key: str,
        default: object = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        try:
            key = self._prefix + key
        except TypeError:
            raise key_error(key) from None
        if consistency is None and timeout is None:
            data = await self._get(key)
        else:
            data = await self._get(key, consistency=consistency, timeout=timeout)
        try:
            return default if data is None else self._loads(data)
        except Exception as error:
            raise decode_error(key, error) from None

    async def entry(
        self, key: str, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> TypedEntry[T] | None:
        """Return the key's value with the `mod_revision` that `if_revision` needs, or None."""
        key = self._key(key)
        found = await self._store.entry(key, consistency=consistency, timeout=timeout)
        if found is None:
            return None
        value, mod_revision, revision = found
        return TypedEntry(self._codec.decode(key, value), mod_revision, revision)

    async def get_many(
        self,
        keys: Iterable[str],
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> list[T | None]:
        """Return the values of several keys at one revision, with None for a missing key."""
        names = self._keys(keys)
        found = await self._store.get_many(names, consistency=consistency, timeout=timeout)
        return self._decode_many(names, found)

    async def put(
        self,
        key: str,
        value: T,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Set a key and return the revision of the write. See `AsyncDatabase.put`."""
        key = self._key(key)
        return await self._store.put(
            key,
            self._codec.encode(key, value),
            if_revision=if_revision,
            ttl=ttl,
            lease=lease,
            fence=fence,
            timeout=timeout,
        )

    async def delete(
        self,
        key: str,
        *,
        if_revision: int | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Delete a key and return whether it existed. See `AsyncDatabase.delete`."""
        try:
            key = self._prefix + key
        except TypeError:
            raise key_error(key) from None
        return await self._store.delete(key, if_revision=if_revision, fence=fence, timeout=timeout)

    async def add(
        self: AsyncTyped[int],
        key: str,
        n: int = 1,
        *,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Atomically add `n` to a counter and return its new value. See `AsyncDatabase.add`.

        Raises ArgumentError unless the view has the type `int` and the codec "json".
        """
        return await self._store.add(self._counter(key), n, ttl=ttl, fence=fence, timeout=timeout)

    async def touch(
        self,
        key: str,
        ttl: Duration | None,
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Replace the key's TTL, and return whether the key exists."""
        return await self._store.touch(self._key(key), ttl, fence=fence, timeout=timeout)

    async def modify(
        self,
        key: str,
        function: Callable[[T], T],
        *,
        default: T = NO_DEFAULT,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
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
            timeout: As in `transact`.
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
            data = codec.encode(name, new, None if is_complete else stored)
            if ttl is None and stored is not None:
                t._record.put_with_same_lease(name.encode(), data)
            else:
                t.put(name, data, ttl=ttl)
            return new

        return await self._store.transact(change, fence=fence, timeout=timeout)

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

    def batch(
        self,
        *,
        if_revisions: Mapping[str, int] | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> AsyncTypedBatch[T]:
        """Return a batch, whose changes are written atomically when its block ends.

        See `AsyncDatabase.batch`. Other views can add to it through `within`.
        """
        if isinstance(if_revisions, Mapping):  # the store rejects anything else
            if_revisions = {self._key(key): revision for key, revision in if_revisions.items()}
        batch = self._store.batch(if_revisions=if_revisions, fence=fence, timeout=timeout)
        return AsyncTypedBatch(self, batch)

    @overload
    def within(
        self, transaction: AsyncTransaction | AsyncTypedTransaction[Any]
    ) -> AsyncTypedTransaction[T]: ...
    @overload
    def within(self, transaction: AsyncBatch | AsyncTypedBatch[Any]) -> AsyncTypedBatch[T]: ...
    def within(self, transaction: object) -> AsyncTypedTransaction[T] | AsyncTypedBatch[T]:
        """Return this view's part of a transaction or batch, so that several change atomically.

        Raises ArgumentError unless that belongs to the store or client that made this view.
        """
        inner: Any = getattr(transaction, "_transaction", transaction)
        if type(inner) is AsyncTransaction and inner._store is self._store:
            return AsyncTypedTransaction(self, inner)
        inner = getattr(inner, "_batch", inner)
        if isinstance(inner, AsyncBatch) and getattr(inner, "_store", None) is self._store:
            return AsyncTypedBatch(self, inner)
        raise ArgumentError(
            "`within` takes a transaction or a batch of the store or client that made this view; "
            "get both from the same object"
        )

    def items(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[tuple[str, T]]:
        """Return the (key, value) pairs of a range. See `AsyncDatabase.items`.

        After a DecodeError, the iterator continues with the next key.
        """
        rows = self._store.items(
            self._key(prefix),
            self._bound(start),
            end=self._bound(end),
            limit=limit,
            reverse=reverse,
            skip_locks=True,
            consistency=consistency,
            timeout=timeout,
        )
        return async_converted_items(self._item, rows)

    def keys(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[str]:
        """Return the keys of a range, in order."""
        rows = self._store.keys(
            self._key(prefix),
            self._bound(start),
            end=self._bound(end),
            limit=limit,
            reverse=reverse,
            skip_locks=True,
            consistency=consistency,
            timeout=timeout,
        )
        return async_converted_keys(self._name, rows, self._prefix)

    def values(  # type: ignore[override,unused-ignore]
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[T]:
        """Return the values of a range, in key order."""
        rows = self._store.items(
            self._key(prefix),
            self._bound(start),
            end=self._bound(end),
            limit=limit,
            reverse=reverse,
            skip_locks=True,
            consistency=consistency,
            timeout=timeout,
        )
        return async_converted_values(self._value, rows)

    async def count(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> int:
        """Return the number of keys in a range."""
        return await self._store.count(
            self._key(prefix),
            self._bound(start),
            end=self._bound(end),
            limit=limit,
            reverse=reverse,
            skip_locks=True,
            consistency=consistency,
            timeout=timeout,
        )

    async def scan(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> TypedPage[T]:
        """Return one page of a range. See `AsyncDatabase.scan`."""
        items, revision, bound = await self._store.scan(
            self._key(prefix),
            self._bound(start),
            end=self._bound(end),
            limit=limit,
            reverse=reverse,
            skip_locks=True,
            consistency=consistency,
            timeout=timeout,
        )
        rest = (
            None if bound is None else bound[self._prefix_bytes :].decode(errors="surrogateescape")
        )
        return TypedPage([*map(self._item, items)], revision, rest)

    async def delete_range(
        self,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Delete the keys of a range, and return their number. See `AsyncDatabase.delete_range`."""
        bounds = self._bounds_to_delete(prefix, start, end)
        return await self._store.delete_range(*bounds, limit, fence=fence, timeout=timeout)

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        start: str | None = None,
        end: str | None = None,
        since: int | None = None,
        previous: bool = False,
        timeout: float | None = None,
    ) -> AsyncTypedWatch[T]:
        """Watch a key, a range or the whole view. See `AsyncDatabase.watch`."""
        if key is None:
            prefix = self._key(prefix or "")
        else:  # the store rejects a key together with a range
            key = self._key(key)
        watch = self._store.watch(
            key,
            prefix=prefix,
            start=self._bound(start) or None,
            end=self._bound(end) or None,
            since=since,
            previous=previous,
            timeout=timeout,
        )
        return AsyncTypedWatch(self, watch)

    def mirror(
        self,
        prefix: str = "",
        *,
        on_change: Callable[[TypedEvent[T]], object] | None = None,
        consistency: Consistency | None = None,
    ) -> AsyncTypedMirror[T]:
        """Return a live, read-only dict of the keys with `prefix`. See `AsyncDatabase.mirror`.

        `on_change` is not told of a value of the wrong type, which is logged instead.
        """
        callback = with_typed_events(self, on_change)
        mirror = self._store.mirror(self._key(prefix), on_change=callback, consistency=consistency)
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
            # A ConflictError means that other callers were faster for a whole minute. Try again.
            with suppress(ConflictError):
                return await self.transact(lambda t: t.popitem())

    async def setdefault(self, key: str, default: T) -> T:
        """Return the key's value, after atomically setting it to `default` if it has none."""
        return await self.transact(lambda t: t.setdefault(key, default))

    async def update(
        self, other: SupportsKeysAndGetItem[str, T] | Iterable[tuple[str, T]] = (), /, **more: T
    ) -> None:
        """Set keys as `dict.update` does, in batches. If a pair fails, those before it are written.

        If the iterable uses a blocking store in this thread, the pairs that it has yielded are
        written first. So it sees them, but makes the batches smaller.

        Once a pair is written, a rejected one raises PartialWriteError, and any other failure of
        the store raises OutcomeUnknownError.
        """
        pairs: list[tuple[str, bytes]] = []
        size = 0
        failure: Exception | None = None

        async def write() -> None:
            nonlocal size, failure
            # The pairs are taken before the write, so that they are never written twice. The list
            # stays the same object, since a validator or a signal handler that uses the store runs
            # this function while the loop below is about to append to it.
            full, pairs[:], size = pairs[:], (), 0
            try:
                await self._write(full, progress)
            except Exception as error:
                # The error is kept, because the iterable may catch it if one of its own calls to
                # the store has caused this write.
                failure = error
                raise

        is_lazy = not isinstance(other, CONTAINERS)
        with Progress("written") as progress, self._deferring(write, is_lazy) as may_collect:
            encode = self._codec.encode
            most = MAX_KEYS if may_collect else 1
            try:
                for key, value in chain(pairs_of(other), more.items()):
                    data = encode(key := self._key(key), value)
                    if failure is not None:
                        break
                    pairs.append((key, data))
                    size += len(data)
                    if len(pairs) == most or size > UPDATE_BYTES:
                        await write()
                if failure is not None:
                    raise failure
            except BaseException as error:
                with suppress(AttributeError):  # a frozen dataclass takes no notes
                    error.add_note("The pairs that came before this error may have been written.")
                # The iterable may have taken its pairs out of a queue, so they are written even
                # after an exit or an interrupt. A failure of that write must not cancel these.
                try:
                    await write()
                except Exception:
                    pass_interrupt(error)
                    if isinstance(error, Exception):
                        raise
                pass_interrupt(error)
                raise
            finally:
                # The error's traceback refers to this frame, which would make a reference cycle.
                failure = None
            await write()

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
class AsyncTypedBatch(Generic[T]):
    """A batch of a view, from `AsyncTyped.batch` or `within`. See `AsyncBatch`."""

    def __init__(self, view: View[T], batch: AsyncBatch) -> None:
        self._view = view
        self._batch = batch

    @property
    def revision(self) -> int:
        """The revision at which the batch was committed, or 0 if nothing was written."""
        return self._batch.revision

    def __setitem__(self, key: str, value: T) -> None:
        """Add a put to the batch."""
        key = self._view._key(key)
        self._batch[key] = self._view._codec.encode(key, value)

    def __delitem__(self, key: str) -> None:
        """Add a delete to the batch. Deleting a missing key is not an error."""
        del self._batch[self._view._key(key)]

    def __len__(self) -> int:
        """Return the number of changes in the batch, also those of other views."""
        return len(self._batch)

    async def __aenter__(self) -> Self:
        await self._batch.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._batch.__aexit__(kind, error, trace)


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
