"""Watches and other streams of a shared store.

Each has a connection of its own, into which the node writes ahead of the consumer. What it has
written survives its process, and the stream then resumes on the node's successor.

The successor's history begins at the latest snapshot, so a node sends every watch its position
before it takes one.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from msgspec import msgpack

from dengine._api.backend import WatchedKeys
from dengine._api.blocking import run_blocking
from dengine._api.interfaces import Watch
from dengine._core.calls.writes import as_bytes
from dengine._core.shared.link import Disconnected, Link
from dengine._core.shared.pool import start_stream
from dengine._model.interrupts import watch_timeout
from dengine._model.types import Change, Event
from dengine._shared.attachment import CONNECT_S
from dengine._system.clock import monotonic
from dengine.errors import Error, UnavailableError

if TYPE_CHECKING:
    from dengine._shared.calls import SharedHandle

MIN_START_S = 5.0  # time allowed for establishing a watch, however short its timeout


class Stream:
    """The messages of a call, for a thread. `call` returns its name and current arguments."""

    def __init__(
        self, calls: SharedHandle, call: Callable[[], tuple[str, tuple[object, ...]]]
    ) -> None:
        self._calls = calls  # keeps the handle open
        self._call = call
        self._link: Link | None = None
        self.closed = False

    async def next(self, seconds: float) -> Any:
        """Return the next message, or None if the stream is closed or `seconds` have passed."""
        attachment = self._calls._attachment
        end = monotonic() + seconds
        while True:
            attachment.check()
            if self.closed:
                return None
            try:
                if (link := self._link) is None:
                    link = await self._connect(min(max(seconds, MIN_START_S), CONNECT_S))
                    start_stream(link, msgpack.encode(self._call()), MIN_START_S)
                    # Keep the link only once the stream has started. Otherwise Ctrl-C could leave a
                    # link on which no message ever arrives.
                    self._link = link
                    continue
                message = await self._receive(link, min(max(end - monotonic(), 0), CONNECT_S))
            except Disconnected:
                self._link = None
                continue
            except Error:
                # An error ends the stream. The next call starts another one.
                self._link = None
                raise
            if message is not None or monotonic() >= end:
                return message

    def close(self) -> None:
        self.closed = True
        link, self._link = self._link, None
        if link is not None:
            link.shutdown()

    async def _connect(self, seconds: float) -> Link:
        return self._calls._attachment.connect(seconds)

    async def _receive(self, link: Link, seconds: float) -> Any:
        return link.receive(seconds)


class Received:
    """The last revision that a watch has received. Its stream refers to this, and not to it."""

    def __init__(self, revision: int | None) -> None:
        self.revision = revision


class BaseWatch:
    """The position of a watch. A message is a revision, with its changes or None for progress."""

    def __init__(
        self,
        kind: type[Stream],
        calls: SharedHandle,
        keys: WatchedKeys,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> None:
        bounds = [None if each is None else as_bytes(each) for each in keys]
        self._received = received = Received(None if since is None else int(since))
        self._stream = kind(calls, lambda: ("watch", (*bounds, received.revision, bool(previous))))
        self._timeout = math.inf if timeout is None else timeout
        self._revision = since or 0
        self._started = False

    @property
    def revision(self) -> int:
        return self._revision

    async def _begin(self) -> None:
        """Wait until the node has accepted the watch."""
        if not self._started:
            message = await self._stream.next(min(max(self._timeout, MIN_START_S), CONNECT_S))
            if message is None and not self._stream.closed:
                raise UnavailableError("the process that runs the store did not respond in time")
            if message is not None:
                revision, _ = message
                self._revision = self._received.revision = revision
            self._started = True

    async def _next(self, end: float) -> Event | None:
        """Return the next event, or None if the watch is closed."""
        await self._begin()
        while True:
            self._revision = self._received.revision or 0
            message = await self._stream.next(max(end - monotonic(), 0))
            if message is None:
                if self._stream.closed:
                    return None
                raise watch_timeout()
            revision, changes = message
            self._received.revision = revision
            if changes is not None:
                self._revision = revision - 1
                return Event(revision, tuple(Change(*change) for change in changes))


class SharedWatch(BaseWatch, Watch):
    """The watch of a shared Store."""

    def __init__(
        self,
        calls: SharedHandle,
        keys: WatchedKeys,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> None:
        super().__init__(Stream, calls, keys, since, previous, timeout)
        # An RLock can be released only by its owner, which `__next__` relies on.
        self._lock = threading.RLock()
        run_blocking(self._begin())

    def __next__(self) -> Event:
        end = monotonic() + self._timeout
        # `acquire` is inside the try, because Ctrl-C may arrive just as it returns.
        try:
            if not self._lock.acquire(timeout=min(self._timeout, threading.TIMEOUT_MAX)):
                raise watch_timeout()
            event = run_blocking(self._next(end))
        finally:
            try:  # noqa: SIM105 - `suppress` could be interrupted too
                self._lock.release()
            except RuntimeError:  # it was not acquired
                pass
        if event is None:
            raise StopIteration
        return event

    def close(self) -> None:
        self._stream.close()
