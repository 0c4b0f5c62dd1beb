"""`transact`: optimistic transactions written as a function.

The function's reads are recorded and its writes buffered. Both become one `txn`, which compares the
revisions that were read. On a conflict the function runs again. The store or client supplies the
reader and the commit.
"""

from __future__ import annotations

import random
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack
from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn, Protocol, TypeVar

from dengine._model.arguments import Duration, LeaseOrId, as_bytes, check_range, is_empty_range
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Bytes, public
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.errors import ConflictError, RequestError, UnavailableError

RETRY_TIMEOUT_S = 60.0  # default time limit for all retries of one call
MIN_ATTEMPTS = 5  # before giving up, however short the timeout
MAX_BACKOFF_S = 1.0
MAX_KEY_BYTES = 4096
T = TypeVar("T")
Bounds = tuple[bytes, bytes, bytes]  # prefix, start, end
Read = tuple[bytes, bytes, int]  # the fields of a KeyValue, which takes longer to create


class RevisionGoneError(UnavailableError):
    """The node no longer has the revision that a reader was using."""


class KeyValue(NamedTuple):
    """A key with the value and revision that were read."""

    key: bytes
    value: bytes
    revision: int  # its mod_revision


class Reader(Protocol):
    """Reads either from one revision or, on each call, from the latest."""

    def entry(self, key: bytes) -> Read | None: ...
    def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]: ...


class AsyncReader(Protocol):
    async def entry(self, key: bytes) -> Read | None: ...
    async def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]: ...


class Record:
    """The read set, the write set and the outcome of one run of the function.

    A read is never replaced by one that overlapped it, as the function may have used its value.
    """

    def __init__(self) -> None:
        self.reads: dict[bytes, Read | None] = {}
        self.ranges: dict[Bounds, list[KeyValue]] = {}
        self.writes: dict[bytes, dict[str, Any]] = {}  # the last operation on each key
        self.in_ranges: dict[bytes, KeyValue] = {}  # these need no comparisons of their own
        self.is_closed = False  # the function has returned
        self.result: Any = None  # this or its exception counts only if the reads are still valid
        self.error: Exception | None = None
        self.is_outdated = False  # a read lost its revision, even if the function caught the error

    def to_read(self, limit: int | None) -> int | None:
        """Return the limit of a read that leaves `limit` keys despite the transaction's deletes."""
        return None if limit is None else limit + len(self.writes)

    def add_range(self, bounds: Bounds, found: Iterable[KeyValue], limit: int | None) -> Bounds:
        """Record a range that was read with `limit`, and return the part of it that is known."""
        if len(items := list(found)) == limit:
            bounds = *bounds[:2], after(items[-1].key)
        for item in self.ranges.setdefault(bounds, items):
            self.in_ranges.setdefault(item.key, item)
        return bounds

    def add_write(self, operation: str, fields: dict[str, Any]) -> None:
        if self.is_closed:
            raise RuntimeError(
                "a transaction accepts changes only until its function returns; this change was "
                "not written"
            )
        self.writes[fields["key"]] = {operation: fields}

    def compare(self) -> list[dict[str, Any]]:
        """Return the comparisons that validate the read set.

        A range needs both its count and its newest revision to detect added and deleted keys.
        """
        comparisons: list[dict[str, Any]] = [
            {"key": key, "revision": 0 if read is None else read[2]}
            for key, read in self.reads.items()
        ]
        for (prefix, start, end), items in self.ranges.items():
            bounds = {"prefix": prefix, "start": start, "end": end}
            comparisons += [
                {**bounds, "count": len(items)},
                {**bounds, "newest": max((item.revision for item in items), default=0)},
            ]
        return comparisons

    def has_key(self, key: bytes) -> bool:
        """Return whether the key has already been read or written."""
        return key in self.writes or key in self.reads or key in self.in_ranges

    def value(self, key: bytes, default: Any) -> Any:
        """Return the value of a recorded key, as the transaction sees it."""
        if (write := self.writes.get(key)) is not None:
            return write["put"]["value"] if "put" in write else default
        read = self.reads[key] if key in self.reads else self.in_ranges[key]
        return default if read is None else read[1]

    def needs_range(self, bounds: Bounds, limit: int | None) -> bool:
        """Return whether the range has yet to be read."""
        return limit != 0 and bounds not in self.ranges and not is_empty_range(*bounds)

    def items(self, bounds: Bounds, limit: int | None) -> list[tuple[bytes, bytes]]:
        """Return a recorded range, merged with the transaction's own writes."""
        prefix, start, end = bounds
        found = {item.key: item.value for item in self.ranges.get(bounds, ())}
        for key, write in self.writes.items():
            if key.startswith(prefix) and key >= start and (not end or key < end):
                found.pop(key, None)
                if "put" in write:
                    found[key] = write["put"]["value"]
        return sorted(found.items())[:limit]

    def txn(self, one_revision: bool) -> tuple[list[Any], list[Any]] | None:
        """Return the comparisons and operations to commit, if any.

        A run that raised writes nothing. Reads need comparing unless they were of one revision.
        """
        if self.error is None and self.writes:
            return self.compare(), [*self.writes.values()]
        if not one_revision and len(self.reads) + len(self.ranges) > 1:
            return self.compare(), []
        return None

    def fail_read(self, error: RevisionGoneError) -> NoReturn:
        self.is_outdated = True
        raise error

    def must_repeat(self) -> bool:
        return self.is_outdated or isinstance(self.error, RevisionGoneError)

    def finish(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result


class BaseTransaction:
    """The buffered writes of Transaction and AsyncTransaction."""

    def __init__(self, reader: Any, record: Record) -> None:
        self._reader, self._record = reader, record

    def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
    ) -> None:
        """Set a key when the transaction commits. `ttl` and `lease` are as in `Database.put`."""
        fields: dict[str, Any] = {"key": as_bytes(key), "value": as_bytes(value)}
        if ttl is not None:
            fields["ttl"] = ttl
        if lease is not None:
            fields["lease"] = lease
        self._record.add_write("put", fields)

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self.put(key, value)

    def __delitem__(self, key: Bytes) -> None:
        """Delete a key when the transaction commits. Deleting a missing key is not an error."""
        self._record.add_write("delete", {"key": as_bytes(key)})


