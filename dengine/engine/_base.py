"""The methods of an Engine that do not depend on which process runs its node."""

from __future__ import annotations

import asyncio
from abc import ABC
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
)
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Self, TypeVar, cast

from dengine._core.calls import writes
from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._local.iterators import EngineRangeIterator
from dengine._local.ranges import range_of
from dengine._local.read_view import AsyncPinReader
from dengine._model.arguments import Duration
from dengine._model.outcomes import Operations, Outcome, partial_delete_error
from dengine._model.types import (
    MAX_PAGE_ITEMS,
    PAGE_BYTES,
    PAGE_ITEMS,
    Page,
    public,
)
from dengine._recipes import many, transact
from dengine._recipes.async_leases import AsyncLease, AsyncRenewer
from dengine._recipes.async_locks import AsyncLock, lead
from dengine._recipes.blocking import resolve
from dengine._recipes.interfaces import AsyncRangeIterator, AsyncWatch
from dengine._recipes.locks import fenced
from dengine._recipes.mirrors import IDLE_CHECK_S, AsyncMirror, State
from dengine._recipes.transact import AsyncTransaction
from dengine.errors import (
    Error,
)
from dengine.typed import AsyncValueMethods

if TYPE_CHECKING:
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._model.types import Consistency, Event
else:
    Bytes = bytes

T = TypeVar("T")


@public
class Leadership(NamedTuple):
    """The Raft leadership as one node sees it, as yielded by `Engine.leadership`.

    `leader` is the leader's node id in `term`, or None while no leader is known. `is_self` is true
    if this node is the leader.
    """

    term: int
    leader: int | None
    is_self: bool


