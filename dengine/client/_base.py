"""The nodes that a client knows, in whatever way it waits for them.

Decides what `endpoints` and `timeout` may be, and what a fork leaves of the connections.
"""
from __future__ import annotations

import os
import select
import weakref
from collections.abc import Sequence
from typing import TypeVar

from dengine import errors
from dengine.client import _tracing
from dengine.client._auth import File, login
from dengine.client._commands.kv import Request
from dengine.client._endpoint import Endpoint
from dengine.client._retry import Call, Steps, Usual

T = TypeVar("T")


class Nodes:
    """What the blocking client and the one of asyncio have in common."""

    def __init__(self, endpoints: str | Sequence[str], timeout: float, silence: float,
                 token: File | None = None, ca: File | None = None,
                 certificate: File | tuple[File, File] | None = None) -> None:
        """Raises ConfigError."""
        urls = [endpoints] if isinstance(endpoints, str) else endpoints
        known = login(token, ca, certificate)
        self._endpoints = [Endpoint(url, known) for text in urls for url in text.split(",")
                           if url.strip()]
        if not self._endpoints:
            raise errors.ConfigError("endpoints: none given; give one URL or more")
        if not isinstance(timeout, (int, float)) or timeout != timeout:
            raise errors.ConfigError(f"timeout = {timeout!r}: is no number; give seconds")
        if not isinstance(silence, (int, float)) or not silence > 0:
            raise errors.ConfigError(f"silence = {silence!r}: is no time; give seconds above 3, "
                                     "after which a silent node says something")
        self._timeout, self._silence = timeout, silence
        self._usual = Usual()
        _known.add(self)

    def _seconds(self, timeout: float | None) -> float:
        """That of one call."""
        if timeout is None:
            return self._timeout
        if timeout != timeout:
            raise errors.ArgumentError(f"timeout = {timeout}: is no number; give seconds")
        return timeout

    def _steps(self, request: Request[T], timeout: float,
               poll: select.poll | select.epoll) -> Steps[T]:
        return _tracing.steps(Call(self._endpoints, timeout, self._usual, request, poll))

    def _close(self) -> None:
        """Connections that are used now are closed when their calls end."""
        for endpoint in self._endpoints:
            endpoint.close()

    def _after_fork(self) -> None:
        """The parent has the connections."""
        for endpoint in self._endpoints:
            endpoint.after_fork()


_known: weakref.WeakSet[Nodes] = weakref.WeakSet()


def _after_fork() -> None:
    for nodes in list(_known):
        nodes._after_fork()


os.register_at_fork(after_in_child=_after_fork)
