"""AsyncDatabase, the source of every common method. Run `make generate` after a change.

A method that is one call of the backend is a plain `def`, so that an Engine starts it at once.
"""

# ruff: noqa: ASYNC109 - unlike asyncio.timeout, `timeout` reports whether a write was sent
from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

import dengine
from dengine._api.async_base import AsyncDatabaseBase
from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch, MachineProxy
from dengine._model.arguments import (
    MAX_KEYS,
    NO_DEFAULT,
    Duration,
    Fence,
    LeaseOrId,
    as_bytes,
    check_delete_limit,
    check_key,
    check_range,
    check_watch,
    pairs_of,
    seconds,
)
from dengine._model.outcomes import Operations, Outcome, PackedOperations
from dengine._model.types import (
    MAX_PAGE_ITEMS,
    Bytes,
    Consistency,
    Entry,
    Event,
    Item,
    Page,
    Sealed,
    public,
)
from dengine._system.clock import monotonic
from dengine.errors import ConflictError, NotProposedError, RequestError, TooLargeError

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem
    from typing_extensions import TypeForm

    from dengine._machines.base import Machine

POP_CONFLICTS = 3  # after this many conflicts, `pop` reads and deletes in one commit
T = TypeVar("T")
M = TypeVar("M", bound="Machine")