class BaseEngine(AsyncValueMethods, ABC):
    """The base class of unshared and shared engines."""

    _renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer]

    if TYPE_CHECKING:  # supplied by the subclasses
        close: Any
        closed_error: Any
        entry: Any
        pin: Any
        start: Any

        def commit(
            self, write: writes.Write[T], *, timeout: float | None = None
        ) -> Awaitable[T]: ...
        def leadership(self) -> AsyncIterator[Leadership]: ...
        def watch(
            self,
            key: Bytes | None = None,
            *,
            prefix: Bytes | None = None,
            since: int | None = None,
            timeout: float | None = None,
        ) -> AsyncWatch: ...

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    # ----------------------------------------------------------------------------------- ranges
    def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[tuple[bytes, bytes]]:
        """Return the (key, value) pairs of a range in key order, for `async for` or `await`.

        The range has the keys that begin with `prefix` and satisfy `start <= key < end`, up to
        `limit` of them. `reverse` begins with the last key. All pairs are read at one revision.
        """
        return EngineRangeIterator(
            range_of(prefix, start, end, limit, reverse),
            Part.PAIRS,
            self.pin(consistency=consistency, timeout=timeout),
        )

    def keys(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[bytes]:
        """Return the keys of a range in order. See `items`."""
        return EngineRangeIterator(
            range_of(prefix, start, end, limit, reverse),
            Part.KEYS,
            self.pin(consistency=consistency, timeout=timeout),
        )

    def values(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> AsyncRangeIterator[bytes]:
        """Return the values of a range in key order. See `items`."""
        return EngineRangeIterator(
            range_of(prefix, start, end, limit, reverse),
            Part.VALUES,
            self.pin(consistency=consistency, timeout=timeout),
        )

    def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Return the number of keys in a range. See `items`."""
        return _read_pinned(
            range_of(prefix, start, end, limit, reverse).count,
            self.pin(consistency=consistency, timeout=timeout),
        )

    def scan(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Awaitable[Page]:
        """Return one page of a range. See `Store.scan`."""
        return _read_pinned(
            range_of(prefix, start, end, limit, reverse, MAX_PAGE_ITEMS).page,
            self.pin(consistency=consistency, timeout=timeout),
        )

    # ------------------------------------------------------------------------------ transactions
    def add(
        self, key: Bytes, n: int = 1, *, ttl: Duration | None = None, timeout: float | None = None
    ) -> Awaitable[int]:
        """Atomically add `n` to a counter and return its new value. See `Store.add`."""
        return self.commit(writes.add(key, n, ttl), timeout=timeout)

    async def get_many(
        self,
        keys: Iterable[Bytes],
        *,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> list[bytes | None]:
        """Return the values of several keys at one revision. See `Store.get_many`."""
        return many.from_pin(await self.pin(timeout=timeout), keys)

    def touch(
        self, key: Bytes, ttl: Duration | None, *, timeout: float | None = None
    ) -> Awaitable[bool]:
        """Replace the key's TTL, and return whether the key exists. See `Store.touch`."""
        return many.touch(partial(self.txn, timeout=timeout), key, ttl)

    async def delete_range(
        self,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        limit: int | None = None,
        *,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> int:
        """Delete a range and return the number of keys deleted. See `Store.delete_range`."""
        deleted = 0
        try:
            for part in writes.chunk_limits(limit):
                deleted += (
                    count := await self.commit(
                        writes.clear(prefix, start, end, part), timeout=timeout
                    )
                )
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
        timeout: float | None = None,
    ) -> Awaitable[Outcome]:
        """Atomically run `then` if all comparisons hold, else `otherwise`. See `Store.txn`."""
        if fence is None:
            return self.commit(writes.txn(compare, then, otherwise), timeout=timeout)
        return self.commit(fenced(writes.txn, compare, then, otherwise, fence), timeout=timeout)

    async def transact(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        fence: Any = None,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> T:
        """Await `function(t)` as a transaction and return its result. See `Store.transact`.

        `t` is an `AsyncTransaction`. `timeout` applies to each request and to all retries together,
        which by default raise ConflictError after 60 s.
        """

        async def begin() -> tuple[AsyncPinReader, bool]:
            return AsyncPinReader(await self.pin(timeout=timeout)), True

        async def commit(compare: Operations, then: Operations) -> bool:
            return (await self.txn(compare, then, fence=fence, timeout=timeout)).succeeded

        return await transact.run_async(function, begin, commit, transact.Retries(self, timeout))

    # ------------------------------------------------------------------ leases, mirrors and locks
    def lease(self, ttl: Duration = 10, *, timeout: float | None = None) -> AsyncLease:
        """Return a self-renewing lease of `ttl` seconds, for `async with`. See `AsyncLease`."""
        return AsyncLease(cast(Any, self), ttl, timeout)

    def mirror(
        self, prefix: Bytes = b"", *, on_change: Callable[[Event], object] | None = None
    ) -> AsyncMirror:
        """Return a live, read-only dict of a prefix, for `async with`. See `Store.mirror`.

        `on_change` may be a coroutine function.
        """

        async def read() -> State:
            pin = await self.pin()
            scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
            while page := await resolve(scan.take(PAGE_ITEMS, PAGE_BYTES)):
                items.update(page)
                await asyncio.sleep(0)
            return State(items, pin.revision)

        return AsyncMirror(
            read,
            lambda since: self.watch(prefix=prefix, since=since, timeout=IDLE_CHECK_S),
            on_change,
        )

    def lock(self, name: Bytes, ttl: Duration = 10, timeout: float | None = None) -> AsyncLock:
        """Return a distributed lock, for `async with`. See `Store.lock` and `AsyncLock`."""
        return AsyncLock(cast(Any, self), name, ttl, timeout)

    async def lead(
        self, name: Bytes, main: Callable[..., Awaitable[T]], *, ttl: Duration = 10
    ) -> T:
        """Win the leader election `name`, then await `main(lock)` or `main()` for its result.

        If leadership is lost, `main` is cancelled, and this campaigns again and reruns it. If the
        leader dies, another candidate takes over after about `ttl` seconds. This election is among
        your own processes, and unrelated to the Raft leader.
        """
        return await lead(lambda: self.lock(name, ttl), main)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        return self.watch(key, since=since, timeout=timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.entry(key, consistency="linearizable", timeout=timeout)

    async def wait_leader(self, timeout: float | None = None) -> int:  # noqa: ASYNC109
        """Wait for a Raft leader and return its id. Raise TimeoutError after `timeout` seconds."""
        async with asyncio.timeout(timeout):
            async for change in self.leadership():
                if change.leader is not None:
                    return change.leader
        raise self.closed_error()


async def _read_pinned(read: Callable[[Pin], Any], pinned: Awaitable[Pin]) -> Any:
    """Wait for the pin, then read from it."""
    return await resolve(read(await pinned))
