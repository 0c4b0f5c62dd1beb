"""AsyncClient, and how an asyncio task waits for requests, range streams and watches."""

# ruff: noqa: ASYNC109 - unlike asyncio.timeout, `timeout` reports whether a write was sent
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from itertools import count
from typing import TYPE_CHECKING, Any, Self, TypeVar

from dengine._api.docstrings import copy_docstrings
from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch
from dengine._api.leases.tasks import AsyncRenewer
from dengine._model.arguments import (
    Duration,
    Fence,
    LeaseOrId,
    as_bytes,
    check_consistency,
    check_key,
)
from dengine._model.outcomes import failure
from dengine._model.types import (
    PAGE_ITEMS,
    Bytes,
    Consistency,
    Event,
    Write,
    public,
)
from dengine._system.clock import monotonic
from dengine.client import _tracing
from dengine.client._async_wait import Responses, readable, ready
from dengine.client._auth import File
from dengine.client._backend._async import AsyncHttpBackend
from dengine.client._base import BaseClientWatch
from dengine.client._commands import kv
from dengine.client._commands.batch import DEFAULTS, LIMITS, AsyncClientBatch, Limits
from dengine.client._commands.kv import Request
from dengine.client._commands.puts import Retry
from dengine.client._commands.ranges import Rows
from dengine.client._commands.watch import AsyncConnect, WatchState
from dengine.client._connection import Connection, Response
from dengine.client._coroutines import Coroutines
from dengine.client._deadline import Deadlines
from dengine.client._endpoint import CURRENT_S
from dengine.client._groups import (
    ALONE,
    LARGE_BYTES,
    MAX_WAIT_S,
    MIN_CALLS,
    MIN_TIMEOUT_S,
    NEW_CONNECTION_WAIT_S,
    Alone,
    GetGroups,
    PutGroups,
)
from dengine.client._retry import FIRST_WAIT_S, first_healthy
from dengine.client._slots import Slots
from dengine.errors import Error, OverloadedError, RequestError

MAX_CALLS = 2000  # unless `max_calls` is given
MAX_REQUESTS = 100  # the limit on those calls that are not in a group
LIMITS_CACHE_S = 60.0  # how long the nodes' size limits are cached
T = TypeVar("T")


