"""`transact`: optimistic transactions written as a function.

The function's reads are recorded and its writes buffered. Both become one `txn`, which compares the
revisions that were read. On a conflict the function runs again. The store or client supplies the
reader and the commit. This module has what does not wait; the rest is in _async.py.
"""

from __future__ import annotations

import random
import weakref
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from typing import (
    TYPE_CHECKING,
    Any,
    NamedTuple,
    NoReturn,
    NotRequired,
    TypedDict,
    TypeVar,
)

from dengine import _later as later
from dengine._model.arguments import Duration, LeaseOrId, as_bytes, is_empty_range
from dengine._model.outcomes import Operations
from dengine._model.types import Bytes, Item
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.errors import ConflictError, RequestError, UnavailableError

if TYPE_CHECKING:
    from dengine._api.transact import _async, _sync  # noqa: F401

later.import_on_use(globals())

RETRY_TIMEOUT_S = 60.0  # default time limit for all retries of one call
MIN_ATTEMPTS = 5  # before giving up, however short the timeout
MAX_BACKOFF_S = 1.0
MAX_KEY_BYTES = 4096
NO_DEFAULT = object()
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


class Fields(TypedDict):
    """The arguments of a put or a delete, as `txn` takes them."""

    key: bytes
    value: NotRequired[bytes]
    ttl: NotRequired[Duration]
    lease: NotRequired[LeaseOrId]


class Record:
    """The read set, the write set and the outcome of one run of the function.

    A read is never replaced by one that overlapped it, as the function may have used its value.
    """

    def __init__(self) -> None:
        self.reads: dict[bytes, Read | None] = {}
        self.ranges: dict[Bounds, list[KeyValue]] = {}
        self.writes: dict[bytes, dict[str, Fields]] = {}  # the last operation on each key
        self.in_ranges: dict[bytes, KeyValue] = {}  # these need no comparisons of their own
        self.keeping: Fields | None = None  # a put that leaves the key's lease as it is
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
            prefix, start, _ = bounds
            bounds = prefix, start, after(items[-1].key)
        for item in self.ranges.setdefault(bounds, items):
            self.in_ranges.setdefault(item.key, item)
        return bounds

    def add_write(self, operation: str, fields: Fields) -> None:
        if self.is_closed:
            raise RuntimeError(
                "a transaction accepts changes only until its function returns; this change was "
                "not written"
            )
        self.writes[fields["key"]] = {operation: fields}

    def keep_lease(self, key: bytes) -> None:
        """Make the only write, a put of a key that was read, keep its lease."""
        self.keeping = self.writes[key]["put"]

    def is_as_read(self, key: bytes, item: Item) -> bool:
        read = self.reads[key]
        return read is not None and read[2] == item.mod_revision

    def compare(self) -> Operations:
        """Return the comparisons that validate the read set.

        A range needs both its count and its newest revision to detect added and deleted keys.
        """
        comparisons: list[dict[str, object]] = []
        for key, read in self.reads.items():
            revision = 0
            if read is not None:
                _, _, revision = read
            comparisons.append({"key": key, "revision": revision})
        if self.keeping is not None:
            comparisons.append({"key": self.keeping["key"], "lease": 0})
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

    def seen(self, key: bytes) -> bytes | None:
        """Return the value of a key if that needs no read."""
        return self.value(key, None) if self.has_key(key) else None

    def value(self, key: bytes, default: T) -> bytes | T:
        """Return the value of a recorded key, as the transaction sees it."""
        if (write := self.writes.get(key)) is not None:
            return write["put"]["value"] if "put" in write else default
        read = self.reads[key] if key in self.reads else self.in_ranges[key]
        if read is None:
            return default
        _, value, _ = read
        return value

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

    def txn(self, one_revision: bool) -> tuple[Operations, Operations] | None:
        """Return the comparisons and operations to commit, if any.

        A run that raised writes nothing. Reads need comparing unless they were of one revision.
        """
        if self.error is None and self.writes:
            return self.compare(), [*self.writes.values()]
        if not one_revision and len(self.reads) + len(self.ranges) > 1:
            return self.compare(), []
        return None

    def contested(self) -> object:
        """Guess what conflicted: a key that was read and written, or else the first read."""
        if key := min(self.reads.keys() & self.writes, default=None):
            return key
        ranges = [(prefix, start) for prefix, start, _ in self.ranges]
        return next(iter([*self.reads, *ranges]), None)

    def fail_read(self, error: RevisionGoneError) -> NoReturn:
        self.is_outdated = True
        raise error

    def must_repeat(self) -> bool:
        return self.is_outdated or isinstance(self.error, RevisionGoneError)

    def finish(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result


class NotIterable:
    """Says how to read a range of a transaction. Python would use indexes as keys."""

    def __iter__(self) -> NoReturn:
        raise TypeError(
            "a transaction is not iterable; use `t.items(prefix)`, or `await t.items(prefix)` "
            "with asyncio"
        )

    __aiter__ = __iter__


class AsyncTransactionBase(NotIterable):
    """The buffered writes of AsyncTransaction and Transaction."""

    _record: Record

    def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
    ) -> None:
        """Set a key when the transaction commits.

        Args:
            ttl: As in `Database.put`.
            lease: As in `Database.put`.
        """
        fields: Fields = {"key": as_bytes(key), "value": as_bytes(value)}
        if ttl is not None:
            fields["ttl"] = ttl
        if lease is not None:
            fields["lease"] = lease
        self._record.add_write("put", fields)

    def delete(self, key: Bytes) -> None:
        """Delete a key, if it exists, when the transaction commits. This does not read the key."""
        del self[key]

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self.put(key, value)

    def __delitem__(self, key: Bytes) -> None:
        """Delete a key when the transaction commits. Deleting a missing key is not an error."""
        self._record.add_write("delete", {"key": as_bytes(key)})


