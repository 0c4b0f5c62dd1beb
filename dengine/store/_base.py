"""The methods of a Store that do not depend on which process runs its node."""

from __future__ import annotations

import contextlib
from collections.abc import (
    Callable,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
)
from itertools import chain, islice
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar, cast, overload

from dengine._core.calls import writes
from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._local.ranges import range_of
from dengine._local.read_view import PinReader
from dengine._model.arguments import Duration, pairs_of
from dengine._model.outcomes import Operations, Outcome, partial_delete_error
from dengine._model.types import MAX_PAGE_ITEMS, PAGE_BYTES, PAGE_ITEMS, Page
from dengine._recipes import many, transact
from dengine._recipes.blocking import run_blocking
from dengine._recipes.interfaces import Watch
from dengine._recipes.leases import Lease, Renewer
from dengine._recipes.locks import WAITERS, Lock, fenced, is_lock_key, lead
from dengine._recipes.mirrors import IDLE_CHECK_S, Mirror, State
from dengine._recipes.transact import Transaction
from dengine.errors import (
    BatchFullError,
    ConflictError,
    Error,
    NoSpaceError,
)
from dengine.store._views import Items, Keys, PinnedRange, Values
from dengine.typed import ValueMethods

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._model.types import Event
else:
    Bytes = bytes

CLEAR_BATCH_KEYS = 10_000  # keys per batch in `clear`
T = TypeVar("T")
_NONE: Any = object()  # no default was given