class LoopState:
    """What a client keeps for the event loop that uses it."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, max_calls: int | None, deadlines: Deadlines
    ) -> None:
        self.loop = loop
        self.calls = Slots(max_calls or MAX_CALLS)
        self.requests = Slots(max_calls or MAX_REQUESTS)  # of the calls that are not in a group
        # Requests for leases and locks have their own slots, as they must not wait behind calls.
        self.leases = Slots(max_calls or MAX_REQUESTS)
        self.responses = Responses(loop)
        self.gets = GetGroups(loop)
        self.puts = PutGroups(loop, deadlines)


@public
class AsyncClient(AsyncHttpBackend, Coroutines):
    """An asyncio HTTP client for a cluster, for the tasks of one event loop at a time.

    It has the methods and arguments of `Client`, and likewise a pickle of it contains the token.
    Cancelling a call aborts its connection, but a write may still be applied.

    Args:
        max_calls: How many calls run concurrently. Others wait, which counts towards their
            timeout. The default is 100, or 2,000 with the gets and puts that share a request.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        timeout: float = 6.0,
        *,
        max_calls: int | None = None,
        silence: float = 5.0,
        token: File | None = None,
        ca: File | None = None,
        certificate: File | tuple[File, File] | None = None,
    ) -> None:
        if max_calls is not None and max_calls < 1:
            raise ValueError(f"max_calls must be at least 1, not {max_calls}")
        self._max_calls = max_calls
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self._last_loop_state: LoopState | None = None
        self._known_limits = DEFAULTS
        self._limits_expire = 0.0
        # The base class is initialized last, because it registers the client with the fork handler.
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    def __getstate__(self) -> dict[str, Any]:
        return super().__getstate__() | ({"max_calls": self._max_calls} if self._max_calls else {})

    async def close(self) -> None:
        """Close idle connections now, and the others when their calls end."""
        self._close()

    def _after_fork(self) -> None:
        if self._last_loop_state is not None:
            self._last_loop_state.responses.close_selector()
        self._last_loop_state = None
        super()._after_fork()

    async def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        if not (if_revision is None and ttl is None and lease is None and fence is None):
            return await self._request(kv.put(key, value, if_revision, ttl, lease, fence), timeout)
        data, name = value if type(value) is bytes else as_bytes(value), check_key(key)
        seconds = self._timeout if timeout is None else self._seconds(timeout)
        state = self._loop_state()
        if not state.calls.take():
            seconds -= await state.calls.wait(seconds)
        try:
            if (
                state.calls.taken >= MIN_CALLS
                and len(data) <= LARGE_BYTES
                and self._may_group(seconds)
                and (grouped := state.puts.write((name, data, seconds), self))
            ):
                started = monotonic()
                if type(result := await grouped) is int:
                    return result
                seconds -= min(monotonic() - started, seconds / 2)
                if isinstance(result, Retry):
                    return await self._send(result.request(name, data), seconds, state)
            return await self._send(kv.put(name, data, None), seconds, state)
        finally:
            state.calls.release()

    def _may_group(self, seconds: float) -> bool:
        """A group may take a quarter of the timeout, and the wait for its deadline half."""
        return (
            seconds >= MIN_TIMEOUT_S
            and (slow_s := self._latency.slow_s) <= MAX_WAIT_S
            and slow_s <= seconds / 4
            and not _tracing.is_active()  # each call has a span of its own
        )

    # ------------------------------------------------------------------------------------ backend
    async def _get(
        self, key: Bytes, default: T, consistency: Consistency | None, timeout: float | None
    ) -> bytes | T:
        """Like `_request`, except that a busy client first tries to read the key in a group."""
        name = check_key(key)
        check_consistency(consistency)
        seconds = self._timeout if timeout is None else self._seconds(timeout)
        state = self._loop_state()
        if not state.calls.take():
            seconds -= await state.calls.wait(seconds)
        try:
            value: bytes | Alone | None = ALONE
            if state.calls.taken >= MIN_CALLS and not state.gets.pause and self._may_group(seconds):
                started = monotonic()
                value = await state.gets.read(name, consistency, self)
                # More than half of the timeout has passed only if the event loop was blocked, which
                # is not charged to the call.
                seconds -= min(monotonic() - started, seconds / 2)
            if value is ALONE:
                value = await self._send(kv.get(name, None, consistency), seconds, state)
        finally:
            state.calls.release()
        state.gets.record(value)
        return default if value is None else value

    def _batch(
        self, if_revisions: Mapping[Bytes, int] | None, fence: Fence | None, timeout: float | None
    ) -> AsyncBatch:
        return AsyncClientBatch(
            self,
            lambda request: self._request(request, timeout),
            lambda: self._limits(timeout),
            if_revisions,
            fence,
        )

    async def _limits(self, timeout: float | None) -> Limits:
        """Return the nodes' cached size limits. Errors are left for the write to report."""
        if monotonic() >= self._limits_expire:
            try:
                self._known_limits = await self._request(LIMITS, min(self._seconds(timeout), 1.0))
            except RequestError:  # a proxy refuses the route
                pass
            except Error:  # the next batch asks again
                return self._known_limits
            self._limits_expire = monotonic() + LIMITS_CACHE_S
        return self._known_limits

    def _open_watch(
        self, state: WatchState, send: AsyncConnect, timeout: float | None
    ) -> AsyncWatch:
        return AsyncClientWatch(state, send, timeout)

    def _stream(self, request: Request[Rows[T]], timeout: float | None) -> AsyncItems[T]:
        return AsyncItems(lambda: self._request(request, timeout), self._seconds(timeout))

    async def _read_all(
        self, request: Request[Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        stream = self._stream(request, timeout)
        return await stream, stream.revision

    # ------------------------------------------------------------------------------------- waiting
    async def _request(
        self, request: Request[T], timeout: float | None, *, for_lease: bool = False
    ) -> T:
        """Send a request within `max_calls`. Leases have their own quota; renewals bypass both."""
        seconds = self._timeout if timeout is None else self._seconds(timeout)
        state = self._loop_state()
        slots = state.leases if for_lease else state.calls
        if not slots.take():
            seconds -= await slots.wait(seconds)
        try:
            return await (self._drive if for_lease else self._send)(request, seconds, state)
        finally:
            slots.release()

    async def _send(self, request: Request[T], seconds: float, state: LoopState) -> T:
        """Send the request of one call. That of a lost group goes first, as its window is open."""
        if not state.requests.take():
            may_be_applied = request.unknown_since is not None
            try:
                seconds -= await state.requests.wait(seconds, is_urgent=may_be_applied)
            except OverloadedError:
                if may_be_applied:
                    what = "a request got no response, and this client was too busy to repeat it"
                    raise failure("OUTCOME_UNKNOWN", what=what) from None
                raise
        try:
            return await self._drive(request, seconds, state)
        finally:
            state.requests.release()

    if TYPE_CHECKING:  # every write that `_writes` builds is a Request

        def _commit(self, write: Write[T], timeout: float | None, /) -> Awaitable[T]: ...

    else:
        _commit = _request

    def _request_for_lease(self, request: Request[T], timeout: float | None) -> Awaitable[T]:
        return self._request(request, timeout, for_lease=True)

    def _loop_state(self) -> LoopState:
        """Return the state for the running loop, which is new if the loop has changed."""
        loop = asyncio.get_running_loop()
        state = self._last_loop_state
        if state is None or state.loop is not loop:
            state = self._last_loop_state = LoopState(loop, self._max_calls, self._deadlines)
        return state

    async def _drive(
        self, request: Request[T], timeout: float, state: LoopState | None = None
    ) -> T:
        responses = (state or self._loop_state()).responses
        results: list[T] = []
        steps = self._steps(request, timeout, results)
        try:
            for step in steps:
                await (responses.wait(step) if isinstance(step, Connection) else ready(*step))
        except BaseException:
            steps.close()
            raise
        return results[0]

    async def _obtain_deadline(self, seconds: float) -> None:
        steps = self._deadlines.obtain(self._leader.endpoints, "/kv/", seconds)
        # After a failure, each put waits for a deadline itself, for as long as it can.
        with closing(steps), suppress(Error):
            for step in steps:
                assert not isinstance(step, Connection)
                await ready(*step)

    async def _attempt(self, request: Request[Any]) -> Response | None:
        """Send a request once, if an address is healthy. Raise TransportError if it is slow.

        Unlike a short timeout, giving up does not count against the node.
        """
        now = started = self._network.now()
        if (address := first_healthy(self._leader.before(request))) is None:
            return None
        wait_s = max(FIRST_WAIT_S, self._latency.slow_s)
        if (connection := address.reuse(now)) is None:
            if address.endpoint.is_name and now >= address.responded + CURRENT_S:
                return None  # a new connection needs a lookup first
            connection = address.connect()
            wait_s = max(wait_s, NEW_CONNECTION_WAIT_S)
        try:
            connection.start(request, now)
            while (response := connection.advance()) is None:
                if (left := started + wait_s - now) <= 0:
                    raise connection.transport_error("no response in time")
                await ready([connection.fd], [connection.fd] * connection.waits_to_send, left)
                now = self._network.now()
        except BaseException:
            connection.abort()
            raise
        connection.last_activity = now
        if response.status == 200:
            address.responded = started
            self._latency.record(now - started)
        connection.finish(response)
        return response


copy_docstrings(Coroutines, AsyncClient)


class AsyncItems(AsyncRangeIterator[T]):
    """A streamed range. The request is sent when the first item is needed."""

    def __init__(self, send: Callable[[], Awaitable[Rows[T]]], timeout: float) -> None:
        self._request = send
        self._timeout = timeout
        self._rows: Rows[T] | None = None
        self._lock = asyncio.Lock()  # tasks may share the iterator, but only one can wait for data
        self._reads = count(1)

    async def __anext__(self) -> T:
        if next(self._reads) % PAGE_ITEMS == 0:  # a backlog must not starve other tasks
            await asyncio.sleep(0)
        if self._rows is None or self._lock.locked() or not self._rows.ready():
            async with self._lock:
                if self._rows is None:
                    self._rows = await self._request()
                while not self._rows.ready():
                    if not await readable(self._rows.fileno(), self._timeout):
                        raise self._rows.fail(f"no response for {self._timeout:g} s")
        if self._rows.is_exhausted():
            raise StopAsyncIteration
        return self._rows.take()

    @property
    def revision(self) -> int:
        """The revision at which the range was read. Known once it is exhausted."""
        return 0 if self._rows is None else self._rows.revision

    async def aclose(self) -> None:
        """End the iteration and release the connection."""
        async with self._lock:
            if self._rows is not None:
                self._rows.close()


class AsyncClientWatch(BaseClientWatch, AsyncWatch):
    """The watch that `AsyncClient.watch` returns."""

    def __init__(self, state: WatchState, send: AsyncConnect, timeout: float | None) -> None:
        super().__init__(state, send, timeout)
        self._lock = asyncio.Lock()

    async def __anext__(self) -> Event:
        end = self._deadline()
        async with self._lock:
            if (event := await self._next_event(end)) is None:
                raise StopAsyncIteration
            return event

    def _is_readable(self, fd: int, seconds: float) -> Awaitable[bool]:
        return readable(fd, seconds)

    def _sleep(self, seconds: float) -> Awaitable[None]:
        return asyncio.sleep(seconds)

    async def aclose(self) -> None:
        self._state.closed = True
        if self._state.stream is not None and self._lock.locked():
            self._state.stream.wake()
        else:
            self._state.close()

    async def __aenter__(self) -> Self:
        async with self._lock:
            await self._start()
        return self
