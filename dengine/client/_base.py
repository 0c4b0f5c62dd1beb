"""The state and logic that Client and AsyncClient share."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the retry loop
from __future__ import annotations

import os
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from dengine import errors
from dengine._model.arguments import check_timeout
from dengine._model.types import Bytes, Consistency, Event
from dengine._recipes.blocking import resolve
from dengine._recipes.locks import QueuePosition, key_ahead
from dengine._recipes.mirrors import State
from dengine._recipes.transact import KeyValue
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.client import _tracing
from dengine.client._auth import File, load_credentials
from dengine.client._commands import kv, leases, ranges
from dengine.client._commands.kv import Request
from dengine.client._commands.watch import WatchState
from dengine.client._connection import ResponseStream
from dengine.client._endpoint import Endpoint, split_endpoints
from dengine.client._retry import Latency, RetryLoop, Steps
from dengine.client._short_path import FirstAttempt

T = TypeVar("T")


class BaseClient(ABC):
    """Endpoints, settings and the calls that take several requests.

    The coroutines here suspend only in AsyncClient; see _recipes/blocking.py.
    """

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
            Endpoint(url, credentials) for text in urls for url in split_endpoints(text)
        ]
        if not self._endpoints:
            raise errors.ConfigError("endpoints: none given; pass at least one URL")
        if not isinstance(timeout, (int, float)) or timeout != timeout:
            raise errors.ConfigError(f"timeout must be a number of seconds, not {timeout!r}")
        if not isinstance(silence, (int, float)) or not silence > 0:
            raise errors.ConfigError(
                f"silence must be a positive number of seconds, not "
                f"{silence!r}; use more than 3, the nodes' keep-alive period"
            )
        self._timeout, self._silence = timeout, silence
        self._latency = Latency()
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
    async def _read_all(
        self, request: Request[ranges.Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        """Return all items of a streamed range, and the revision at which they were read."""

    def _seconds(self, timeout: float | None) -> float:
        """Return the timeout of one call."""
        return self._timeout if timeout is None else check_timeout(timeout)

    def _steps(self, first: FirstAttempt, request: Request[T], timeout: float) -> Steps[T]:
        return _tracing.steps(RetryLoop(self._endpoints, timeout, self._latency, request, first))

    async def _read_entry(self, key: bytes, timeout: float | None) -> KeyValue | None:
        found = await resolve(self._request(kv.entry(key, None), timeout))
        return None if found is None else KeyValue(key, found.value, found.mod_revision)

    async def _read_entries(
        self, prefix: bytes, start: bytes, end: bytes, timeout: float | None
    ) -> tuple[list[KeyValue], int]:
        return await self._read_all(
            ranges.entries(_range(prefix, start, end, "linearizable")), timeout
        )

    async def _read_mirror(self, prefix: Bytes) -> State:
        items, revision = await self._read_all(ranges.items(_range(prefix, b"", b"", None)), None)
        return State(dict(items), revision)

    async def _read_position(
        self,
        send: Callable[[Request[Any], float], Any],
        prefix: bytes,
        key: bytes,
        token: int,
        timeout: float,
    ) -> QueuePosition:
        seconds = min(timeout, self._timeout)
        with suppress(errors.RequestError):  # a 0.2 node does not have this route
            position: QueuePosition = await resolve(send(leases.lock_position(key, token), seconds))
            return position
        waiters, revision = await self._read_entries(prefix, b"", b"", seconds)
        return QueuePosition(key_ahead(waiters, key, token), revision)

    def _close(self) -> None:
        for endpoint in self._endpoints:
            endpoint.close()

    def _after_fork(self) -> None:
        """Leave the existing connections to the parent process."""
        for endpoint in self._endpoints:
            endpoint.after_fork()


def _range(
    prefix: Bytes, start: bytes, end: bytes, consistency: Consistency | None
) -> ranges.Bounds:
    return ranges.bounds(prefix, start, end, None, False, consistency)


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
    def _listen(self, seconds: float) -> Any:
        """Connect or read for up to `seconds`. The result is False once that time is up."""

    def _deadline(self) -> float:
        self._state.check_process()
        return monotonic() + (float("inf") if self._timeout is None else self._timeout)

    async def _next_event(self, end: float) -> Event | None:
        """Return the next event, or None if the watch is closed. Raise TimeoutError at `end`."""
        while not self._state.has_started() or (event := self._state.next()) is None:
            if self._state.closed:
                return None
            if not await resolve(self._listen(end - monotonic())):
                raise TimeoutError("no change within the watch's timeout; the watch is still open")
        return event


_clients: weakref.WeakSet[BaseClient] = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()


call_after_fork(_after_fork)
