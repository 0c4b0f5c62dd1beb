"""AsyncTypedTransaction, and the source of TypedTransaction. Run `make generate` after a change."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar, overload

from dengine._api.transact import AsyncRows
from dengine._api.transact._async import AsyncTransaction
from dengine._api.transact.record import Values
from dengine._api.typed._base import TypedEntry, View
from dengine._api.typed.transactions import AsyncTypedTransactionBase
from dengine._model.arguments import NO_DEFAULT, Duration, LeaseOrId, check_range, pairs_of
from dengine._model.types import public

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

T = TypeVar("T")
R = TypeVar("R")


@public
class AsyncTypedTransaction(AsyncTypedTransactionBase[T]):
    """A transaction on a view, from `AsyncTyped.transact` or `within`. See `AsyncTransaction`."""

    def __init__(self, view: View[T], transaction: Any) -> None:
        self._view = view
        self._transaction: AsyncTransaction = transaction  # or a program's wrapper around one

    # -------------------------------------------------------------------------------------- reads
    @overload
    async def get(self, key: str, default: None = None) -> T | None: ...
    @overload
    async def get(self, key: str, default: R) -> T | R: ...
    async def get(self, key: str, default: object = None) -> Any:
        """Return the key's value, or `default` if the key does not exist."""
        key = self._view._key(key)
        return self._view._decode(key, await self._transaction.get(key), default)

    async def entry(self, key: str) -> TypedEntry[T] | None:
        """Return the key's value with its `mod_revision`, or None. See `AsyncTransaction.entry`."""
        if (found := await self._transaction.entry(key := self._view._key(key))) is None:
            return None
        return TypedEntry(self._view._decode(key, found.value), found.mod_revision, found.revision)

    async def get_many(self, keys: Iterable[str]) -> list[T | None]:
        """Return the values of up to 10,000 keys in one request, with None for a missing key."""
        names = self._view._keys(keys)
        return self._view._decode_many(names, await self._transaction.get_many(names))

    async def items(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRows[tuple[str, T]]:
        """Return the (key, value) pairs of a range in key order. See `AsyncTransaction.items`."""
        found = await self._range(prefix, start, end, limit, reverse, True)
        return self._rows([*found.items()], self._view._item)

    async def values(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRows[T]:
        """Return the values of a range in key order."""
        found = await self._range(prefix, start, end, limit, reverse, True)
        return self._rows([*found.items()], self._view._value)

    async def keys(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncRows[str]:
        """Return the keys of a range, in order. Changing only a value causes no conflict."""
        found = await self._range(prefix, start, end, limit, reverse, False)
        return self._rows([*found], self._view._name)

    async def count(
        self,
        prefix: str = "",
        start: str = "",
        *,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> int:
        """Return the number of keys in a range. This reads them as `keys` does."""
        found = await self._range(prefix, start, end, limit, reverse, False)
        return len(found)

    def _range(
        self,
        prefix: str,
        start: str,
        end: str | None,
        limit: int | None,
        reverse: bool,
        has_values: bool,
    ) -> Awaitable[Values]:
        view = self._view
        of = check_range(
            view._key(prefix), view._bound(start), view._bound(end), limit, reverse, True
        )
        return self._transaction._range(of, has_values)

    # ----------------------------------------------------------------------------- reads and writes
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

    async def popitem(self) -> tuple[str, T]:
        """Return the first key with its value, and delete it at the commit. May raise KeyError."""
        found = await self._range("", "", None, 1, False, True)
        for key, data in found.items():
            item = self._view._item((key, data))
            del self._transaction[key]
            return item
        raise KeyError("the view is empty")

    async def setdefault(self, key: str, default: T) -> T:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        value: T = await self.get(key, NO_DEFAULT)
        if value is not NO_DEFAULT:
            return value
        self[key] = default
        # The value is read back, so that the caller gets a copy, as from every read.
        return await self.get(key, default)

    # ------------------------------------------------------------------------------------- writes
    def put(
        self, key: str, value: T, *, ttl: Duration | None = None, lease: LeaseOrId | None = None
    ) -> None:
        """Set a key when the transaction commits.

        If the transaction has read the key, stored fields that the class does not know are kept.
        """
        view, transaction = self._view, self._transaction
        key = view._prefix + key if type(key) is str else view._key(key)
        stored = transaction._record.seen(key.encode()) if view._codec.merger else None
        if ttl is None and lease is None:  # a call without keywords is quicker
            transaction.put(key, view._codec.encode(key, value, stored))
        else:
            transaction.put(key, view._codec.encode(key, value, stored), ttl=ttl, lease=lease)

    def update(
        self, other: SupportsKeysAndGetItem[str, T] | Iterable[tuple[str, T]] = (), /, **more: T
    ) -> None:
        """Set keys as `dict.update` does, when the transaction commits. See `put`."""
        for key, value in chain(pairs_of(other), more.items()):
            self.put(key, value)

    def add(
        self: AsyncTypedTransaction[int], key: str, n: int = 1, *, ttl: Duration | None = None
    ) -> None:
        """Add `n` to a counter at the commit. See `AsyncTransaction.add` and `AsyncTyped.add`."""
        self._transaction.add(self._view._counter(key), n, ttl=ttl)

    def touch(self, key: str, ttl: Duration | None) -> None:
        """Replace the TTL of a key, if it exists, at the commit. This does not read the key."""
        self._transaction.touch(self._view._key(key), ttl)

    def delete(self, key: str) -> None:
        """Delete a key, if it exists, when the transaction commits. This does not read the key."""
        del self._transaction[self._view._key(key)]

    def delete_range(
        self, prefix: str | None = None, start: str | None = None, end: str | None = None
    ) -> None:
        """Delete the keys that a range has at the commit. See `AsyncTransaction.delete_range`."""
        self._transaction.delete_range(*self._view._bounds_to_delete(prefix, start, end))

    def clear(self) -> None:
        """Delete all keys of the view, except those of locks, when the transaction commits."""
        self._transaction.delete_range(self._view._prefix, b"\0")

    def __setitem__(self, key: str, value: T) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        del self._transaction[self._view._key(key)]
