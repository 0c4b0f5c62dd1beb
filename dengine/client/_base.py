"""The state that Client and AsyncClient share, and the logic of their watches."""

from __future__ import annotations

import os
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from dengine import _later as later
from dengine import errors
from dengine._api.blocking import resolve
from dengine._model.arguments import (
    check_timeout,
)
from dengine._model.interrupts import watch_timeout
from dengine._model.types import Event
from dengine._system.clock import monotonic
from dengine._system.exit_hooks import after_exit_handlers, load_for_destructors
from dengine._system.fork_hooks import call_after_fork
from dengine.client import _tracing
from dengine.client._auth import File, load_credentials
from dengine.client._commands.kv import Request
from dengine.client._commands.watch import AsyncConnect, Connect, WatchState
from dengine.client._deadline import Deadlines, needs_deadline
from dengine.client._endpoint import Endpoint
from dengine.client._leader import LeaderSearch
from dengine.client._network import Network
from dengine.client._retry import RetryLoop, Steps, send
from dengine.client._retry_state import Latency
from dengine.client._urls import split_endpoints

T = TypeVar("T")


class BaseClient:
    """The endpoints and settings of a client. Its primitives are in _backend/."""

    _network = Network()

    def __init__(
        self,
        endpoints: str | Sequence[str],
        timeout: float,
        silence: float,
        token: File | None = None,
        ca: File | None = None,
        certificate: File | tuple[File, File] | None = None,
    ) -> None:
        credentials = load_credentials(token, ca, certificate)
        self._endpoints = [
            Endpoint(url, credentials, self._network) for url in split_endpoints(endpoints)
        ]
        if not self._endpoints:
            raise errors.ConfigError("endpoints: none given; pass at least one URL")
        names = [*dict.fromkeys(each.host for each in self._endpoints if each.is_name)]
        for endpoint in self._endpoints:
            endpoint.names = names
            endpoint.cluster = self._endpoints[0].cluster
        if not isinstance(timeout, (int, float)) or timeout != timeout:
            raise errors.ConfigError(f"timeout must be a number of seconds, not {timeout!r}")
        if not isinstance(silence, (int, float)) or not silence > 0:
            raise errors.ConfigError(
                f"silence must be a positive number of seconds, not "
                f"{silence!r}; use more than 3, the nodes' keep-alive period"
            )
        self._timeout = timeout
        self._silence = silence
        self._latency = Latency()
        self._deadlines = Deadlines(self._network, self._latency)
        self._leader = LeaderSearch(self._network, self._endpoints)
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
            "token": later.pathlib.Path(token_file) if token_file else token,
            "ca": ca,
            "certificate": (certificate, key),
        }

    def __setstate__(self, arguments: dict[str, Any]) -> None:
        type(self).__init__(self, **arguments)

    def _seconds(self, timeout: float | None) -> float:
        """Return the timeout of one call."""
        return self._timeout if timeout is None else check_timeout(timeout)

    def _steps(self, request: Request[T], timeout: float, results: list[T]) -> Steps[None]:
        if request.fallback is not None:
            return self._with_fallback(request, request.fallback, timeout, results)
        if request.json_body is not None:
            # A write whose JSON could be refused for its size is sent in JSON at once. If a repeat
            # in JSON were refused, that would hide a success of the attempt in MessagePack.
            limits = self._deadlines.limits
            if not limits.packed or request.json_bytes > limits.body_bytes:
                request.use_json()
        endpoints = self._leader.before(request)
        if request.method != "GET" and needs_deadline(request):
            return self._deadlines.write(self._attempts, endpoints, request, timeout, results)
        return self._attempts(endpoints, request, timeout, results)

    def _with_fallback(
        self,
        request: Request[T],
        fallback: Callable[[], Request[T]],
        timeout: float,
        results: list[T],
    ) -> Steps[None]:
        try:
            yield from self._steps(request._replace(fallback=None), timeout, results)
        except errors.RequestError as error:
            if type(error) is not errors.RequestError:
                raise
        if not results:
            yield from self._steps(fallback(), timeout, results)

    def _attempts(
        self, endpoints: Sequence[Endpoint], request: Request[T], timeout: float, results: list[T]
    ) -> Steps[None]:
        network = self._network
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
        self._deadlines.fetch_ends = 0.0
        self._leader.close()
        for endpoint in self._endpoints:
            endpoint.after_fork()


class BaseClientWatch(ABC):
    """The part of a client's watch that does not depend on how it waits."""

    def __init__(
        self, state: WatchState, send: Connect | AsyncConnect, timeout: float | None
    ) -> None:
        self._state = state
        self._request = send
        self._timeout = timeout

    @property
    def revision(self) -> int:
        return self._state.revision or 0

    @abstractmethod
    def _is_readable(self, fd: int, seconds: float) -> bool | Awaitable[bool]: ...
    @abstractmethod
    def _sleep(self, seconds: float) -> Awaitable[None] | None: ...

    async def _start(self) -> None:
        # Wait for the start revision, so that no change after this call is missed.
        while not self._state.has_started():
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
            try:
                if not await self._listen(end - monotonic()):
                    raise watch_timeout()
            except errors.UnavailableError:
                if not self._state.closed:
                    raise
        return event


_clients: weakref.WeakSet[BaseClient] = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()


def _at_exit() -> None:
    if _clients:
        load_for_destructors("dengine.client")


call_after_fork(_after_fork)
after_exit_handlers(_at_exit)
