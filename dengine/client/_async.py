"""AsyncClient, and how an asyncio task waits for requests, range streams and watches."""

# ruff: noqa: ASYNC109 - unlike asyncio.timeout, `timeout` reports whether a write was sent
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Generator, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from dengine._model.arguments import Duration, check_watch
from dengine._model.outcomes import Operations, Outcome
from dengine._model.types import (
    MAX_PAGE_ITEMS,
    Bytes,
    Consistency,
    Entry,
    Event,
    Item,
    Page,
    public,
)
from dengine._recipes import many, transact
from dengine._recipes.async_leases import AsyncLease, AsyncRenewer
from dengine._recipes.async_locks import AsyncLock, lead
from dengine._recipes.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch, MachineProxy
from dengine._recipes.locks import RETRY_DELAY_S, QueuePosition, fenced
from dengine._recipes.mirrors import IDLE_CHECK_S, AsyncMirror
from dengine._recipes.transact import AsyncTransaction, KeyValue
from dengine._system.clock import monotonic
from dengine.client import _tracing
from dengine.client._async_wait import Responses, readable, ready
from dengine.client._auth import File
from dengine.client._base import BaseClient, BaseClientWatch
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.batch import DEFAULTS, LIMITS, AsyncClientBatch, Limits
from dengine.client._commands.kv import Request
from dengine.client._commands.machines import RemoteMachine
from dengine.client._commands.ranges import Pair, Rows, bounds
from dengine.client._commands.watch import WatchState
from dengine.client._connection import ResponseStream
from dengine.client._retry import MAX_TIMEOUT_S, Steps, decode
from dengine.client._short_path import FirstAttempt
from dengine.client._wait import wait
from dengine.errors import Error, OverloadedError
from dengine.typed import AsyncValueMethods

if TYPE_CHECKING:
    from dengine._machines.base import Machine

LIMITS_CACHE_S = 60.0  # how long the nodes' size limits are cached
T = TypeVar("T")
M = TypeVar("M", bound="Machine")


