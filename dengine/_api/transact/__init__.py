"""`transact`: optimistic transactions written as a function.

The function's reads are recorded and its writes buffered. Both become one `txn`, which compares the
revisions that were read. On a conflict the function runs again. The store or client supplies the
reader and the commit.

record.py has the reads and writes of one run. This module has the other parts that do not wait,
and _async.py those that do.

Compiling the transaction object would make it twice as fast without fsync, but only 5% faster with
it, and would need a second copy of the isolation rules.
"""

from __future__ import annotations

import random
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from itertools import chain
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias, TypeVar

from dengine import _later as later
from dengine._api.ranges import Listed
from dengine._api.transact.record import Fields, Record
from dengine._api.transact.record import Read as Read
from dengine._api.transact.record import RevisionGoneError as RevisionGoneError
from dengine._api.transact.record import after as after
from dengine._model.arguments import (
    Duration,
    LeaseOrId,
    as_bytes,
    check_bounds_to_delete,
    check_increment,
    pairs_of,
    seconds,
)
from dengine._model.types import Bytes
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.errors import ConflictError, RequestError

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

    from dengine._api.transact import _async, _sync  # noqa: F401

later.import_on_use(globals())

RETRY_TIMEOUT_S = 60.0  # default time limit for all retries of one call
MIN_ATTEMPTS = 5  # before giving up, however short the timeout
MAX_BACKOFF_S = 1.0
NO_DEFAULT = object()
T = TypeVar("T")
# What `items`, `keys` and `values` of a transaction return.
AsyncRows: TypeAlias = list[T]
Rows: TypeAlias = Iterator[T]


class NotIterable:
    """Says how to read a range of a transaction. Python would use indexes as keys."""

    def __iter__(self) -> NoReturn:
        raise TypeError(
            "a transaction is not iterable; use `t.items(prefix)`, or `await t.items(prefix)` "
            "with asyncio"
        )

    __aiter__ = __iter__


class AsyncRanges(NotIterable):
    """Gives the rows of a range their form, for both kinds of async transaction."""

    @staticmethod
    def _rows(rows: list[Any], convert: Callable[[Any], T] | None = None) -> AsyncRows[T]:
        return rows if convert is None else [*map(convert, rows)]


class Ranges(NotIterable):
    """The same for the blocking ones."""

    @staticmethod
    def _rows(rows: list[Any], convert: Callable[[Any], T] | None = None) -> Rows[T]:
        return Listed(rows, convert)


class Writes:
    """The writes of AsyncTransaction and Transaction. They read nothing, and so return nothing."""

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
        if ttl is None and lease is None:
            self._record.write(key, value if type(value) is bytes else as_bytes(value))
            return
        fields: Fields = {"key": as_bytes(key), "value": as_bytes(value)}
        if ttl is not None:
            fields["ttl"] = seconds(ttl)
        if lease is not None:
            fields["lease"] = lease
        self._record.put_with_options(fields)

    def delete(self, key: Bytes) -> None:
        """Delete a key, if it exists, when the transaction commits. This does not read the key."""
        self._record.write(key, None)

    def update(
        self,
        other: SupportsKeysAndGetItem[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (),
        /,
        **more: Bytes,
    ) -> None:
        """Set keys as `dict.update` does, when the transaction commits."""
        for key, value in chain(pairs_of(other), more.items()):
            self._record.write(key, as_bytes(value))

    def add(self, key: Bytes, n: int = 1, *, ttl: Duration | None = None) -> None:
        """Add `n` to a counter when the transaction commits. See `Database.add`.

        This does not read the key, so other changes to it cause no conflict. If the transaction
        reads the key afterwards, it gets the sum, and such changes do cause one.
        """
        fields: Fields = {"key": as_bytes(key), "n": check_increment(n), "ttl": seconds(ttl)}
        self._record.amend("add", fields)

    def touch(self, key: Bytes, ttl: Duration | None) -> None:
        """Replace the TTL of a key, if it exists, at the commit. This does not read the key."""
        self._record.amend("touch", {"key": as_bytes(key), "ttl": seconds(ttl)})

    def delete_range(
        self, prefix: Bytes | None = None, start: Bytes | None = None, end: Bytes | None = None
    ) -> None:
        """Delete the keys that a range has at the commit. This does not read them.

        At least one bound is required. The keys of locks stay. See `Database.delete_range`.
        """
        self._record.clear(check_bounds_to_delete(prefix, start, end))

    def clear(self) -> None:
        """Delete all keys except those of locks, when the transaction commits."""
        self.delete_range(start=b"\0")

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self._record.write(key, value if type(value) is bytes else as_bytes(value))

    def __delitem__(self, key: Bytes) -> None:
        """Delete a key when the transaction commits. Deleting a missing key is not an error."""
        self._record.write(key, None)


class AsyncTransactionBase(Writes, AsyncRanges):
    """The base class of AsyncTransaction."""

    @staticmethod
    def _checked(result: Awaitable[T]) -> Awaitable[T]:
        """Awaiting what the function has returned is check enough."""
        return result


class TransactionBase(Writes, Ranges):
    """The operators that only Transaction has."""

    @staticmethod
    def _checked(result: T) -> T:
        """Return what the transaction's function has returned, unless that function is async."""
        if result is not None and isinstance(result, Awaitable):
            if hasattr(result, "close"):
                result.close()
            raise RequestError(
                "the function is async, but this transact is blocking; pass a plain function"
            )
        return result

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
        # A nested call takes no lock, because it would wait for its own caller.
        if self.conflicts > 1 or retrying.get():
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


def backoff(attempt_s: float, conflicts: int) -> float:
    """Return a random pause. Without one, n contending callers make about n * n / 2 attempts."""
    return _random.uniform(0, min(attempt_s * 2 ** min(conflicts, 20), MAX_BACKOFF_S))


_key_locks: weakref.WeakValueDictionary[object, Any] = weakref.WeakValueDictionary()
retrying = ContextVar("retrying", default=False)
# With a forked or seeded generator, processes would back off in lockstep.
_random = random.SystemRandom()
call_after_fork(_key_locks.clear)


def key_lock(name: object, new_lock: Callable[[], T]) -> T:
    """Return this process's lock of that name. It exists for as long as a caller keeps it."""
    lock: T = _key_locks.setdefault(name, new_lock())
    return lock