class BaseStore(ValueMethods, MutableMapping[Any, bytes]):
    """The base class of unshared and shared stores."""

    _renewer: Renewer

    if TYPE_CHECKING:  # supplied by the subclasses
        batch: Any
        check: Any
        close: Any
        delete: Any
        entry: Any
        item: Any
        pin: Any
        put: Any

        def commit(self, write: writes.Write[T]) -> T: ...
        def watch(
            self,
            key: Bytes | None = None,
            *,
            prefix: Bytes | None = None,
            since: int | None = None,
            timeout: float | None = None,
        ) -> Watch: ...

    # ------------------------------------------------------------------------------------ ranges
    def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Items:
        """Return an iterator over the (key, value) pairs of a range, in key order.

        The range has the keys that begin with `prefix` and satisfy `start <= key < end`, up to
        `limit` of them. `reverse` begins with the last key. All pairs are read at the revision of
        this call. The iterator is single-use, but `in` and `len` do not consume it.
        """
        return Items(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def keys(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Keys:
        """Return an iterator over the keys of a range, in order. See `items`."""
        return Keys(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def values(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Values:
        """Return an iterator over the values of a range, in key order. See `items`."""
        return Values(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> int:
        """Return the number of keys in a range. See `items`."""
        return range_of(prefix, start, end, limit, reverse).count(self.pin())

    def scan(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Page:
        """Return one page of a range. See `items` for the arguments, and `Page` for continuing.

        A page has up to `limit` items (1,000 by default, 10,000 at most), and ends early once it
        reaches 1 MiB.
        """
        return run_blocking(
            range_of(prefix, start, end, limit, reverse, MAX_PAGE_ITEMS).page(self.pin())
        )

    # ------------------------------------------------------------------------------ transactions
    def add(self, key: Bytes, n: int = 1, *, ttl: Duration | None = None) -> int:
        """Atomically add `n` to a counter and return its new value.

        The value is stored as decimal text, and a missing key counts as 0. `ttl` counts from the
        creation of the key.
        """
        return self.commit(writes.add(key, n, ttl))

    def get_many(self, keys: Iterable[Bytes]) -> list[bytes | None]:
        """Return the values of several keys at one revision, with None for a missing key.

        The limits of a transaction apply: 10,000 keys and 33 MiB.
        """
        return many.from_pin(self.pin(), keys)

    def touch(self, key: Bytes, ttl: Duration | None) -> bool:
        """Replace the key's TTL or lease with `ttl`, or remove it. Return whether the key exists.

        This counts as a put of the same value, so it creates a revision and notifies watches.
        """
        return run_blocking(many.touch(self.txn, key, ttl))

    def delete_range(
        self,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        limit: int | None = None,
    ) -> int:
        """Delete the keys of a range, or only the first `limit`, and return their number.

        At least one bound is required. Keys are deleted in atomic groups of up to 10,000. If a
        later group fails, raises OutcomeUnknownError, and the earlier groups stay deleted.
        """
        deleted = 0
        try:
            for part in writes.chunk_limits(limit):
                deleted += (count := self.commit(writes.clear(prefix, start, end, part)))
                if count < part:
                    break
        except Error as error:
            if deleted:
                raise partial_delete_error(deleted) from error
            raise
        return deleted

    def txn(
        self,
        compare: Operations = (),
        then: Operations = (),
        otherwise: Operations = (),
        *,
        fence: Any = None,
    ) -> Outcome:
        """Atomically run `then` if all comparisons hold, else `otherwise`, and return the Outcome.

        Comparisons and operations are dicts, as in the JSON of POST /txn:

            store.txn([{"key": "a", "revision": 5}],
                      [{"put": {"key": "a", "value": "1"}}],
                      [{"get": {"key": "a"}}])

        With `fence`, raise LeaseLostError unless that lock is still held.
        """
        if fence is None:
            return self.commit(writes.txn(compare, then, otherwise))
        return self.commit(fenced(writes.txn, compare, then, otherwise, fence))

    def transact(
        self,
        function: Callable[[Transaction], T],
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> T:
        """Run `function(t)` as a transaction and return its result.

        The function uses `t` like a dict; see `Transaction`. Its writes are committed atomically if
        nothing that it read has changed. Otherwise it runs again, so it should have no side
        effects. Raises ConflictError after retrying for `timeout` seconds (60 by default). `fence`
        is as in `put`.
        """
        return transact.run(
            function,
            lambda: (PinReader(self.pin()), True),
            lambda *parts: self.txn(*parts, fence=fence).succeeded,
            transact.Retries(self, timeout),
        )

    # ------------------------------------------------------------------ leases, mirrors and locks
    def lease(self, ttl: Duration = 10) -> Lease:
        """Return a self-renewing lease of `ttl` seconds, for a `with` block. See `Lease`."""
        return Lease(cast(Any, self), ttl, None)

    def mirror(
        self, prefix: Bytes = b"", *, on_change: Callable[[Event], object] | None = None
    ) -> Mirror:
        """Return a live, read-only dict of the keys that begin with `prefix`.

            with store.mirror("users/") as users:
                users[b"users/1"]

        `on_change` is called in the mirror's thread with each Event, after the dict is updated. If
        it falls so far behind that the history is compacted, it gets the difference as one event.
        """

        def read() -> State:
            pin = self.pin()
            scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
            while page := scan.take(PAGE_ITEMS, PAGE_BYTES):  # lets other threads run between pages
                items.update(page)
            return State(items, pin.revision)

        return Mirror(
            read,
            lambda since: self.watch(prefix=prefix, since=since, timeout=IDLE_CHECK_S),
            on_change,
        )

    def lock(self, name: Bytes, ttl: Duration = 10, timeout: float | None = None) -> Lock:
        """Return a fair lock with a fencing token, for a `with` block. See `Lock`.

        The lock passes to the next waiter if its holder fails to renew it for `ttl` seconds.
        Entering the block raises TimeoutError after waiting for `timeout` seconds.
        """
        return Lock(cast(Any, self), name, ttl, timeout)

    def lead(self, name: Bytes, main: Callable[..., T], *, ttl: Duration = 10) -> T:
        """Win the leader election `name`, then run `main(lock)` or `main()` and return its result.

        `main` must return when `lock.lost` becomes true. This then campaigns again and reruns it.
        `ttl` is that of the underlying `lock`.
        """
        return lead(lambda: self.lock(name, ttl), main)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watch:
        return self.watch(key, since=since, timeout=timeout)

    # ------------------------------------------------------------------------------------ mapping
    def __iter__(self) -> Iterator[bytes]:
        keys: Iterator[bytes] = self.pin().scan(part=Part.KEYS)
        return keys

    def __eq__(self, other: object) -> bool:
        """Return whether a mapping has the same keys and values, with str taken as UTF-8."""
        if self is other:
            return True
        if not isinstance(other, Mapping):
            return NotImplemented
        try:
            theirs = {as_bytes(key): as_bytes(value) for key, value in other.items()}
        except TypeError:  # it contains something other than bytes and str
            return False
        return theirs == dict(self.items())

    __hash__ = object.__hash__  # hashable by identity, despite __eq__

    @overload
    def pop(self, key: Bytes) -> bytes: ...
    @overload
    def pop(self, key: Bytes, default: T) -> bytes | T: ...
    def pop(self, key: Bytes, default: Any = _NONE) -> Any:
        """Delete a key and return its value. Only one of several concurrent callers gets it.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        while (entry := self.entry(key)) is not None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                if self.delete(key, if_revision=entry.mod_revision):
                    return entry.value
        if default is _NONE:
            raise KeyError(key)
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        for key in self:
            if not self._is_lock(key) and (value := self.pop(key, None)) is not None:
                return key, value
        raise KeyError("the store is empty" + (" except for the keys of locks" if self else ""))

    def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        while (value := self.get(key)) is None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                self.put(key, default, if_revision=0)
                return as_bytes(default)
        return value

    def update(
        self,
        other: SupportsKeysAndGetItem[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (),
        /,
        **more: Bytes,
    ) -> None:
        """Set keys as `dict.update` does, in as few batches as possible. Each batch is atomic."""
        # Copy each pair before the next is read, because a generator may reuse its buffer.
        self._write(
            [
                (as_bytes(key), as_bytes(value))
                for key, value in chain(pairs_of(other), more.items())
            ]
        )

    def clear(self) -> None:
        """Delete all keys except those of locks, in batches that need little memory."""
        start = b""
        while keys := list(islice(self.keys(start=start), CLEAR_BATCH_KEYS)):
            try:
                self._write([(key, None) for key in keys if not self._is_lock(key)])
            except NoSpaceError:  # a range deletion takes less log space than its keys
                self.delete_range(start=keys[0])
            start = keys[-1] + b"\0"

    def _is_lock(self, key: bytes) -> bool:
        found = self.item(key) if WAITERS in key else None
        return found is not None and is_lock_key(key, found.lease)

    def _write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write the changes in batches. A value of None deletes the key."""
        done = 0
        while done < len(changes):
            with self.batch() as batch:
                for key, value in islice(changes, done, None):
                    try:
                        if value is None:
                            del batch[key]
                        else:
                            batch[key] = value
                    except BatchFullError:
                        break
            done += len(batch)

    def __enter__(self) -> Self:
        self.check()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