@public
class AsyncDatabase(Sealed, AsyncDatabaseBase):
    """What `connect_async` returns: the methods common to `Engine` and `AsyncClient`.

    Use it in annotations. Keys and values may be bytes or str (encoded as UTF-8), and are returned
    as bytes. `timeout` is in seconds, and overrides the default of the class. The blocking
    classes also have the operators of a dict. Subclassing raises TypeError; wrap an instance.
    """

    # --------------------------------------------------------------------------------------- keys
    @overload
    def get(
        self,
        key: Bytes,
        default: None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[bytes | None]: ...
    @overload
    def get(
        self,
        key: Bytes,
        default: T,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[bytes | T]: ...
    def get(
        self,
        key: Bytes,
        default: T | None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[bytes | T | None]:
        """Return the key's value as bytes, or `default` if the key does not exist.

        Raises UnavailableError if the read cannot be served in time.

        Args:
            consistency: "linearizable", "lease" or "eventual". It defaults to "linearizable" for a
                Store, and otherwise to the node's setting.
            timeout: How many seconds to wait. The default is that of the store, engine or client.
        """
        return self._get(key, default, consistency, timeout)

    def entry(
        self, key: Bytes, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Awaitable[Entry | None]:
        """Return the key's value with the `mod_revision` that `if_revision` needs, or None.

        Args:
            consistency: As in `get`.
            timeout: As in `get`.
        """
        return self._entry(key, consistency, timeout)

    def item(
        self, key: Bytes, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Awaitable[Item | None]:
        """Return the key's value and metadata, or None if it does not exist.

        Args:
            consistency: As in `get`.
            timeout: As in `get`.
        """
        return self._item(key, consistency, timeout)

    async def get_many(
        self,
        keys: Iterable[Bytes],
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> list[bytes | None]:
        """Return the values of several keys at one revision, with None for a missing key.

        The limits of a transaction apply: 10,000 keys and 33 MiB.

        Args:
            consistency: As in `get`, but the default is "linearizable" whatever the node's setting.
            timeout: As in `get`.
        """
        return await self._get_many(keys, consistency or "linearizable", timeout)

    def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Set a key, and return the revision of the write once it is committed and applied.

        Raises LeaseLostError if the lease or lock is gone, and TooLargeError if the key or value
        exceeds its limit. On a timeout, raises NotProposedError if nothing was changed, and
        OutcomeUnknownError if the write may still be applied.

        Args:
            if_revision: Raise ConflictError unless this is the key's `mod_revision`. 0 means that
                the key must not exist.
            ttl: The key expires after this many seconds, or this timedelta. By default it does not
                expire.
            lease: A lease or its id. The key expires with it.
            fence: A lock, or its (name, token) pair. Write only while that lock is held.
            timeout: How many seconds to wait. The default is that of the store, engine or client.
        """
        return self._commit(self._writes.put(key, value, if_revision, ttl, lease, fence), timeout)

    def delete(
        self,
        key: Bytes,
        *,
        if_revision: int | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[bool]:
        """Delete a key and return whether it existed. The errors are those of `put`.

        Args:
            if_revision: As in `put`.
            fence: As in `put`.
            timeout: As in `put`.
        """
        return self._commit(self._writes.delete(key, if_revision, fence), timeout)

    def add(
        self,
        key: Bytes,
        n: int = 1,
        *,
        ttl: Duration | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Atomically add `n` to a counter and return its new value.

        The value is stored as decimal text, and a missing key counts as 0.

        Args:
            n: The integer to add, 1 by default. It may be negative.
            ttl: The key expires this many seconds after its creation. By default it does not
                expire.
            fence: As in `put`.
            timeout: As in `put`.
        """
        if fence is None:
            return self._commit(self._writes.add(key, n, ttl), timeout)
        add = {"add": {"key": check_key(key), "n": n, "ttl": seconds(ttl)}}
        return self._commit(dengine._api.locks.fenced_count(self._writes, [add], fence), timeout)

    async def touch(
        self,
        key: Bytes,
        ttl: Duration | None,
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Replace the key's TTL or lease with `ttl`, or remove it. Return whether the key exists.

        This counts as a put of the same value, so it creates a revision and notifies watches.

        Args:
            ttl: The seconds from now until the key expires, or None to keep the key indefinitely.
            fence: As in `put`.
            timeout: As in `put`.
        """
        key = check_key(key)
        # Existence is tested by a comparison, because a deduplicated retry reports only whether the
        # comparisons held, and not the results.
        exists = {"key": key, "exists": True}
        touch = {"touch": {"key": key, "ttl": seconds(ttl)}}
        outcome = await self.txn([exists], [touch], fence=fence, timeout=timeout)
        return outcome.succeeded

    @overload
    async def pop(self, key: Bytes) -> bytes: ...
    @overload
    async def pop(self, key: Bytes, default: T) -> bytes | T: ...
    async def pop(self, key: Bytes, default: object = NO_DEFAULT) -> object:
        """Delete a key and return its value. Only one of several concurrent callers gets it.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        conflicts = 0
        may_take = True
        while (entry := await self.entry(key, consistency="linearizable")) is not None:
            began = monotonic()
            with suppress(ConflictError):  # a concurrent write; try again
                if await self.delete(key, if_revision=entry.mod_revision):
                    return entry.value
            conflicts += 1
            if conflicts < POP_CONFLICTS:
                continue
            pause = dengine._api.transact.backoff(monotonic() - began, conflicts - POP_CONFLICTS)
            if may_take:
                try:
                    value = await self._take(as_bytes(key))
                    if value is None:
                        break
                    return value
                except NotProposedError:  # the next read shows whether the nodes are down
                    pass
                except RequestError:
                    # The single commit is not possible, as with a token that has no right to watch.
                    may_take = False
            await asyncio.sleep(pause)
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default

    async def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        while (value := await self.get(key, consistency="linearizable")) is None:
            with suppress(ConflictError):  # a concurrent write; try again
                await self.put(key, value := as_bytes(default), if_revision=0)
                break
        return value

    async def update(
        self,
        other: SupportsKeysAndGetItem[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (),
        /,
        **more: Bytes,
    ) -> None:
        """Set keys as `dict.update` does, in one batch if they fit. Each batch is atomic.

        It reads the whole input into memory before it writes. If a later batch fails, the earlier
        ones stay written. It then raises PartialWriteError if that batch was rejected, and
        otherwise OutcomeUnknownError.
        """
        # Copy each pair before the next is read, because a generator may reuse its buffer.
        pairs = chain(pairs_of(other), more.items())
        with dengine._api.many.Progress("written") as progress:
            changes = [
                (
                    key if type(key) is bytes else as_bytes(key),
                    value if type(value) is bytes else as_bytes(value),
                )
                for key, value in pairs
            ]
            await self._write(changes, progress)

    async def _write(
        self, changes: Sequence[tuple[bytes, bytes | None]], progress: dengine._api.many.Progress
    ) -> None:
        """Write the changes in batches. A value of None deletes the key."""
        done = 0
        most = MAX_KEYS
        while done < len(changes):
            count = 0
            try:
                async with self.batch() as batch:
                    is_split = done > 0 or len(changes) > most
                    count = dengine._api.many.fill_batch(
                        batch, changes[done : done + most], is_split
                    )
                done += count
                progress.count += count
            except TooLargeError as error:
                if count < 2 or error.outcome:
                    raise
                most = count // 2  # a server or a proxy has a lower limit on request bodies

    # ------------------------------------------------------------------------------------- ranges
    def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[tuple[bytes, bytes]]:
        """Return an iterator over the (key, value) pairs of a range, in key order.

        All pairs are read at one revision. See `AsyncRangeIterator`.

        Args:
            prefix: Only keys that begin with it.
            start: Only keys that are at least this one.
            end: Only keys below this one.
            limit: At most this many keys. By default there is no limit.
            reverse: Begin with the last key.
            skip_locks: Leave out the keys of locks, which then do not count for the limit.
            consistency: As in `get`.
            timeout: How many seconds each wait for the node may take.
        """
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._iterate("items", of, consistency, timeout)

    def keys(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[bytes]:
        """Return an iterator over the keys of a range, in order. See `items` for the options."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._iterate("keys", of, consistency, timeout)

    def values(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[bytes]:
        """Return an iterator over the values of a range, in key order. See `items` for options."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._iterate("values", of, consistency, timeout)

    def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Return the number of keys in a range. See `items` for the options."""
        of = check_range(prefix, start, end, limit, reverse, skip_locks)
        return self._count(of, consistency, timeout)

    def scan(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[Page]:
        """Return one page of a range. See `items` for the other options, and `Page` for continuing.

        Args:
            limit: The most items in the page: 1,000 by default, and 10,000 at most. A page ends
                early once it reaches 1 MiB.
        """
        of = check_range(prefix, start, end, limit, reverse, skip_locks, MAX_PAGE_ITEMS)
        return self._scan(of, consistency, timeout)

    async def delete_range(
        self,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        limit: int | None = None,
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Delete the keys of a range, or only the first `limit`, and return their number.

        At least one bound is required. Keys are deleted in atomic groups of up to 10,000. If a
        later group fails, the earlier ones stay deleted, and the error is as in `update`.

        Args:
            prefix: Only keys that begin with it.
            start: Only keys that are at least this one.
            end: Only keys below this one. It must not be empty.
            limit: At most this many keys. By default there is no limit.
            fence: As in `put`. Each group checks it, and the first one after the lock was lost
                raises LeaseLostError.
            timeout: It applies to each group, except that a client without a fence applies it to
                the whole call. Without it, each group gets the default timeout.
        """
        if fence is None:
            return await self._delete_range(prefix, start, end, limit, timeout)

        def delete(count: int) -> Awaitable[int]:
            check_delete_limit(count)
            group = {"prefix": prefix, "start": start, "end": end, "limit": count}
            operations = [{"delete_range": group}] if count else []
            return self._commit(
                dengine._api.locks.fenced_count(self._writes, operations, fence), timeout
            )

        return await self._run(dengine._api.deletions.delete_in_chunks(delete, limit))

    # ------------------------------------------------------------------------------- transactions
    def batch(
        self,
        *,
        if_revisions: Mapping[Any, int] | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> AsyncBatch:
        """Return a batch, whose changes are written atomically when its block ends. See `Batch`.

        It holds up to 10,000 changes and 16 MiB. Reads do not see them until then, and the last
        change to a key wins. Committing raises the errors of `put`. An empty batch checks nothing.

        Args:
            if_revisions: Maps keys to revisions. Committing raises ConflictError unless every key
                is at its revision. 0 means that the key must not exist.
            fence: As in `put`.
            timeout: As in `put`, for the commit.
        """
        return self._batch(if_revisions, fence, timeout)

    def txn(
        self,
        compare: Operations = (),
        then: Operations = (),
        otherwise: Operations = (),
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[Outcome]:
        """Atomically run `then` if all comparisons hold, else `otherwise`, and return the Outcome.

        Comparisons and operations are dicts, as in the JSON of POST /txn:

            compare=[{"key": "a", "revision": 5}],
            then=[{"put": {"key": "a", "value": "1"}}],
            otherwise=[{"get": {"key": "a"}}]

        Args:
            fence: A lock, or its (name, token) pair. Raise LeaseLostError unless it is still held.
            timeout: As in `put`.
        """
        if fence is None:
            return self._commit(self._writes.txn(compare, then, otherwise), timeout)
        return self._commit(
            dengine._api.locks.fenced(self._writes.txn, compare, then, otherwise, fence), timeout
        )

    async def transact(
        self,
        function: Callable[[dengine._api.transact._async.AsyncTransaction], Awaitable[T]],
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> T:
        """Run `function(t)` as a transaction and return its result. See `AsyncTransaction`.

        Its writes are committed atomically if nothing that it read has changed. Otherwise it runs
        again, so it should have no side effects.

        Args:
            fence: As in `put`.
            timeout: Raise ConflictError after retrying for this many seconds, 60 by default. Except
                in a Store, it also applies to each request.
        """
        each = self._transact_timeout(timeout)

        async def commit(compare: PackedOperations, then: PackedOperations) -> bool:
            build = self._writes.packed_txn
            if fence is None:
                write = build(compare, then, ())
            else:
                write = dengine._api.locks.fenced(build, compare, then, (), fence)
            outcome = await self._commit(write, each)
            return outcome.succeeded

        def begin() -> Awaitable[tuple[dengine._api.transact._async.AsyncReader, bool]]:
            return self._reader(each) if retries.conflicts else self._first_reader(each)

        retries = dengine._api.transact.Retries(self, timeout)
        return await dengine._api.transact._async.run_async(function, begin, commit, retries)

    # ------------------------------------------------------------------------------------ watches
    def watch(
        self,
        key: Bytes | None = None,
        *,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        since: int | None = None,
        previous: bool = False,
        timeout: float | None = None,
    ) -> AsyncWatch:
        """Return an iterator over the changes to a key or a range, one Event per revision.

        Iterating raises CompactedError if the history that it needs is no longer kept.

        A client fails over between nodes without gaps or duplicates. While an embedded node has no
        leader, iterating raises UnavailableError and can be retried. See `AsyncWatch`.

        Args:
            key: Watch only this key. It cannot be combined with `prefix`, `start` or `end`. Without
                any of them, all keys are watched.
            prefix: As in `items`.
            start: As in `items`.
            end: As in `items`.
            since: Start after this revision, which must not be in the future. By default the watch
                starts now.
            previous: Include the old value in each change.
            timeout: Iterating raises TimeoutError after this many seconds without an event. By
                default it waits indefinitely.
        """
        check_watch(key, prefix, start, end, since, timeout)
        return self._watch((key, prefix, start, end), since, previous, timeout)

    def mirror(
        self,
        prefix: Bytes = b"",
        *,
        on_change: Callable[[Event], object] | None = None,
        consistency: Consistency | None = None,
    ) -> dengine._api.mirrors.AsyncMirror:
        """Return a live, read-only dict of the keys that begin with `prefix`.

            async with db.mirror("users/") as users:
                users[b"users/1"]

        It opens once it has the keys and may watch them. After any later error it keeps its last
        contents, is `stale`, and tries again until it or the store is closed.

        Args:
            on_change: Called with each Event after the dict is updated, in the mirror's thread or
                task. In a task it may be a coroutine function. If it falls so far behind that the
                history is compacted, it gets the difference as one event.
            consistency: With "eventual", it starts with the keys of any node, even without a
                majority, and is `stale` until it has read them linearizably.
        """
        source = dengine._api.feeds.Source(
            raw := as_bytes(prefix),
            lambda consistency: self._read_mirror(raw, consistency),
            lambda since, seconds: self.watch(prefix=raw, since=since, timeout=seconds),
            lambda compare, seconds: self.txn(compare, timeout=seconds),
            self._generation,
        )
        return dengine._api.mirrors.AsyncMirror(source, on_change, consistency)

    # --------------------------------------------------------------------------- leases and locks
    def lease(
        self, ttl: Duration = 10, *, timeout: float | None = None
    ) -> dengine._api.leases.tasks.AsyncLease:
        """Return a self-renewing lease, as a context manager.

        Args:
            ttl: The lease ends if it is not renewed for this many seconds, 10 by default.
            timeout: How many seconds to wait for creating or revoking the lease, or for listing its
                keys.
        """
        return dengine._api.leases.tasks.AsyncLease(self, ttl, timeout)

    def lock(
        self, name: Bytes, ttl: Duration = 10, timeout: float | None = None, *, label: str = ""
    ) -> dengine._api.locks.tasks.AsyncLock:
        """Return a fair lock with a fencing token, as a context manager. See `AsyncLock`.

        Args:
            ttl: The lock passes to the next waiter if its holder fails to renew it for this many
                seconds, 10 by default.
            timeout: Entering the block raises TimeoutError after waiting for this many seconds. By
                default it waits indefinitely.
            label: What `holder` reports. The default is the host name and the process id.
        """
        return dengine._api.locks.tasks.AsyncLock(self, name, ttl, timeout, label)

    async def holder(
        self, name: Bytes, *, timeout: float | None = None
    ) -> dengine._api.locks.Holder | None:
        """Return who holds the lock or leads the election `name`, or None if nobody does.

        That may change at any moment, so use it for display, and a `fence` for safety.

        Args:
            timeout: As in `get`.
        """
        reader, _ = await self._reader(timeout)
        waiters = await reader.range(dengine._api.locks.Name(name).range)
        return next(iter(dengine._api.locks.queue_of(waiters)), None)

    async def lead(
        self, name: Bytes, main: Callable[..., Awaitable[T]], *, ttl: Duration = 10, label: str = ""
    ) -> T:
        """Win the leader election `name`, then run `main(lock)` or `main()` and return its result.

        If leadership is lost, a coroutine is cancelled, and a blocking `main` must return once
        `lock.lost` is true. This then campaigns again and reruns it. This election is among your
        own processes, and unrelated to the Raft leader.

        Args:
            ttl: If the leader dies, another candidate takes over after about this many seconds, 10
                by default.
            label: As in `lock`.
        """
        return await dengine._api.locks.tasks.lead(lambda: self.lock(name, ttl, label=label), main)

    # ----------------------------------------------------------------- Python values and machines
    @overload
    def typed(
        self, prefix: str, kind: type[T], *, codec: dengine._values.codecs.CodecName = "json"
    ) -> dengine._api.typed._async.AsyncTyped[T]: ...
    @overload
    def typed(
        self, prefix: str, kind: TypeForm[T], *, codec: dengine._values.codecs.CodecName = "json"
    ) -> dengine._api.typed._async.AsyncTyped[T]: ...
    @overload
    def typed(
        self, prefix: str = "", kind: Any = Any, *, codec: dengine._values.codecs.CodecName = "json"
    ) -> dengine._api.typed._async.AsyncTyped[Any]: ...
    def typed(
        self, prefix: str = "", kind: Any = Any, *, codec: dengine._values.codecs.CodecName = "json"
    ) -> dengine._api.typed._async.AsyncTyped[Any]:
        """Return a view of the keys under `prefix`, with values of the type `kind`.

        See `AsyncTyped`.

        Args:
            kind: A pydantic model or any type that msgspec supports, such as a dataclass. Without
                it, values are plain JSON values.
            codec: "json" (the default), "msgpack" or "pickle", or "npy" for numpy arrays.
        """
        return dengine._api.typed._async.AsyncTyped(self, prefix, kind, codec)

    @overload
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[T]],
        kind: type[T],
        *,
        codec: dengine._values.codecs.CodecName = "json",
        ttl: Duration = 10,
    ) -> T: ...
    @overload
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[object]],
        kind: Any,
        *,
        codec: dengine._values.codecs.CodecName = "json",
        ttl: Duration = 10,
    ) -> Any: ...
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[object]],
        kind: Any,
        *,
        codec: dengine._values.codecs.CodecName = "json",
        ttl: Duration = 10,
    ) -> Any:
        """Run `function()` in only one process, and return its result to every caller.

        The result stays at the key `name` until you delete it. If the function raises, the next
        caller runs it. If its process dies, another takes over, so the function runs at least once,
        not exactly once.

        Args:
            kind: The type of the result, as in `typed`. With `typing.Any`, only plain data is
                accepted, and anything else is refused after the function has run.
            codec: As in `typed`.
            ttl: If the process dies, another takes over after this many seconds, 10 by default.
        """
        return await dengine._api.once.once_async(
            self, name, function, dengine._values.codecs.checked_codec(codec, kind), ttl
        )

    @overload
    def machine(self, name: str) -> MachineProxy: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> type[M]: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> object:
        """Return a proxy for a state machine: `await db.machine("ledger").transfer(a, b, 5)`.

        A command is as durable as a put. It raises Refused if the machine rejects it, and otherwise
        the errors of `put`. An unknown name raises RequestError.

        Args:
            kind: The machine's class. It informs type checkers, and a client needs it to return
                annotated types instead of JSON.
        """
        return self._machine(name, kind)

    # --------------------------------------------------------------------------------- life cycle
    @abstractmethod
    async def close(self) -> None:
        """Release the node or the connections. Idempotent, and called by `async with`."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