@public
class Transaction(BaseTransaction):
    """The dict-like object that a blocking `transact` passes to its function.

    It supports `t[key]`, `key in t`, `t[key] = value` and `del t[key]`. Reads see the transaction's
    own writes. When the function returns, the writes are committed at one revision, provided that
    nothing it read has changed.
    """

    _reader: Reader

    def get(self, key: Bytes, default: Any = None) -> Any:
        """Return the key's value as bytes, or `default` if the key does not exist."""
        name = as_bytes(key)
        if not self._record.has_key(name):
            try:
                self._record.reads.setdefault(name, self._reader.entry(name))
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return self._record.value(name, default)

    def __getitem__(self, key: Bytes) -> bytes:
        value: bytes | None = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: Bytes) -> bool:
        return self.get(key) is not None

    def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Return the (key, value) pairs of a range in key order. See `Database.items`.

        With `limit`, changes after the last of those keys cause no conflict.
        """
        bounds = check_range(prefix, start, end or b"", limit, False)[:3]
        if self._record.needs_range(bounds, limit):
            count = self._record.to_read(limit)
            try:
                found = self._reader.range(bounds, count)
                bounds = self._record.add_range(bounds, found, count)
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return iter(self._record.items(bounds, limit))


@public
class AsyncTransaction(BaseTransaction):
    """The object that an async `transact` passes to its function.

    Read with `await t.get(key)` and `await t.items(prefix)`. Write with `t[key] = value` and
    `del t[key]`. See `Transaction`.
    """

    _reader: AsyncReader

    async def get(self, key: Bytes, default: Any = None) -> Any:
        """Return the key's value as bytes, or `default` if the key does not exist."""
        name = as_bytes(key)
        if not self._record.has_key(name):
            try:
                self._record.reads.setdefault(name, await self._reader.entry(name))
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return self._record.value(name, default)

    async def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        """Return the (key, value) pairs of a range in key order. See `Database.items`.

        With `limit`, changes after the last of those keys cause no conflict.
        """
        bounds = check_range(prefix, start, end or b"", limit, False)[:3]
        if self._record.needs_range(bounds, limit):
            count = self._record.to_read(limit)
            try:
                found = await self._reader.range(bounds, count)
                bounds = self._record.add_range(bounds, found, count)
            except RevisionGoneError as error:
                self._record.fail_read(error)
        return self._record.items(bounds, limit)


