"""The reads and the retry loop of `transact`. Run `make generate` after a change."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from typing import Any, Protocol, TypeVar, overload

from dengine._api.transact import (
    NO_DEFAULT,
    AsyncRows,
    AsyncTransactionBase,
    Retries,
    retrying,
)
from dengine._api.transact.record import Read, Record, RevisionGoneError, Values
from dengine._model.arguments import (
    RangeArguments,
    as_bytes,
    check_keys,
    check_range,
    is_empty_range,
)
from dengine._model.interrupts import pass_interrupt
from dengine._model.outcomes import PackedOperations
from dengine._model.types import Bytes, Entry, public
from dengine._system.clock import monotonic
from dengine.errors import LeaseLostError, RequestError

T = TypeVar("T")
Commit = Callable[[PackedOperations, PackedOperations], Awaitable[bool]]


class AsyncReader(Protocol):
    """Reads either from one revision or, on each call, from the latest."""

    @property
    def revision(self) -> int:
        """The latest revision at which a key was read, or 0."""

    async def entry(self, key: bytes) -> Read | None: ...
    async def entries(self, keys: list[bytes]) -> list[Read | None]:
        """Read the keys at one revision."""

    async def range(self, of: RangeArguments) -> list[Read]: ...
    async def keys(self, of: RangeArguments) -> tuple[list[bytes], int]:
        """Return the keys of a range, and the revision at which they were read."""


@public
class AsyncTransaction(AsyncTransactionBase):
    """The object that `AsyncDatabase.transact` passes to its function.

    It has the reads and writes of its store. Await the reads, such as `await t.get(key)`, but not
    the writes, such as `t[key] = value`. A blocking transaction also has `t[key]` and `key in t`.
    Reads see its own writes. When the function returns, these are committed at one revision,
    provided that nothing it read has changed.
    """

    def __init__(self, store: object, reader: AsyncReader, record: Record) -> None:
        self._store = store
        self._reader = reader
        self._record = record

    @overload
    async def get(self, key: Bytes, default: None = None) -> bytes | None: ...
    @overload
    async def get(self, key: Bytes, default: T) -> bytes | T: ...
    async def get(self, key: Bytes, default: object = None) -> object:
        """Return the key's value as bytes, or `default` if the key does not exist."""
        name = as_bytes(key)
        if not self._record.has_key(name):
            try:
                self._record.reads.setdefault(name, await self._reader.entry(name))
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return self._record.value(name, default)

    async def entry(self, key: Bytes) -> Entry | None:
        """Return the key's value with its `mod_revision`, or None.

        If the transaction has changed the key, its `mod_revision` is not known yet, and is 0.
        """
        if (value := await self.get(name := as_bytes(key))) is None:
            return None
        return Entry(value, self._record.mod_revision(name), self._reader.revision)

    async def get_many(self, keys: Iterable[Bytes]) -> list[bytes | None]:
        """Return the values of up to 10,000 keys in one request, with None for a missing key."""
        record = self._record
        names = check_keys(keys)
        if unread := record.unknown(names):
            try:
                record.add_reads(unread, await self._reader.entries(unread))
            except RevisionGoneError as error:
                record.fail_read(error)
        return record.values(names)

    @overload
    async def pop(self, key: Bytes) -> bytes: ...
    @overload
    async def pop(self, key: Bytes, default: T) -> bytes | T: ...
    async def pop(self, key: Bytes, default: object = NO_DEFAULT) -> object:
        """Return the key's value as bytes, and delete the key when the transaction commits.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        name = as_bytes(key)
        if (value := await self.get(name)) is not None:
            del self[name]
            return value
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default

    async def popitem(self) -> tuple[bytes, bytes]:
        """Return the first key that is not a lock's, with its value, and delete it at the commit.

        Raise KeyError if there is none.
        """
        for key, value in await self.items(limit=1, skip_locks=True):
            del self[key]
            return key, value
        raise KeyError("the store is empty")

    async def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        if (value := await self.get(key)) is None:
            self[key] = value = as_bytes(default)
        return value

    async def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
    ) -> AsyncRows[tuple[bytes, bytes]]:
        """Return the (key, value) pairs of a range in key order. See `AsyncDatabase.items`.

        Adding, changing or deleting a key in the range causes a conflict.

        Args:
            limit: At most this many keys. Changes beyond the last of them cause no conflict.
        """
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._rows([*(await self._range(of, True)).items()])

    async def values(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
    ) -> AsyncRows[bytes]:
        """Return the values of a range in key order. See `items`."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._rows([*(await self._range(of, True)).values()])

    async def keys(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
    ) -> AsyncRows[bytes]:
        """Return the keys of a range, in order. Changing only a value causes no conflict."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._rows([*await self._range(of, False)])

    async def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
    ) -> int:
        """Return the number of keys in a range. This reads them as `keys` does."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return len(await self._range(of, False))

    async def _range(self, of: RangeArguments, has_values: bool) -> Values:
        prefix, start, end, limit, reverse, _ = of
        record = self._record
        if limit == 0 or is_empty_range(prefix, start, end):
            return {}
        result = record.known_range(of, has_values)
        count = limit and min(limit + len(record.writes), sys.maxsize)
        try:
            while result is None:
                # The keys of locks are read too, since the comparisons of the commit count them.
                part = prefix, start, end, count, reverse, False
                if has_values:
                    found = await self._reader.range(part)
                    result = record.add_range(of, found, len(found) != count)
                else:
                    keys, revision = await self._reader.keys(part)
                    result = record.add_keys(of, keys, len(keys) != count, revision)
                count = count and 4 * count
        except RevisionGoneError as error:
            record.fail_read(error)
        return result


