"""A client over HTTP for asyncio: what `dengine.client` offers, awaited.

Decides how a task waits, and how many calls go on at once. What is asked, what an answer means and
what is repeated is decided where it is for the blocking client.
"""
# ruff: noqa: ASYNC109 - `timeout` says whether a write was sent, which asyncio.timeout cannot
from __future__ import annotations

import asyncio
import contextlib
import select
import time
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Generator,
    Mapping,
    Sequence,
)
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from dengine._model.arguments import check_watch
from dengine._model.outcomes import Outcome, Steps
from dengine._model.types import MOST_ITEMS, Bytes, Item, Page
from dengine._recipes import transact
from dengine._recipes.async_leases import AsyncLease, AsyncRenewer
from dengine._recipes.async_locks import AsyncLock, lead
from dengine._recipes.locks import AGAIN_S, Place, ahead_in, fenced
from dengine._recipes.mirrors import QUIET_S, AsyncMirror, State
from dengine._recipes.transact import AsyncTransaction, Seen
from dengine.client._auth import File
from dengine.client._base import Nodes
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.batch import DEFAULTS, LIMITS, AsyncBatch, Limits
from dengine.client._commands.kv import Consistency, Request
from dengine.client._commands.machines import RemoteCalls
from dengine.client._commands.ranges import Pair, Rows, bounds
from dengine.client._commands.watch import Feed
from dengine.client._connection import Rest
from dengine.client._retry import LONGEST_S
from dengine.errors import Error, OverloadedError, RequestError

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Entry, Event
    from dengine._machines.base import Machine

TIMER_S = 1e6  # at most, at once
LIMITS_S = 60.0  # for which the limits of the nodes are cached
T = TypeVar("T")
M = TypeVar("M", bound="Machine")


