"""The state and logic that Client and AsyncClient share."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the retry loop
from __future__ import annotations

import os
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

from dengine import errors
from dengine._model.arguments import (
    RangeArguments,
    check_consistency,
    check_keys,
    check_timeout,
)
from dengine._model.interrupts import watch_timeout
from dengine._model.outcomes import failure
from dengine._model.types import Bytes, Consistency, Event
from dengine._recipes import many
from dengine._recipes.backend import RangePart, TwinBackend, WatchedKeys
from dengine._recipes.blocking import resolve
from dengine._recipes.deletions import delete_in_chunks
from dengine._recipes.locks import RETRY_DELAY_S, QueuePosition, key_ahead
from dengine._recipes.mirrors import State
from dengine._recipes.transact import Bounds, KeyValue, Read
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.client import _tracing
from dengine.client._auth import File, load_credentials
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.batch import LIMITS
from dengine.client._commands.kv import Request
from dengine.client._commands.machines import RemoteMachine
from dengine.client._commands.watch import WatchState
from dengine.client._connection import ResponseStream
from dengine.client._endpoint import Endpoint, split_endpoints
from dengine.client._leader import LeaderSearch
from dengine.client._network import Network
from dengine.client._retry import Latency, RetryLoop, Steps, send

STREAMS: dict[str, Any] = {"items": ranges.items, "keys": ranges.keys, "values": ranges.values}
LOCK_VERSION = 5  # the cluster version from which one commit creates a lock's lease and key
VERSION_CACHE_S = 60.0
T = TypeVar("T")


class BaseClient(TwinBackend):
    """The HTTP backend, with its endpoints and settings.

    The coroutines here suspend only in AsyncClient; see _recipes/blocking.py.
    """

    _writes: Any = SimpleNamespace(put=kv.put, delete=kv.delete, add=txn.add, txn=txn.request)
    _network = Network()
    _version, _version_expires = 0, float("-inf")  # see `_cluster_version`

    def __init__(
        self,
        endpoints: str | Sequence[str],
        timeout: float,
        silence: float,
        token: File | None = None,
        ca: File | None = None,
        certificate: File | tuple[File, File] | None = None,
    ) -> None:
        urls = [endpoints] if isinstance(endpoints, str) else endpoints
        credentials = load_credentials(token, ca, certificate)
        self._endpoints = [
            Endpoint(url, credentials, self._network)
            for text in urls
            for url in split_endpoints(text)
        ]
        if not self._endpoints:
            raise errors.ConfigError("endpoints: none given; pass at least one URL")
        names = [*dict.fromkeys(each.host for each in self._endpoints if each.is_name)]
        for endpoint in self._endpoints:
            endpoint.names = names
        if not isinstance(timeout, (int, float)) or timeout != timeout:
            raise errors.ConfigError(f"timeout must be a number of seconds, not {timeout!r}")
        if not isinstance(silence, (int, float)) or not silence > 0:
            raise errors.ConfigError(
                f"silence must be a positive number of seconds, not "
                f"{silence!r}; use more than 3, the nodes' keep-alive period"
            )
        self._timeout, self._silence = timeout, silence
        self._latency, self._leader = Latency(), LeaderSearch(self._network, self._endpoints)
        self._unconfirmed: dict[int, str] = {}  # by lease: the header of a `_join_lock` that failed
        _clients.add(self)

    def __getstate__(self) -> dict[str, Any]:
        """Return the constructor's arguments, independent of the directory and the environment."""
        token, *files = self._endpoints[0].credentials
        token_file, ca, certificate, key = (file and os.path.abspath(file) for file in files)
        return {
            "endpoints": [endpoint.url for endpoint in self._endpoints],
            "timeout": self._timeout,
            "silence": self._silence,
            "token": Path(token_file) if token_file else token,
            "ca": ca,
            "certificate": (certificate, key),
        }

    @abstractmethod
    def _request(self, request: Request[Any], timeout: float | None) -> Any:
        """Send a request, with retries, and return its result or an awaitable of it."""

    @abstractmethod
    def _request_for_lease(self, request: Request[Any], timeout: float | None) -> Any:
        """The same, without waiting behind the application's other calls."""

    @abstractmethod
    def _drive(self, request: Request[Any], timeout: float) -> Any:
        """The same, without waiting behind any call."""

    @abstractmethod
    def _stream(self, request: Request[ranges.Rows[Any]], timeout: float | None) -> Any:
        """Return an iterator over a streamed range."""

    @abstractmethod
    def _open_watch(self, state: WatchState, send: Any, timeout: float | None) -> Any: ...

    @abstractmethod
    async def _read_all(
        self, request: Request[ranges.Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        """Return all items of a streamed range, and the revision at which they were read."""

    def _seconds(self, timeout: float | None) -> float:
        """Return the timeout of one call."""
        return self._timeout if timeout is None else check_timeout(timeout)

    def _steps(self, request: Request[T], timeout: float, results: list[T]) -> Steps[None]:
        network, endpoints = self._network, self._leader.before(request)
        if _tracing.is_active():
            loop = RetryLoop(network, endpoints, timeout, self._latency, request, network.now())
            return _tracing.traced(loop, results)
        return send(network, endpoints, timeout, self._latency, request, results)

    def _close(self) -> None:
        self._leader.close()
        for endpoint in self._endpoints:
            endpoint.close()

    def _after_fork(self) -> None:
        """Leave the existing connections to the parent process."""
        self._leader.close()
        for endpoint in self._endpoints:
            endpoint.after_fork()

    # ------------------------------------------------------------------------------------ backend
    def _get(
        self, key: Bytes, default: Any, consistency: Consistency | None, timeout: float | None
    ) -> Any:
        return self._request(kv.get(key, default, consistency), timeout)

    def _entry(self, key: Bytes, consistency: Consistency | None, timeout: float | None) -> Any:
        return self._request(kv.entry(key, consistency), timeout)

    def _item(self, key: Bytes, consistency: Consistency | None, timeout: float | None) -> Any:
        return self._request(leases.item(key, consistency), timeout)

    def _get_many(self, keys: Iterable[Bytes], timeout: float | None) -> Any:
        public: Any = self
        if not public.txn.__module__.startswith("dengine."):  # a subclass has overridden it
            return self._run(
                many.from_txn(lambda reads: public.txn((), reads, timeout=timeout), keys)
            )
        if names := check_keys(keys):
            return self._request(txn.get_many(names), timeout)
        return self._run(resolve([]))

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> Any:
        return self._stream(STREAMS[part](_bounds(of, consistency)), timeout)

    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Any:
        return self._request(ranges.count(_bounds(of, consistency)), timeout)

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Any:
        return self._request(ranges.page(_bounds(of, consistency)), timeout)

    def _reader(self, timeout: float | None) -> Any:
        return self._run(resolve((ClientReader(self, timeout), False)))

    def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> Any:
        def delete(count: int | None) -> Any:
            return self._request(txn.clear(prefix, start, end, count), timeout)

        # An explicit timeout covers the whole call, so the node makes the commits.
        return self._run(delete_in_chunks(delete, limit)) if timeout is None else delete(limit)

    def _machine(self, name: str, kind: Any) -> Any:
        return RemoteMachine(self._request, name, kind)

    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> Any:
        state = WatchState(*keys, since, previous, self._silence)
        return self._open_watch(state, lambda request: self._request(request, None), timeout)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Any:
        state = WatchState(key, None, None, None, since, False, self._silence)
        return self._open_watch(state, lambda request: self._drive(request, RETRY_DELAY_S), timeout)

    def _read_mirror(self, prefix: Bytes) -> Any:
        async def read() -> State:
            items, revision = await self._read_all(
                ranges.items(ranges.bounds(prefix, b"", b"", None, False, "linearizable")), None
            )
            return State(dict(items), revision)

        return self._run(read())

    def _grant(self, ttl: float, timeout: float | None) -> Any:
        return self._request_for_lease(leases.grant(ttl), timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Any:
        return self._drive(leases.renew(ids), min(timeout, self._timeout))

    def _revoke(self, id: int, timeout: float | None) -> Any:
        async def revoke() -> Any:
            # The lock's request may still be on its way. If this one uses its key first, that one
            # will be refused. Otherwise this one is.
            if header := self._unconfirmed.get(id):
                with suppress(errors.RequestError):
                    await resolve(self._request_for_lease(leases.revoke(id, header), timeout))
                self._unconfirmed.pop(id, None)
            return await resolve(self._request_for_lease(leases.revoke(id), timeout))

        return self._run(revoke())

    def _keys_of(self, id: int, timeout: float | None) -> Any:
        async def read() -> list[bytes]:
            return await resolve(self._request(leases.keys_of(id), timeout)) or []

        return self._run(read())

    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Any:
        async def join() -> Any:
            if await self._cluster_version(timeout) < LOCK_VERSION:
                raise failure("NOT_UPGRADED")
            header = kv.idempotency_header()
            try:
                request = leases.join_lock(key, value, ttl, header)
                return await resolve(self._request_for_lease(request, timeout))
            except errors.RequestError:
                self._version = 0  # the cluster may have been restored, or a proxy may refuse it
                raise
            except BaseException as error:
                if not isinstance(error, errors.NotProposedError):
                    self._unconfirmed[lease] = header
                raise

        return self._run(join())

    async def _cluster_version(self, timeout: float | None) -> int:
        """Return the cached cluster version, before a write. Raises NotProposedError."""
        if monotonic() >= self._version_expires:
            try:
                self._version = (await resolve(self._request_for_lease(LIMITS, timeout))).level
            except errors.RequestError:  # an older node without /limits
                self._version = 0
            except errors.NotProposedError:
                raise
            except errors.UnavailableError as error:
                raise errors.NotProposedError(f"nothing was changed, because {error}") from None
            self._version_expires = monotonic() + VERSION_CACHE_S
        return self._version

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self._drive(kv.entry(key, "linearizable"), timeout)

    def _lock_position(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Any:
        async def read(seconds: float) -> Any:
            with suppress(errors.RequestError):  # a 0.2 node does not have this route
                return await resolve(
                    self._request_for_lease(leases.lock_position(key, token), seconds)
                )
            waiters, revision = await self._read_entries((prefix, b"", b""), None, seconds)
            return QueuePosition(key_ahead(waiters, key, token), revision)

        return self._run(read(min(timeout, self._timeout)))

    async def _read_entries(
        self, bounds: Bounds, limit: int | None, timeout: float | None
    ) -> tuple[list[KeyValue], int]:
        return await self._read_all(
            ranges.entries(ranges.bounds(*bounds, limit, False, "linearizable")), timeout
        )


class ClientReader:
    """Reads for `transact`. Each read sees the latest revision."""

    def __init__(self, client: BaseClient, timeout: float | None) -> None:
        self._client, self._timeout = client, timeout

    def entry(self, key: bytes) -> Any:
        async def read() -> Read | None:
            found = await resolve(self._client._entry(key, "linearizable", self._timeout))
            return None if found is None else (key, found.value, found.mod_revision)

        return self._client._run(read())

    def range(self, bounds: Bounds, limit: int | None) -> Any:
        async def read() -> list[KeyValue]:
            return (await self._client._read_entries(bounds, limit, self._timeout))[0]

        return self._client._run(read())


def _bounds(of: RangeArguments, consistency: Consistency | None) -> ranges.Bounds:
    check_consistency(consistency)
    return ranges.Bounds(*of, consistency)


class BaseClientWatch(ABC):
    """The part of a client's watch that does not depend on how it waits."""

    def __init__(
        self,
        state: WatchState,
        send: Callable[[Request[ResponseStream]], Any],
        timeout: float | None,
    ) -> None:
        self._state, self._request, self._timeout = state, send, timeout

    @property
    def revision(self) -> int:
        return self._state.revision or 0

    @abstractmethod
    def _is_readable(self, fd: int, seconds: float) -> Any: ...
    @abstractmethod
    def _sleep(self, seconds: float) -> Any: ...

    async def _start(self) -> None:
        while not self._state.has_started():  # so that no later change is missed
            await self._listen(float("inf"))

    async def _listen(self, seconds: float) -> bool:
        """Connect, or read for up to `seconds`. Return False once that time is up.

        Connecting ignores `seconds`, or a watch with a short timeout would never start.
        """
        state = self._state
        if state.stream is None and state.pause_s() > 0:
            await resolve(self._sleep(min(seconds, state.pause_s())))
            return seconds > 0
        if state.stream is None:
            state.begin(await resolve(self._request(state.request())))
        elif await resolve(
            self._is_readable(state.stream.fileno(), max(0.0, min(seconds, state.silent_s())))
        ):
            state.read()
        elif state.silent_s() <= 0:
            state.disconnect()
        else:
            return seconds > 0
        return True

    def _deadline(self) -> float:
        self._state.check_process()
        return monotonic() + (float("inf") if self._timeout is None else self._timeout)

    async def _next_event(self, end: float) -> Event | None:
        """Return the next event, or None if the watch is closed. Raise TimeoutError at `end`."""
        while not self._state.has_started() or (event := self._state.next()) is None:
            if self._state.closed:
                return None
            if not await self._listen(end - monotonic()):
                raise watch_timeout()
        return event


_clients: weakref.WeakSet[BaseClient] = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()


call_after_fork(_after_fork)