class Retries:
    """Paces the retries of one call.

    Within a process, calls that conflicted on the same key retry one at a time, in order. Against
    other processes, a call backs off for a random time that grows with each conflict.
    """

    def __init__(self, backend: object, timeout: float | None) -> None:
        self.backend, self.seconds = backend, RETRY_TIMEOUT_S if timeout is None else timeout
        self.conflicts = 0
        self.started = self.ran_at = 0.0

    def on_conflict(
        self, record: Record, new_lock: Callable[[], Any], scope: object
    ) -> KeyLock | None:
        """Count a conflict. On the first one, return the lock to hold during the retries."""
        self.conflicts += 1
        if self.conflicts > 1 or _retrying.get():  # a nested call must not wait for its caller
            return None
        contested = min(record.reads.keys() & record.writes, default=None) or next(
            iter([*record.reads, *(bounds[:2] for bounds in record.ranges)]), None
        )
        return _key_locks.setdefault((id(self.backend), scope, contested), KeyLock(new_lock()))

    def pause(self) -> float:
        """Return the seconds to wait before the next run. Raise ConflictError once time is up."""
        now = monotonic()
        if self.conflicts == 1:
            self.started = now
            return 0.0
        if self.conflicts >= MIN_ATTEMPTS and now > self.started + self.seconds:
            raise ConflictError(
                f"the transaction conflicted with other writes in all "
                f"{self.conflicts} attempts over {self.seconds:g} s: nothing was "
                "changed; read fewer keys, retry later, or use a lock"
            )
        return backoff(now - self.ran_at, self.conflicts)


def after(key: bytes) -> bytes:
    """Return the least key above this one, or an open bound if there is none."""
    if len(key) < MAX_KEY_BYTES:
        return key + b"\0"
    stem = key.rstrip(b"\xff")
    return stem and stem[:-1] + bytes([stem[-1] + 1])


def backoff(attempt_s: float, conflicts: int) -> float:
    """Return a random pause. Without one, n contending callers make about n * n / 2 attempts."""
    return _random.uniform(0, min(attempt_s * 2 ** min(conflicts, 20), MAX_BACKOFF_S))


class KeyLock:
    """Wraps a lock so that it can be referenced weakly."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock


_key_locks: weakref.WeakValueDictionary[object, KeyLock] = weakref.WeakValueDictionary()
_retrying = ContextVar("retrying", default=False)
_random = random.SystemRandom()  # a forked or seeded generator would back off in lockstep
call_after_fork(_key_locks.clear)


def run(
    function: Callable[[Transaction], T],
    begin: Callable[[], tuple[Reader, bool]],
    commit: Callable[[list[dict[str, Any]], list[dict[str, Any]]], bool],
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
            retries.ran_at, record = monotonic(), Record()
            one_revision = _attempt(function, begin, record)
            if not record.must_repeat() and (
                (txn := record.txn(one_revision)) is None or commit(*txn)
            ):
                result: T = record.finish()
                return result
            if key_lock := retries.on_conflict(record, threading.Lock, None):
                (held := ExitStack()).enter_context(key_lock.lock)
                held.callback(lambda _: _retrying.set(False), key_lock)
                _retrying.set(True)
            time.sleep(retries.pause())
    finally:
        if held is not None:
            held.close()


async def run_async(
    function: Callable[[AsyncTransaction], Awaitable[T]],
    begin: Callable[[], Awaitable[tuple[AsyncReader, bool]]],
    commit: Callable[[list[dict[str, Any]], list[dict[str, Any]]], Awaitable[bool]],
    retries: Retries,
) -> T:
    """The async version of `run`."""
    import asyncio  # imported here so that a blocking client never loads it

    async with AsyncExitStack() as held:
        while True:
            retries.ran_at, record = monotonic(), Record()
            reader, one_revision = await begin()
            try:
                record.result = await function(AsyncTransaction(reader, record))
            except Exception as error:
                pass_interrupt(error)
                record.error = error
            record.is_closed = True
            del reader  # see `_attempt`
            if not record.must_repeat() and (
                (txn := record.txn(one_revision)) is None or await commit(*txn)
            ):
                result: T = record.finish()
                return result
            if key_lock := retries.on_conflict(record, asyncio.Lock, asyncio.get_running_loop()):
                await held.enter_async_context(key_lock.lock)
                held.callback(lambda _: _retrying.set(False), key_lock)
                _retrying.set(True)
            await asyncio.sleep(retries.pause())


def _attempt(
    function: Callable[[Transaction], object],
    begin: Callable[[], tuple[Reader, bool]],
    record: Record,
) -> bool:
    """Run the function once, and return whether it read a single revision.

    The reader's pin ends with this call, so that the commit need not copy what it changes.
    """
    reader, one_revision = begin()
    try:
        result = record.result = function(Transaction(reader, record))
    except Exception as error:
        pass_interrupt(error)
        result, record.error = None, error
    record.is_closed = True
    if result is not None and isinstance(result, Awaitable):
        if hasattr(result, "close"):
            result.close()
        raise RequestError(
            "the function is async, but this transact is blocking; pass a plain function"
        )
    return one_revision