class AsyncClient(Nodes):
    """For the tasks of one event loop at a time. Each call has a connection of its own, which is
    kept for the next. To cancel a call gives up its connection; a write may be applied all the
    same.

    `endpoints`, `timeout`, `silence`, `token`, `ca` and `certificate`: see `Client`. `max_calls`:
    so many calls go on at once; further ones wait for their turn, as part of their time.
    """

    def __init__(self, endpoints: str | Sequence[str], timeout: float = 6.0, *,
                 max_calls: int = 100, silence: float = 10.0, token: File | None = None,
                 ca: File | None = None,
                 certificate: File | tuple[File, File] | None = None) -> None:
        if max_calls < 1:
            raise ValueError(f"max_calls = {max_calls}: give 1 or more")
        self._max_calls = max_calls
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._polls: set[select.epoll] = set()  # of the calls that go on
        self._known_limits, self._limits_expire = DEFAULTS, 0.0
        # From here on a fork finds it.
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    # ------------------------------------------------------------------------------------- keys
    async def put(self, key: Bytes, value: Bytes, *, if_revision: int | None = None,
                  ttl: float | None = None, lease: Any = None, fence: Any = None,
                  timeout: float | None = None) -> int:
        """The revision of the write. `if_revision`: only if this is the key's `mod_revision`, 0:
        there is no such key; else `ConflictError`. `ttl`: the key ends after so many seconds;
        `lease`: with that one. `fence`: only while that lock is held; else `LeaseLostError`."""
        return await self._ask(kv.put(key, value, if_revision, ttl, lease, fence), timeout)

    @overload
    async def get(self, key: Bytes, default: None = None, *,
                  consistency: Consistency | None = None,
                  timeout: float | None = None) -> bytes | None: ...
    @overload
    async def get(self, key: Bytes, default: T, *, consistency: Consistency | None = None,
                  timeout: float | None = None) -> bytes | T: ...
    async def get(self, key: Bytes, default: Any = None, *,
                  consistency: Consistency | None = None, timeout: float | None = None) -> Any:
        """The value, or `default`. Without a consistency the node's default decides."""
        return await self._ask(kv.get(key, default, consistency), timeout)

    async def entry(self, key: Bytes, *, consistency: Consistency | None = None,
                    timeout: float | None = None) -> Entry | None:
        """The value with its revisions, or None."""
        return await self._ask(kv.entry(key, consistency), timeout)

    async def delete(self, key: Bytes, *, if_revision: int | None = None, fence: Any = None,
                     timeout: float | None = None) -> bool:
        """Whether there was such a key."""
        return await self._ask(kv.delete(key, if_revision, fence), timeout)

    # ------------------------------------------------------------------------------ transactions
    async def add(self, key: Bytes, n: int = 1, *, ttl: float | None = None,
                  timeout: float | None = None) -> int:
        """Adds to a number, which is kept as decimal text; a missing one counts as 0. Gives the new
        number. `ttl` counts from when the key was made."""
        return await self._ask(txn.add(key, n, ttl), timeout)

    async def delete_range(self, prefix: Bytes | None = None, start: Bytes | None = None,
                           end: Bytes | None = None, limit: int | None = None, *,
                           timeout: float | None = None) -> int:
        """Deletes the keys of a range, of which at least one bound is given, or its first `limit`;
        gives how many. More than 10,000 are deleted in several steps, each of which is one change.
        """
        return await self._ask(txn.clear(prefix, start, end, limit), timeout)

    def batch(self, *, if_revisions: Mapping[Bytes, int] | None = None, fence: Any = None,
              timeout: float | None = None) -> AsyncBatch:
        """Many changes as one write: `async with client.batch() as b: b[key] = value`. See
        Store.batch."""
        return AsyncBatch(lambda wanted: self._ask(wanted, timeout),
                          lambda: self._limits(timeout), if_revisions, fence)

    async def _limits(self, timeout: float | None) -> Limits:
        """Returns the limits of the nodes, which are cached. A failure is left to the write."""
        if time.monotonic() >= self._limits_expire:
            with contextlib.suppress(Error):
                self._known_limits = await self._ask(LIMITS, min(self._seconds(timeout), 1.0))
            self._limits_expire = time.monotonic() + LIMITS_S
        return self._known_limits

    async def txn(self, compare: Steps = (), then: Steps = (), otherwise: Steps = (), *,
                  fence: Any = None, timeout: float | None = None) -> Outcome:
        """Does all of `then` if all comparisons hold, else all of `otherwise`, in one step: see
        Store.txn. Gives an Outcome(succeeded, revision, results)."""
        return await self._ask(fenced(txn.ask, compare, then, otherwise, fence), timeout)

    @overload
    def machine(self, name: str) -> RemoteCalls: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> type[M]: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """A state machine of the cluster, to call its commands and queries:
        `await client.machine("ledger").transfer("ann", "bob", 5)`. It raises Refused if the machine
        refused a command, and what `put` raises. With its class as `kind`, results have their
        annotated types and calls are type-checked; without it results are JSON values."""
        return RemoteCalls(self._ask, name, kind)

    async def transact(self, function: Callable[[AsyncTransaction], Awaitable[T]], *,
                       fence: Any = None, timeout: float | None = None) -> T:
        """Awaits function(t), which reads with `await t.get(key)` and `await t.items(prefix)`, and
        writes t[key] = value. What it wrote is written in one step if nothing that it read has
        changed meanwhile; else it runs again. Gives what it returned. `timeout` is for each
        request, and for the retries together (60 s by default; then ConflictError).
        """
        async def begin() -> tuple[_Reader, bool]:
            return _Reader(self, timeout), False

        async def commit(compare: Steps, then: Steps) -> bool:
            return (await self.txn(compare, then, fence=fence, timeout=timeout)).succeeded

        return await transact.run_async(function, begin, commit, transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------- leases
    async def item(self, key: Bytes, *, consistency: Consistency | None = None,
                   timeout: float | None = None) -> Item | None:
        """All that is known of a key: Item(value, create_revision, mod_revision, version, lease,
        remaining), or None."""
        return await self._ask(leases.item(key, consistency), timeout)

    def lease(self, ttl: float = 10, *, timeout: float | None = None) -> AsyncLease:
        """Keys that go when this task does: `async with client.lease() as lease: await
        client.put(key, value, lease=lease)`. It renews itself while the `async with` lasts; see
        AsyncLease."""
        return AsyncLease(self, ttl, timeout)

    async def _grant(self, ttl: float, timeout: float | None) -> int:
        return await self._ask(leases.grant(ttl), timeout, for_lease=True)

    async def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return await self._drive(leases.renew(ids), min(timeout, self._timeout))

    async def _revoke(self, id: int, timeout: float | None) -> bool:
        return await self._ask(leases.revoke(id), timeout, for_lease=True)

    async def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        return await self._ask(leases.look(id), timeout) or []

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: float = 10, timeout: float | None = None) -> AsyncLock:
        """A lock that one of many holds, in the order in which they ask: `async with
        client.lock("name") as lock: await client.put(key, value, fence=lock)`. After `ttl` seconds
        without a word from its holder somebody else gets it. Waits for `timeout` seconds
        (TimeoutError); see AsyncLock."""
        return AsyncLock(self, name, ttl, timeout)

    async def lead(self, name: Bytes, main: Callable[..., Awaitable[T]], *, ttl: float = 10) -> T:
        """Awaits main(lock), or main(), while this process has the lead `name`, and gives what it
        returns. When the lead is lost main is cancelled, and this asks again."""
        return await lead(lambda: self.lock(name, ttl), main)

    async def _place(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Place:
        seconds = min(timeout, self._timeout)
        with contextlib.suppress(RequestError):  # a node of version 0.2 does not have the route
            return await self._ask(leases.place(key, token), seconds, for_lease=True)
        wanted = bounds(prefix, b"", None, None, False, "linearizable")
        found = AsyncItems(lambda: self._ask(ranges.entries(wanted), seconds), seconds)
        return Place(ahead_in(await found, key, token), found.revision)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        feed = Feed(key, None, None, None, since, False, self._silence)
        return AsyncWatch(feed, lambda wanted: self._drive(wanted, AGAIN_S), timeout)

    async def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return await self._drive(kv.entry(key, "linearizable"), timeout)

    # ------------------------------------------------------------------------------------- ranges
    def items(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False,
              consistency: Consistency | None = None,
              timeout: float | None = None) -> AsyncItems[Pair]:
        """(key, value) pairs in key order, of keys that begin with `prefix`, are not below `start`
        and are below `end`, at most `limit`; `reverse` begins with the last one.

        `async for` gives one after the other, `await` a list: of one state of the store, the one
        when the first is asked for. `timeout`: for the first one, and for each silence afterwards.
        """
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return AsyncItems(lambda: self._ask(ranges.items(wanted), timeout), self._seconds(timeout))

    def keys(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False,
             consistency: Consistency | None = None,
             timeout: float | None = None) -> AsyncItems[bytes]:
        """Keys in order; see `items`."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return AsyncItems(lambda: self._ask(ranges.keys(wanted), timeout), self._seconds(timeout))

    def values(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
               limit: int | None = None, reverse: bool = False,
               consistency: Consistency | None = None,
               timeout: float | None = None) -> AsyncItems[bytes]:
        """Values in the order of their keys; see `items`."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return AsyncItems(lambda: self._ask(ranges.values(wanted), timeout), self._seconds(timeout))

    async def count(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
                    limit: int | None = None, reverse: bool = False,
                    consistency: Consistency | None = None, timeout: float | None = None) -> int:
        """How many keys `items` of the same arguments gives."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return await self._ask(ranges.count(wanted), timeout)

    async def scan(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
                   limit: int | None = None, reverse: bool = False,
                   consistency: Consistency | None = None, timeout: float | None = None) -> Page:
        """A page of a range: Page(items, revision, next), for whoever reads a range in parts.

        It has 1,000 items or `limit`, 10,000 at most, and fewer where they have more than 1 MiB.
        `next` is the `start` of the next page or, in reverse, its `end`; None: nothing is left.
        """
        wanted = bounds(prefix, start, end, limit, reverse, consistency, MOST_ITEMS)
        return await self._ask(ranges.page(wanted), timeout)

    # ------------------------------------------------------------------------------------- changes
    def watch(self, key: Bytes | None = None, *, prefix: Bytes | None = None,
              start: Bytes | None = None, end: Bytes | None = None, since: int | None = None,
              previous: bool = False, timeout: float | None = None) -> AsyncWatch:
        """The changes of a key, or of a range, for `async for`: see Client.watch. It begins when
        the first event is asked for, or with `async with`."""
        check_watch(key, prefix, start, end, since, timeout)
        feed = Feed(key, prefix, start, end, since, previous, self._silence)
        return AsyncWatch(feed, lambda wanted: self._ask(wanted, None), timeout)

    def mirror(self, prefix: Bytes = b"", *,
               on_change: Callable[[Event], object] | None = None) -> AsyncMirror:
        """A read-only dict of the keys that begin with `prefix`, kept up to date while its `async
        with` lasts: see Store.mirror. While no node answers, it stays as it is."""
        async def read() -> State:
            wanted = bounds(prefix, b"", None, None, False, None)
            found = await self._ask(ranges.items(wanted), None)

            async def taken() -> Rows[Pair]:
                return found

            return State(dict(await AsyncItems(taken, self._timeout)), found.revision)

        return AsyncMirror(read, lambda since: self.watch(prefix=prefix, since=since,
                                                          timeout=QUIET_S), on_change)

    # ------------------------------------------------------------------------------------- life
    async def close(self) -> None:
        """Closes the connections that nobody uses now; the others when their calls end."""
        self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _after_fork(self) -> None:
        """The loop of the parent watches these, also through our descriptors."""
        for poll in self._polls:
            poll.close()
        self._polls = set()
        self._loop = None
        super()._after_fork()

    # ------------------------------------------------------------------------------------- waiting
    async def _ask(self, wanted: Request[T], timeout: float | None, *,
                   for_lease: bool = False) -> T:
        """Requests for leases have a queue of their own, and renewals have none."""
        seconds = self._seconds(timeout)
        turns = self._turns_here()[for_lease]
        if turns.locked():
            seconds -= await self._turn(turns, seconds)
        else:
            await turns.acquire()  # at once
        try:
            return await self._drive(wanted, seconds)
        finally:
            turns.release()

    def _turns_here(self) -> list[asyncio.Semaphore]:
        """A new loop, after the end of another or in a forked child, begins anew."""
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._loop, self._turns = loop, [asyncio.Semaphore(self._max_calls) for _ in range(2)]
        return self._turns

    async def _turn(self, turns: asyncio.Semaphore, seconds: float) -> float:
        """How long it took to get one."""
        begun = time.monotonic()
        try:
            async with asyncio.timeout(min(seconds, LONGEST_S)):
                await turns.acquire()
        except TimeoutError:
            raise OverloadedError(
                f"{self._max_calls} other calls of this client were under way for {seconds:g} s: "
                "nothing was changed; repeat it later, or give a higher max_calls") from None
        return time.monotonic() - begun

    async def _drive(self, wanted: Request[T], timeout: float) -> T:
        poll = select.epoll()  # for the loop, one descriptor stands for all that the call waits for
        self._polls.add(poll)
        steps = self._steps(wanted, timeout, poll)
        try:
            seconds = next(steps)
            while True:
                await _readable(poll.fileno(), seconds)
                seconds = steps.send(poll.poll(0))
        except StopIteration as done:
            result: T = done.value
            return result
        finally:
            steps.close()
            self._polls.discard(poll)
            poll.close()


class _Reader:
    """What the function of a transact reads: each as it is when it is asked for."""

    def __init__(self, client: AsyncClient, timeout: float | None) -> None:
        self._client, self._timeout = client, timeout

    async def entry(self, key: bytes) -> Seen | None:
        found = await self._client.entry(key, timeout=self._timeout)
        return None if found is None else Seen(key, found.value, found.mod_revision)

    async def range(self, prefix: bytes, start: bytes, end: bytes) -> list[Seen]:
        wanted = bounds(prefix, start, end, None, False, "linearizable")
        return await AsyncItems(lambda: self._client._ask(ranges.entries(wanted), self._timeout),
                                self._client._seconds(self._timeout))


class AsyncItems(AsyncIterator[T], Awaitable[list[T]]):
    """What a range has: one by one, or with `await` as a list. It has a connection from the first
    one on, until all is read, it is closed, or nobody refers to it."""

    def __init__(self, ask: Callable[[], Awaitable[Rows[T]]], timeout: float) -> None:
        self._ask, self._timeout = ask, timeout
        self._rows: Rows[T] | None = None

    async def __anext__(self) -> T:
        if self._rows is None:
            self._rows = await self._ask()
        while not self._rows.ready():
            if not await _readable(self._rows.fileno(), self._timeout):
                raise self._rows.broken(f"no answer for {self._timeout:g} s")
        for item in self._rows:
            return item
        raise StopAsyncIteration

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._rest().__await__()

    async def _rest(self) -> list[T]:
        return [item async for item in self]

    @property
    def revision(self) -> int:
        """Of the state that it is of, once all is read."""
        return 0 if self._rows is None else self._rows.revision

    async def aclose(self) -> None:
        if self._rows is not None:
            self._rows.close()


class AsyncWatch(AsyncIterator["Event"]):
    """The changes of keys, one revision after the other: see AsyncClient.watch. Closed by `aclose`,
    `async with`, or when nobody refers to it; then it ends."""

    def __init__(self, feed: Feed, ask: Callable[[Request[Rest]], Awaitable[Rest]],
                 timeout: float | None) -> None:
        self._feed, self._ask, self._timeout = feed, ask, timeout
        self._lock = asyncio.Lock()

    @property
    def revision(self) -> int:
        """Everything up to here was given, and the next event asked for: `since=watch.revision`
        goes on without a gap or a repeat, at any node."""
        return self._feed.revision or 0

    async def __anext__(self) -> Event:
        self._feed.check_process()
        end = time.monotonic() + (float("inf") if self._timeout is None else self._timeout)
        async with self._lock:
            while not self._feed.begun() or (event := self._feed.next()) is None:
                if self._feed.closed:
                    raise StopAsyncIteration
                if not await self._listen(end - time.monotonic()):
                    raise TimeoutError("nothing that this watch is for was changed in its time; it "
                                       "goes on with the next call")
            return event

    async def _listen(self, seconds: float = float("inf")) -> bool:
        """Listens to a node, and returns False when the time is over. Connecting is not cut short,
        or a watch with a short timeout would never begin."""
        feed = self._feed
        if feed.rest is None and feed.pause_s() > 0:
            await asyncio.sleep(min(seconds, feed.pause_s()))
            return seconds > 0
        if feed.rest is None:
            feed.begin(await self._ask(feed.request()))
        elif await _readable(feed.rest.fileno(), max(0.0, min(seconds, feed.silent_s()))):
            feed.read()
        elif feed.silent_s() <= 0:
            feed.leave()
        else:
            return seconds > 0
        return True

    async def aclose(self) -> None:
        """Also for a task that waits."""
        self._feed.closed = True
        if self._feed.rest is not None and self._lock.locked():
            self._feed.rest.wake()
        else:
            self._feed.close()

    async def __aenter__(self) -> Self:
        async with self._lock:
            while not self._feed.begun():  # what is changed from now on is to come
                await self._listen()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


async def _readable(fd: int, seconds: float) -> bool:
    """Waits until it is; False: not within that time."""
    loop = asyncio.get_running_loop()
    readable = loop.create_future()
    timer = loop.call_later(min(seconds, TIMER_S), _tell, readable, False)
    loop.add_reader(fd, _tell, readable, True)
    try:
        told: bool = await readable
        return told or _is_readable(fd)  # a timer that is due at once runs before the poll
    finally:
        timer.cancel()
        loop.remove_reader(fd)


def _is_readable(fd: int) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(0))


def _tell(waiting: asyncio.Future[bool], what: bool) -> None:
    if not waiting.done():
        waiting.set_result(what)
