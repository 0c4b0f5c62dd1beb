"""Sends the gets, or the puts, that an AsyncClient starts in one iteration of the event loop as one
request.

A group is only a brief first attempt. If it fails or is slow, each call sends its own request, with
the usual retries. So every error and timeout belongs to one call.

A call joins only a group that has not been sent, so it takes effect after it began.
"""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, Generic, TypeVar

from dengine._model.types import Consistency
from dengine._system.clock import monotonic
from dengine.client._commands import puts, txn
from dengine.client._commands.batch import DEFAULTS, LIMITS
from dengine.client._commands.kv import Request
from dengine.client._commands.puts import Pair, Retry
from dengine.client._connection import Response, TransportError
from dengine.client._deadline import Deadlines
from dengine.client._retry import decode, is_result
from dengine.errors import Error

MIN_CALLS = 8  # in flight, from which a client is busy enough to form groups
MAX_CALLS = 50  # so that the node can serve one group while the client handles another
MIN_TIMEOUT_S = 1.0  # a call with less has no time to spare for a group that fails
LARGE_BYTES = 4096  # of a value that is quicker to transfer without JSON
PAUSE_CALLS = 1000  # that go alone after a failed group
SETTINGS_CACHE_S = 10.0
T = TypeVar("T")
Call = TypeVar("Call")


class Alone(Enum):
    ALONE = auto()


ALONE: Final = Alone.ALONE  # the result of a call that has to send its own request
# Sends a request once. It returns None if no connection is open, and raises TransportError.
Attempt = Callable[[Request[Any]], Awaitable[Response | None]]


class Groups(ABC, Generic[Call, T]):
    """One kind of group, of one client in one event loop. The first call of a group sends it."""

    min_size: int  # a smaller group costs more than the requests that it replaces

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.unsent: dict[asyncio.Future[T | Alone], Call] | None = None
        self.pause = 0  # calls that go alone before the next group
        self.settings = DEFAULTS  # of the nodes
        self.settings_expire = 0.0

    @abstractmethod
    async def request(self, calls: list[Call], results: list[T | Alone], attempt: Attempt) -> None:
        """Make the attempt, and update the results. They must hold even if this is cancelled."""

    async def refresh_settings(self, attempt: Attempt) -> Alone:
        self.settings_expire = monotonic() + SETTINGS_CACHE_S
        with suppress(TransportError, Error):
            if (response := await attempt(LIMITS)) is None:
                self.settings_expire = 0.0
            elif is_result(response, LIMITS):
                self.settings = decode(LIMITS, response)
        return ALONE

    def join(self, call: Call, attempt: Attempt) -> Awaitable[T | Alone]:
        result: asyncio.Future[T | Alone] = self.loop.create_future()
        if self.unsent is None or len(self.unsent) >= MAX_CALLS:
            return self.send({result: call}, attempt)
        self.unsent[result] = call
        return result

    async def send(
        self, group: dict[asyncio.Future[T | Alone], Call], attempt: Attempt
    ) -> T | Alone:
        """Let other calls join the group, and send it. Each has a result, however this ends."""
        results: list[T | Alone] = [ALONE] * MAX_CALLS
        try:
            await self.collect(group)
            group = {future: call for future, call in group.items() if not future.cancelled()}
            if len(group) >= self.min_size:
                await self.request([*group.values()], results, attempt)
        except (TransportError, Error):
            self.pause = PAUSE_CALLS
        finally:
            for future, result in zip(group, results, strict=False):
                if not future.cancelled():
                    future.set_result(result)
        return results[0]

    async def collect(self, group: dict[asyncio.Future[T | Alone], Call]) -> None:
        """Keep the group open for one iteration of the loop."""
        self.unsent = group
        try:
            await asyncio.sleep(0)
        finally:
            if self.unsent is group:
                self.unsent = None


class GetGroups(Groups[bytes, bytes | None]):
    min_size = 8

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.pause = PAUSE_CALLS

    def record(self, value: bytes | None) -> None:
        """Note the result of any get. Only past values tell how large the next ones may be."""
        if value is not None and len(value) > LARGE_BYTES:
            self.pause = PAUSE_CALLS
        elif self.pause:
            self.pause -= 1

    async def read(
        self, key: bytes, consistency: Consistency | None, attempt: Attempt
    ) -> bytes | Alone | None:
        """Read the key as part of a group, if a linearizable read is what the caller would get."""
        # Asking for the settings could move the client, which an eventual read must not do.
        if consistency != "eventual" and monotonic() >= self.settings_expire:
            return await self.refresh_settings(attempt)
        default = self.settings.consistency  # None if the nodes are older than 0.7
        if default is None or (consistency or default) != "linearizable":
            return ALONE
        if len(key) > self.settings.key_bytes:  # a get is refused, but a transaction is not
            return ALONE
        return await self.join(key, attempt)

    async def request(
        self, calls: list[bytes], results: list[bytes | Alone | None], attempt: Attempt
    ) -> None:
        request = txn.get_many(calls, "linearizable")
        request.headers += "Dengine-Combined: gets\r\n"
        if (response := await attempt(request)) is None:
            return
        if is_result(response, request):
            results[:] = decode(request, response)
        else:
            self.pause = PAUSE_CALLS


class PutGroups(Groups[Pair, int | Retry]):
    min_size = 2

    def __init__(self, loop: asyncio.AbstractEventLoop, deadlines: Deadlines) -> None:
        super().__init__(loop)
        self.deadlines = deadlines

    def write(
        self, key: bytes, value: bytes, now: float, attempt: Attempt
    ) -> Awaitable[int | Retry | Alone] | None:
        """Write the key as part of a group. Return None unless the nodes take it in one."""
        if self.pause:
            self.pause -= 1
            return None
        if now >= self.settings_expire:
            return self.refresh_settings(attempt)
        settings = self.settings
        if not settings.puts or len(key) > settings.key_bytes or len(value) > settings.value_bytes:
            return None
        return self.join((key, value), attempt)

    async def request(
        self, calls: list[Pair], results: list[int | Retry | Alone], attempt: Attempt
    ) -> None:
        current, now = self.deadlines.current, self.deadlines.network.now()
        if self.deadlines.is_due(current, now):  # a single put fetches one
            return
        prefix, deadline = os.urandom(16).hex(), current.header
        lost = [Retry(f"{prefix}{index}", deadline, now) for index in range(len(calls))]
        request = puts.request(calls, lost)
        results[:] = lost
        try:
            response = await attempt(request)
        except TransportError as error:
            if not error.sent:
                results[:] = [ALONE] * len(calls)
            raise
        results[:] = [ALONE] * len(calls) if response is None else decode(request, response)
        if response is not None and not any(isinstance(each, int) for each in results):
            self.pause = PAUSE_CALLS