@public
class AsyncClient(BaseClient, AsyncValueMethods):
    """An asyncio HTTP client for a cluster, for the tasks of one event loop at a time.

    It has the methods and arguments of `Client`, and likewise a pickle of it contains the token. At
    most `max_calls` calls run concurrently; others wait, which counts towards their timeout.
    Cancelling a call aborts its connection, but a write may still be applied.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        timeout: float = 6.0,
        *,
        max_calls: int = 100,
        silence: float = 5.0,
        token: File | None = None,
        ca: File | None = None,
        certificate: File | tuple[File, File] | None = None,
    ) -> None:
        if max_calls < 1:
            raise ValueError(f"max_calls must be at least 1, not {max_calls}")
        self._max_calls = max_calls
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._responses: Responses | None = None
        self._known_limits, self._limits_expire = DEFAULTS, 0.0
        # Last, because this registers the client with the fork handler.
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    def __getstate__(self) -> dict[str, Any]:
        return super().__getstate__() | {"max_calls": self._max_calls}

    def __setstate__(self, arguments: dict[str, Any]) -> None:
        AsyncClient.__init__(self, **arguments)

    # ------------------------------------------------------------------------------------- keys
    async def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> int:
        """Set a key and return the revision of the write. See `Client.put`."""
        return await self._request(kv.put(key, value, if_revision, ttl, lease, fence), timeout)

    @overload
    async def get(
        self,
        key: Bytes,
        default: None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> bytes | None: ...
    @overload
    async def get(
        self,
        key: Bytes,
        default: T,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> bytes | T: ...
    async def get(
        self,
        key: Bytes,
        default: Any = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Return the key's value, or `default` if it does not exist. See `Client.get`."""
        return await self._request(kv.get(key, default, consistency), timeout)

    async def entry(
        self, key: Bytes, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Entry | None:
        """Return the key's value with its revisions, or None. See `Client.entry`."""
        return await self._request(kv.entry(key, consistency), timeout)

    async def delete(
        self,
        key: Bytes,
        *,
        if_revision: int | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> bool:
        """Delete a key and return whether it existed. See `Client.delete`."""
        return await self._request(kv.delete(key, if_revision, fence), timeout)

    # ------------------------------------------------------------------------------ transactions
    async def add(
        self, key: Bytes, n: int = 1, *, ttl: Duration | None = None, timeout: float | None = None
    ) -> int:
        """Atomically add `n` to a counter and return its new value. See `Client.add`."""
        return await self._request(txn.add(key, n, ttl), timeout)

    async def get_many(
        self, keys: Iterable[Bytes], *, timeout: float | None = None
    ) -> list[bytes | None]:
        """Return the values of several keys at one revision. See `Store.get_many`."""
        return await many.from_txn(partial(self.txn, timeout=timeout), keys)

    async def touch(
        self, key: Bytes, ttl: Duration | None, *, timeout: float | None = None
    ) -> bool:
        """Replace the key's TTL, and return whether the key exists. See `Store.touch`."""
        return await many.touch(partial(self.txn, timeout=timeout), key, ttl)

    async def delete_range(
        self,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        limit: int | None = None,
        *,
        timeout: float | None = None,
    ) -> int:
        """Delete a range and return the number of keys deleted. See `Client.delete_range`."""
        return await self._request(txn.clear(prefix, start, end, limit), timeout)

    def batch(
        self,
        *,
        if_revisions: Mapping[Bytes, int] | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> AsyncBatch:
        """Return a batch: `async with client.batch() as b: b[key] = value`. See `Client.batch`."""
        return AsyncClientBatch(
            lambda request: self._request(request, timeout),
            lambda: self._limits(timeout),
            if_revisions,
            fence,
        )

    async def _limits(self, timeout: float | None) -> Limits:
        """Return the nodes' cached size limits. Errors are left for the write to report."""
        if monotonic() >= self._limits_expire:
            with contextlib.suppress(Error):
                self._known_limits = await self._request(LIMITS, min(self._seconds(timeout), 1.0))
            self._limits_expire = monotonic() + LIMITS_CACHE_S
        return self._known_limits

    async def txn(
        self,
        compare: Operations = (),
        then: Operations = (),
        otherwise: Operations = (),
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> Outcome:
        """Atomically run `then` if all comparisons hold, else `otherwise`. See `Client.txn`."""
        return await self._request(fenced(txn.request, compare, then, otherwise, fence), timeout)

    @overload
    def machine(self, name: str) -> MachineProxy: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> type[M]: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """Return a proxy for a state machine, whose calls are awaited. See `Client.machine`."""
        return RemoteMachine(self._request, name, kind)

    async def transact(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> T:
        """Await `function(t)` as a transaction and return its result. See `Client.transact`."""

        async def begin() -> tuple[_Reader, bool]:
            return _Reader(self, timeout), False

        async def commit(compare: Operations, then: Operations) -> bool:
            return (await self.txn(compare, then, fence=fence, timeout=timeout)).succeeded

        return await transact.run_async(function, begin, commit, transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------- leases
    async def item(
        self, key: Bytes, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Item | None:
        """Return the key's value and metadata, or None if it does not exist."""
        return await self._request(leases.item(key, consistency), timeout)

    def lease(self, ttl: Duration = 10, *, timeout: float | None = None) -> AsyncLease:
        """Return a self-renewing lease of `ttl` seconds, for `async with`. See `AsyncLease`."""
        return AsyncLease(self, ttl, timeout)

    async def _grant(self, ttl: float, timeout: float | None) -> int:
        return await self._request(leases.grant(ttl), timeout, for_lease=True)

    async def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return await self._drive(leases.renew(ids), min(timeout, self._timeout))

    async def _revoke(self, id: int, timeout: float | None) -> bool:
        return await self._request(leases.revoke(id), timeout, for_lease=True)

    async def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        return await self._request(leases.keys_of(id), timeout) or []

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: Duration = 10, timeout: float | None = None) -> AsyncLock:
        """Return a distributed lock, for `async with`. See `Client.lock` and `AsyncLock`."""
        return AsyncLock(self, name, ttl, timeout)

    async def lead(
        self, name: Bytes, main: Callable[..., Awaitable[T]], *, ttl: Duration = 10
    ) -> T:
        """Win the leader election `name`, then await `main`. See `Engine.lead`."""
        return await lead(lambda: self.lock(name, ttl), main)

    async def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> QueuePosition:
        return await self._read_position(
            partial(self._request, for_lease=True), prefix, key, token, timeout
        )

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        state = WatchState(key, None, None, None, since, False, self._silence)
        return AsyncClientWatch(state, lambda request: self._drive(request, RETRY_DELAY_S), timeout)

    async def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return await self._drive(kv.entry(key, "linearizable"), timeout)

    # ------------------------------------------------------------------------------------- ranges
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
    ) -> AsyncItems[Pair]:
        """Return the (key, value) pairs of a range, for `async for` or `await`.

        They are read at one revision, when the first is requested. See `Client.items`.
        """
        return self._stream(
            ranges.items(bounds(prefix, start, end, limit, reverse, consistency)), timeout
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
    ) -> AsyncItems[bytes]:
        """Return the keys of a range in order. See `items`."""
        return self._stream(
            ranges.keys(bounds(prefix, start, end, limit, reverse, consistency)), timeout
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
    ) -> AsyncItems[bytes]:
        """Return the values of a range in key order. See `items`."""
        return self._stream(
            ranges.values(bounds(prefix, start, end, limit, reverse, consistency)), timeout
        )

    def _stream(self, request: Request[Rows[T]], timeout: float | None) -> AsyncItems[T]:
        return AsyncItems(lambda: self._request(request, timeout), self._seconds(timeout))

    async def _read_all(
        self, request: Request[Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        stream = self._stream(request, timeout)
        return await stream, stream.revision

    async def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> int:
        """Return the number of keys in a range. See `items`."""
        selected = bounds(prefix, start, end, limit, reverse, consistency)
        return await self._request(ranges.count(selected), timeout)

    async def scan(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Page:
        """Return one page of a range. See `Client.scan`."""
        selected = bounds(prefix, start, end, limit, reverse, consistency, MAX_PAGE_ITEMS)
        return await self._request(ranges.page(selected), timeout)

    # ------------------------------------------------------------------------------------- watches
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
        """Watch a key or a range with `async for`. See `Client.watch`.

        The watch starts on entering `async with`, or else when the first event is requested.
        """
        check_watch(key, prefix, start, end, since, timeout)
        state = WatchState(key, prefix, start, end, since, previous, self._silence)
        return AsyncClientWatch(state, lambda request: self._request(request, None), timeout)

    def mirror(
        self, prefix: Bytes = b"", *, on_change: Callable[[Event], object] | None = None
    ) -> AsyncMirror:
        """Return a live, read-only dict of a prefix, for `async with`. See `Client.mirror`."""
        return AsyncMirror(
            lambda: self._read_mirror(prefix),
            lambda since: self.watch(prefix=prefix, since=since, timeout=IDLE_CHECK_S),
            on_change,
        )

    # ---------------------------------------------------------------------------------- life cycle
    async def close(self) -> None:
        """Close idle connections now, and the others when their calls end."""
        self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _after_fork(self) -> None:
        if self._responses is not None:
            self._responses.close_selector()
        self._loop = self._responses = None
        super()._after_fork()

    # ------------------------------------------------------------------------------------- waiting
    async def _request(
        self, request: Request[T], timeout: float | None, *, for_lease: bool = False
    ) -> T:
        """Send a request within `max_calls`. Leases have their own quota; renewals bypass both."""
        seconds = self._seconds(timeout)
        slots = self._loop_slots()[for_lease]
        if slots.locked():
            seconds -= await self._wait_for_slot(slots, seconds)
        else:
            await slots.acquire()  # does not suspend
        try:
            return await self._drive(request, seconds)
        finally:
            slots.release()

    def _loop_slots(self) -> list[asyncio.Semaphore]:
        """Return the semaphores for the running loop, creating new ones if the loop has changed."""
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._loop, self._slots = loop, [asyncio.Semaphore(self._max_calls) for _ in range(2)]
        return self._slots

    async def _wait_for_slot(self, slots: asyncio.Semaphore, seconds: float) -> float:
        """Wait for a free slot and return how long that took."""
        started = monotonic()
        try:
            async with asyncio.timeout(min(seconds, MAX_TIMEOUT_S)):
                await slots.acquire()
        except TimeoutError:
            raise OverloadedError(
                f"this client had {self._max_calls} other calls in flight for {seconds:g} s: "
                "nothing was changed; retry later, or raise max_calls"
            ) from None
        return monotonic() - started

    async def _drive(self, request: Request[T], timeout: float) -> T:
        first, responses = FirstAttempt(), self._responses
        if responses is None or responses.loop is not asyncio.get_running_loop():
            responses = self._responses = Responses(asyncio.get_running_loop())
        try:
            if (
                not _tracing.is_active()
                and first.send(self._endpoints, request, timeout)
                and await responses.wait(first.fd)
                and (response := first.receive(request))
            ):
                self._latency.record(monotonic() - first.started)
                return decode(request, response)
            return await _run(self._steps(first, request, timeout))
        except BaseException:
            first.abort()
            raise


async def _run(steps: Steps[T]) -> T:
    """Run the retry loop of one request, waiting in the event loop between its steps."""
    try:
        readers, writers, seconds = next(steps)
        while True:
            await ready(readers, writers, seconds)
            readers, writers, seconds = steps.send(wait(readers, writers, 0.0))
    except StopIteration as done:
        result: T = done.value
        return result
    finally:
        steps.close()


class _Reader:
    """Reads for `transact`. Each read sees the latest revision."""

    def __init__(self, client: AsyncClient, timeout: float | None) -> None:
        self._client, self._timeout = client, timeout

    async def entry(self, key: bytes) -> KeyValue | None:
        return await self._client._read_entry(key, self._timeout)

    async def range(self, prefix: bytes, start: bytes, end: bytes) -> list[KeyValue]:
        return (await self._client._read_entries(prefix, start, end, self._timeout))[0]


class AsyncItems(AsyncRangeIterator[T]):
    """A streamed range. The request is sent when the first item is needed."""

    def __init__(self, send: Callable[[], Awaitable[Rows[T]]], timeout: float) -> None:
        self._request, self._timeout = send, timeout
        self._rows: Rows[T] | None = None

    async def __anext__(self) -> T:
        if self._rows is None:
            self._rows = await self._request()
        while not self._rows.ready():
            if not await readable(self._rows.fileno(), self._timeout):
                raise self._rows.fail(f"no response for {self._timeout:g} s")
        for item in self._rows:
            return item
        raise StopAsyncIteration

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._to_list().__await__()

    async def _to_list(self) -> list[T]:
        return [item async for item in self]

    @property
    def revision(self) -> int:
        """The revision at which the range was read. Known once it is exhausted."""
        return 0 if self._rows is None else self._rows.revision

    async def aclose(self) -> None:
        """End the iteration and release the connection."""
        if self._rows is not None:
            self._rows.close()


class AsyncClientWatch(BaseClientWatch, AsyncWatch):
    """The watch that `AsyncClient.watch` returns."""

    def __init__(
        self,
        state: WatchState,
        send: Callable[[Request[ResponseStream]], Awaitable[ResponseStream]],
        timeout: float | None,
    ) -> None:
        super().__init__(state, send, timeout)
        self._lock = asyncio.Lock()

    async def __anext__(self) -> Event:
        end = self._deadline()
        async with self._lock:
            if (event := await self._next_event(end)) is None:
                raise StopAsyncIteration
            return event

    async def _listen(self, seconds: float = float("inf")) -> bool:
        """Connecting ignores `seconds`, or a watch with a short timeout would never start."""
        state = self._state
        if state.stream is None and state.pause_s() > 0:
            await asyncio.sleep(min(seconds, state.pause_s()))
            return seconds > 0
        if state.stream is None:
            state.begin(await self._request(state.request()))
        elif await readable(state.stream.fileno(), max(0.0, min(seconds, state.silent_s()))):
            state.read()
        elif state.silent_s() <= 0:
            state.disconnect()
        else:
            return seconds > 0
        return True

    async def aclose(self) -> None:
        self._state.closed = True
        if self._state.stream is not None and self._lock.locked():
            self._state.stream.wake()
        else:
            self._state.close()

    async def __aenter__(self) -> Self:
        async with self._lock:
            while not self._state.has_started():  # so that no later change is missed
                await self._listen()
        return self
