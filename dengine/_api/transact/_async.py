"""The reads and the retry loop of `transact`. Run `make generate` after a change."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from typing import Any, Protocol, TypeVar, overload

from dengine._api.transact import (
    NO_DEFAULT,
    AsyncTransactionBase,
    Bounds,
    KeyValue,
    Read,
    Record,
    Retries,
    RevisionGoneError,
    retrying,
)
from dengine._model.arguments import as_bytes, check_range
from dengine._model.interrupts import pass_interrupt
from dengine._model.outcomes import Operations
from dengine._model.types import Bytes, public
from dengine._system.clock import monotonic
from dengine.errors import LeaseLostError

T = TypeVar("T")


class AsyncReader(Protocol):
    """Reads either from one revision or, on each call, from the latest."""

    async def entry(self, key: bytes) -> Read | None: ...
    async def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]: ...


@public
class AsyncTransaction(AsyncTransactionBase):
    """The object that `AsyncDatabase.transact` passes to its function.

    Read with `await t.get(key)` and `await t.items(prefix)`, and write with `t[key] = value` and
    `del t[key]`. A blocking transaction also has `t[key]` and `key in t`. Reads see its own writes.
    When the function returns, these are committed at one revision, provided that nothing it read
    has changed.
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

    async def pop(self, key: Bytes, default: Any = NO_DEFAULT) -> Any:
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

    async def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        """Return the (key, value) pairs of a range in key order. See `AsyncDatabase.items`.

        Args:
            limit: At most this many keys. Changes after the last of them cause no conflict.
        """
        prefix, start, end, _, _ = check_range(prefix, start, end or b"", limit, False)
        bounds = prefix, start, end
        if self._record.needs_range(bounds, limit):
            count = self._record.to_read(limit)
            try:
                found = await self._reader.range(bounds, count)
                bounds = self._record.add_range(bounds, found, count)
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return self._record.items(bounds, limit)


async def run_async(
    function: Callable[[AsyncTransaction], Awaitable[T]],
    begin: Callable[[], Awaitable[tuple[AsyncReader, bool]]],
    commit: Callable[[Operations, Operations], Awaitable[bool]],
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
                record.result = await function(AsyncTransaction(retries.backend, reader, record))
            except Exception as error:
                pass_interrupt(error)
                record.error = error
            record.is_closed = True
            del reader  # ends its pin, so that the commit need not copy what it changes
            try:
                if not record.must_repeat() and (
                    (txn := record.txn(one_revision)) is None
                    or await commit(*txn)
                    or await commit_with_lease(record, retries.backend, commit)
                ):
                    result: T = record.finish()
                    return result
            finally:
                record.error = None  # its traceback refers to the record
            if key_lock := retries.on_conflict(record, asyncio.Lock, asyncio.get_running_loop()):
                held = AsyncExitStack()
                await held.enter_async_context(key_lock)
                held.callback(retrying.set, False)
                retrying.set(True)
            await asyncio.sleep(retries.pause())
    finally:
        if held is not None:
            await held.aclose()


async def commit_with_lease(
    record: Record, backend: Any, commit: Callable[[Operations, Operations], Awaitable[bool]]
) -> bool:
    """Commit again if the key whose TTL or lease is to be kept has one. Its read did not tell."""
    if (put := record.keeping) is None:
        return False
    asked_ms = int(monotonic() * 1000)
    item = await backend._item(put["key"], "linearizable", None)
    if item is None or item.lease is None or not record.is_as_read(put["key"], item):
        return False
    record.keeping = None
    with suppress(LeaseLostError):  # no put can name the lease of a TTL
        return await commit(record.compare(), [{"put": put | {"lease": item.lease}}])
    # In whole ms like the store, which rounds down, so that many calls do not move the deadline.
    left_ms = round(item.remaining * 1000) - (int(monotonic() * 1000) - asked_ms)
    put["ttl"] = (max(left_ms, 1) + 0.5) / 1000
    return await commit(record.compare(), [{"put": put}])