class TransactionBase(AsyncTransactionBase):
    """The operators that only Transaction has."""

    if TYPE_CHECKING:

        def get(self, key: Bytes) -> bytes | None: ...

    def __getitem__(self, key: Bytes) -> bytes:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: Bytes) -> bool:
        return self.get(key) is not None


class Retries:
    """Paces the retries of one call.

    Within a process, calls that conflicted on the same key retry one at a time, in order. Against
    other processes, a call backs off for a random time that grows with each conflict.
    """

    def __init__(self, backend: object, timeout: float | None) -> None:
        self.backend = backend
        self.seconds = RETRY_TIMEOUT_S if timeout is None else timeout
        self.conflicts = 0
        self.started = self.ran_at = 0.0

    def on_conflict(self, record: Record, new_lock: Callable[[], T], scope: object) -> T | None:
        """Count a conflict. On the first one, return the lock to hold during the retries."""
        self.conflicts += 1
        if self.conflicts > 1 or retrying.get():  # a nested call must not wait for its caller
            return None
        return key_lock((id(self.backend), scope, record.contested()), new_lock)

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


_key_locks: weakref.WeakValueDictionary[object, Any] = weakref.WeakValueDictionary()
retrying = ContextVar("retrying", default=False)
_random = random.SystemRandom()  # a forked or seeded generator would back off in lockstep
call_after_fork(_key_locks.clear)


def key_lock(name: object, new_lock: Callable[[], T]) -> T:
    """Return this process's lock of that name. It exists for as long as a caller keeps it."""
    lock: T = _key_locks.setdefault(name, new_lock())
    return lock


def not_awaitable(result: T) -> T:
    """Return the result of a blocking transaction's function, unless that function is async."""
    if result is not None and isinstance(result, Awaitable):
        if hasattr(result, "close"):
            result.close()
        raise RequestError(
            "the function is async, but this transact is blocking; pass a plain function"
        )
    return result
