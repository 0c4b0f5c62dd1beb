"""AsyncHttpBackend, and the source of HttpBackend. Run `make generate` after a change."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the retry loop
from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Collection, Iterable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, TypeVar

import dengine
from dengine import errors
from dengine._api._async import AsyncDatabase
from dengine._api.backend import QueuePosition, RangePart, WatchedKeys, Writes
from dengine._api.interfaces import AsyncRangeIterator, AsyncWatch, MachineProxy
from dengine._model.arguments import RangeArguments, check_consistency, check_keys
from dengine._model.outcomes import values_too_large
from dengine._model.types import Bytes, Consistency, Entry, Item, Page
from dengine.client._base import BaseClient
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.kv import Request
from dengine.client._commands.machines import RemoteMachine
from dengine.client._commands.watch import AsyncConnect, WatchState
from dengine.client._response import TRANSACTION_LIMITS

if TYPE_CHECKING:
    from dengine._api.transact import Read
    from dengine._machines.base import Machine

# `pop` waits only this long for its watch to open, because it can do without one.
OPEN_WATCH_S = 2.0
T = TypeVar("T")


class AsyncHttpBackend(BaseClient, AsyncDatabase):
    """The primitives of AsyncClient, which supplies the ways to send a request and wait for it."""

    _writes: Writes = txn.HttpWrites

    @abstractmethod
    def _request(self, request: Request[T], timeout: float | None) -> Awaitable[T]:
        """Send a request, with retries, and return its result."""

    @abstractmethod
    def _request_for_lease(self, request: Request[T], timeout: float | None) -> Awaitable[T]:
        """The same, without waiting behind the application's other calls."""

    @abstractmethod
    def _drive(self, request: Request[T], timeout: float) -> Awaitable[T]:
        """The same, without waiting behind any call."""

    @abstractmethod
    def _stream(
        self, request: Request[ranges.Rows[T]], timeout: float | None
    ) -> AsyncRangeIterator[T]:
        """Return an iterator over a streamed range."""

    @abstractmethod
    async def _read_all(
        self, request: Request[ranges.Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        """Return all items of a streamed range, and the revision at which they were read."""

    @abstractmethod
    def _open_watch(
        self, state: WatchState, send: AsyncConnect, timeout: float | None
    ) -> AsyncWatch:
        """Return a watch that connects, and reconnects, with `send`."""

    # ------------------------------------------------------------------------------------- writes
    async def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> int:
        def delete(count: int | None) -> Awaitable[int]:
            return self._request(txn.clear(prefix, start, end, count), timeout)

        # A timeout covers the whole call, so one request leaves the commits to the node.
        if timeout is not None:
            return await delete(limit)
        return await self._run(dengine._api.deletions.delete_in_chunks(delete, limit))

    async def _take(self, key: bytes) -> bytes | None:
        """A lost response is common here, so this first makes sure that it can watch the key."""

        def watch(revision: int) -> AsyncWatch:
            state.skip_to(revision)
            return self._open_watch(
                state,
                lambda each: self._drive(each, dengine._api.takes.EVENT_WAIT_S),
                dengine._api.takes.EVENT_WAIT_S,
            )

        with closing(WatchState((key, None, None, None), None, True, self._silence)) as state:
            try:
                state.begin(await self._request(state.request(), OPEN_WATCH_S))
            except errors.UnavailableError as error:
                raise errors.NotProposedError(f"nothing was changed, because {error}") from None
            if state.stream is None:
                raise errors.NotProposedError("nothing was changed, because the watch has ended")
            return await self._run(dengine._api.takes.take(self, key, watch))

    # -------------------------------------------------------------------------------------- reads
    def _get(
        self, key: Bytes, default: T, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[bytes | T]:
        return self._request(kv.get(key, default, consistency), timeout)

    def _entry(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Entry | None]:
        return self._request(kv.entry(key, consistency), timeout)

    def _item(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Item | None]:
        return self._request(leases.item(key, consistency), timeout)

    async def _get_many(
        self, keys: Iterable[Bytes], consistency: Consistency, timeout: float | None
    ) -> list[bytes | None]:
        names = check_keys(keys)
        check_consistency(consistency)
        if not names:
            return []
        return await self._read_many(txn.get_many(names, consistency), timeout)

    async def _read_many(self, request: Request[T], timeout: float | None) -> T:
        try:
            return await self._request(request, timeout)
        except errors.TooLargeError as error:
            if error.cause == TRANSACTION_LIMITS:
                raise values_too_large() from None
            raise

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[Any]:
        request = ranges.rows(part, selected := ranges.bounds_of(of, consistency), ranges.Rows)
        if selected.skip_locks:
            request.fallback = lambda: dengine.client._commands.older_nodes.rows(part, selected)
        return self._stream(request, timeout)

    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[int]:
        request = ranges.count(selected := ranges.bounds_of(of, consistency))
        if selected.skip_locks:
            request.fallback = lambda: dengine.client._commands.older_nodes.count(selected)
        return self._request(request, timeout)

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Page]:
        request = ranges.page(selected := ranges.bounds_of(of, consistency))
        if selected.skip_locks:
            request.fallback = lambda: dengine.client._commands.older_nodes.page(selected)
        return self._request(request, timeout)

    async def _reader(
        self, timeout: float | None
    ) -> tuple[dengine._api.transact._async.AsyncReader, bool]:
        return AsyncClientReader(self, timeout), False

    # ------------------------------------------------------------------------------------ watches
    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> AsyncWatch:
        state = WatchState(keys, since, previous, self._silence)
        return self._open_watch(state, lambda request: self._request(request, None), timeout)

    async def _read_mirror(
        self, prefix: bytes, consistency: Consistency
    ) -> dengine._api.feeds.State:
        selected = ranges.bounds(prefix, b"", b"", None, False, consistency)
        items, revision = await self._read_all(ranges.items(selected), None)
        return dengine._api.feeds.State(dict(items), revision, self._generation())

    def _generation(self) -> int:
        return self._endpoints[0].cluster.changes

    # ------------------------------------------------------------------ leases, locks and machines
    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]:
        return self._request_for_lease(leases.grant(ttl), timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[list[int]]:
        return self._drive(leases.renew(ids), min(timeout, self._timeout))

    async def _revoke(self, id: int, timeout: float | None) -> bool:
        # The request that joins the lock may still be on its way, so a revocation is first sent
        # with the same Idempotency-Key. The node refuses whichever of the two arrives second.
        if header := self._unconfirmed.get(id):
            with suppress(errors.RequestError):
                await self._request_for_lease(leases.revoke(id, header), timeout)
            self._unconfirmed.pop(id, None)
        return await self._request_for_lease(leases.revoke(id), timeout)

    async def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        return await self._request(leases.keys_of(id), timeout) or []

    async def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> tuple[int, bool]:
        header = kv.idempotency_header()
        try:
            return await self._request_for_lease(leases.join_lock(key, value, ttl, header), timeout)
        except BaseException as error:
            if not isinstance(error, (errors.RequestError, errors.NotProposedError)):
                self._unconfirmed[lease] = header
            raise

    def _lock_entry(self, key: bytes, timeout: float) -> Awaitable[Entry | None]:
        return self._drive(kv.entry(key, "linearizable"), timeout)

    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> Awaitable[QueuePosition]:
        seconds = min(timeout, self._timeout)
        return self._request_for_lease(leases.lock_position(key, token), seconds)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        """The watch ends with its connection, so it leaves the open one for taking the lock."""
        state = WatchState((key, None, None, None), since, False, self._silence)
        seconds = max(dengine._api.locks.RETRY_DELAY_S, min(self._latency.slow_s, timeout))
        return self._open_watch(
            state,
            lambda request: self._drive(request._replace(own_connection=True), seconds),
            timeout,
        )

    def _machine(self, name: str, kind: type[Machine] | None) -> MachineProxy:
        return RemoteMachine(self._request, name, kind)


class AsyncClientReader:
    """Reads for `transact`. Each read sees the latest revision."""

    def __init__(self, client: AsyncHttpBackend, timeout: float | None) -> None:
        self._client = client
        self._timeout = timeout
        self.revision = 0

    async def entry(self, key: bytes) -> Read | None:
        found = await self._client._entry(key, "linearizable", self._timeout)
        if found is None:
            return None
        self.revision = max(self.revision, found.revision)
        return key, found.value, found.mod_revision

    async def entries(self, keys: list[bytes]) -> list[Read | None]:
        found, revision = await self._client._read_many(txn.entries(keys), self._timeout)
        self.revision = max(self.revision, revision)
        return found

    async def range(self, of: RangeArguments) -> list[Read]:
        request = ranges.entries(ranges.bounds_of(of, "linearizable"))
        found, revision = await self._client._read_all(request, self._timeout)
        self.revision = max(self.revision, revision)
        return found

    async def keys(self, of: RangeArguments) -> tuple[list[bytes], int]:
        request = ranges.keys(ranges.bounds_of(of, "linearizable"))
        return await self._client._read_all(request, self._timeout)