async def run_async(
    function: Callable[[AsyncTransaction], Awaitable[T]],
    begin: Callable[[], Awaitable[tuple[AsyncReader, bool]]],
    commit: Commit,
    retries: Retries,
) -> T:
    """Run `function` until it commits, and return its result.

    `begin` returns a reader and whether it reads from a single revision. `commit` returns whether
    the comparisons held. Only a conflict causes a retry. Other errors propagate, because
    retrying after an unknown outcome could apply the writes twice. A read whose revision is gone
    counts as a conflict.
    """
    held = None
    try:
        while True:
            retries.ran_at = monotonic()
            record = Record()
            reader, one_revision = await begin()
            try:
                returned = function(AsyncTransaction(retries.backend, reader, record))
                record.result = await AsyncTransaction._checked(returned)
            except Exception as error:
                pass_interrupt(error)
                record.error = error
            record.is_closed = True
            # Dropping the reader ends its pin, so that the commit need not copy what it changes.
            del reader
            try:
                if not record.must_repeat() and (
                    (txn := record.txn(one_revision)) is None
                    or await commit(*txn)
                    or await commit_with_lease(record, retries.backend, commit)
                ):
                    result: T = record.finish()
                    return result
            except RequestError as error:
                if error is not record.error:
                    record.reword(error)
                raise
            finally:
                # The error's traceback refers to the record, which would make a reference cycle.
                record.error = None
            if key_lock := retries.on_conflict(record, asyncio.Lock, asyncio.get_running_loop()):
                held = AsyncExitStack()
                await held.enter_async_context(key_lock)
                held.callback(retrying.set, False)
                retrying.set(True)
            await asyncio.sleep(retries.pause())
    finally:
        if held is not None:
            await held.aclose()


async def commit_with_lease(record: Record, backend: Any, commit: Commit) -> bool:
    """Commit again if the key whose TTL or lease is to be kept has one. Its read did not tell."""
    if (put := record.keeping) is None:
        return False
    asked_ms = int(monotonic() * 1000)
    item = await backend._item(put["key"], "linearizable", None)
    if item is None or item.lease is None or not record.is_as_read(put["key"], item):
        return False
    record.keeping = None
    # This fails if the lease belongs to a TTL, because no put can name such a lease.
    with suppress(LeaseLostError):
        return await commit(record.compare(), [{"put": put | {"lease": item.lease}}])
    # The rest of the TTL is computed in whole milliseconds, as in the store, which rounds down.
    # Otherwise many calls would move the deadline.
    left_ms = round(item.remaining * 1000) - (int(monotonic() * 1000) - asked_ms)
    put["ttl"] = (max(left_ms, 1) + 0.5) / 1000
    return await commit(record.compare(), [{"put": put}])
