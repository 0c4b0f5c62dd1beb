"""Sends the gets, or the puts, that an AsyncClient starts in one iteration of the event loop as one
request.

A group is only a brief first attempt. If it fails or is slow, each call sends its own request, with
the usual retries. So every error and timeout belongs to one call.

A call joins only a group that has not been sent, so it takes effect after it began.

Each put has its own Idempotency-Key and the command of a single put, so either route recognizes a
retry. A lost group counts as an attempt of each put, which keeps the group's deadline. Groups have
a limit of their own, or the retries of one lost group would keep all later ones from forming.

Pipelining would not do. A node runs the writes of one connection one after another, so they would
not share an fsync. One slow request would delay those behind it, and cancelling one would reset
them all. At best it is as fast as grouping, and behind Nginx it takes three times the CPU time.
"""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Collection
from enum import Enum, auto
from typing import Any, Final, Generic, Protocol, TypeVar

from dengine._model.types import Consistency
from dengine._system.clock import monotonic
from dengine.client._commands import puts, txn
from dengine.client._commands.batch import DEFAULTS, LIMITS
from dengine.client._commands.kv import Request
from dengine.client._commands.puts import Retry
from dengine.client._connection import Response, TransportError
from dengine.client._deadline import Deadlines
from dengine.client._retry import decode, is_result
from dengine.errors import Error

# With this many calls in flight, a client is busy enough to form groups.
MIN_CALLS = 8
# A group is kept this small so that the node can serve one while the client handles another.
MAX_CALLS = 50
MAX_GROUPS = 100  # of one kind in flight, each on a connection
# A call with a shorter timeout has no time to spare for a group that fails.
MIN_TIMEOUT_S = 1.0
# Waiting no longer than this for a group's response leaves most of the retry window.
MAX_WAIT_S = 2.0
NEW_CONNECTION_WAIT_S = 0.25  # the shortest wait, if the group needs a handshake
LARGE_BYTES = 4096  # a larger value is quicker to transfer without JSON
GROUP_BYTES = 512 << 10  # how many bytes of values a group of gets should read
PAUSE_CALLS = 1000  # calls that are sent alone after a failed group
SETTINGS_CACHE_S = 10.0
T = TypeVar("T")
Call = TypeVar("Call")
Put = tuple[bytes, bytes, float]  # a key, a value and a timeout


class Alone(Enum):
    ALONE = auto()


ALONE: Final = Alone.ALONE  # the result of a call that has to send its own request


class Sender(Protocol):
    """What a group needs of its client."""

    async def _attempt(self, request: Request[Any]) -> Response | None: ...
    async def _obtain_deadline(self, seconds: float) -> None: ...


class Groups(ABC, Generic[Call, T]):
    """One kind of group, of one client in one event loop. The first call of a group sends it."""

    min_size: int  # a smaller group costs more than the requests that it replaces
    max_size = MAX_CALLS

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.unsent: dict[asyncio.Future[T | Alone], Call] | None = None
        self.pause = 0  # calls that go alone before the next group
        self.in_flight = 0  # groups

    @abstractmethod
    async def request(self, calls: list[Call], results: list[T | Alone], client: Sender) -> None:
        """Make the attempt, and update the results. They must hold even if this is cancelled."""

    async def prepare(self, calls: Collection[Call], client: Sender) -> None:
        """Get what the request needs. Calls that are cancelled meanwhile are not sent."""

    def join(self, call: Call, client: Sender) -> Awaitable[T | Alone]:
        result: asyncio.Future[T | Alone] = self.loop.create_future()
        if self.unsent is None or len(self.unsent) >= self.max_size:
            return self.send({result: call}, client)
        self.unsent[result] = call
        return result

    async def send(self, group: dict[asyncio.Future[T | Alone], Call], client: Sender) -> T | Alone:
        """Let other calls join the group, and send it. Each has a result, however this ends."""
        if self.in_flight >= MAX_GROUPS:
            return ALONE
        results: list[T | Alone] = [ALONE] * MAX_CALLS
        self.in_flight += 1
        try:
            await self.collect(group)
            await self.prepare(group.values(), client)
            group = {future: call for future, call in group.items() if not future.cancelled()}
            if len(group) >= self.min_size:
                await self.request([*group.values()], results, client)
        except (TransportError, Error):
            self.pause = PAUSE_CALLS
        finally:
            self.in_flight -= 1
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
        self.settings = DEFAULTS  # of the nodes
        self.settings_expire = 0.0

    def record(self, value: bytes | None) -> None:
        """Note the result of any get. Only past values tell how large the next ones may be."""
        if (
            value is not None
            and len(value) > LARGE_BYTES
            and (len(value) > GROUP_BYTES // self.min_size or not self.settings.packed)
        ):
            self.pause = PAUSE_CALLS
        elif self.pause:
            self.pause -= 1

    async def read(
        self, key: bytes, consistency: Consistency | None, client: Sender
    ) -> bytes | Alone | None:
        """Read the key as part of a group, if a linearizable read is what the caller would get."""
        # Asking for the settings could move the client, which an eventual read must not do.
        if consistency != "eventual" and monotonic() >= self.settings_expire:
            return await self.refresh_settings(client)
        default = self.settings.consistency  # None until a node has reported it
        if default is None or (consistency or default) != "linearizable":
            return ALONE
        # A node refuses a get of such a long key, but would not refuse it in a transaction.
        if len(key) > self.settings.key_bytes:
            return ALONE
        return await self.join(key, client)

    async def refresh_settings(self, client: Sender) -> Alone:
        self.settings_expire = monotonic() + SETTINGS_CACHE_S
        try:
            if (response := await client._attempt(LIMITS)) is None:
                self.settings_expire = 0.0
            elif is_result(response, LIMITS):
                self.settings = decode(LIMITS, response)
        except (TransportError, Error):
            # The handshakes of a client's first burst can delay the response. No group forms
            # without it, so the client asks again after the same pause as for a failed group.
            if self.settings is DEFAULTS:
                self.pause, self.settings_expire = PAUSE_CALLS, 0.0
        return ALONE

    async def request(
        self, calls: list[bytes], results: list[bytes | Alone | None], client: Sender
    ) -> None:
        request = txn.get_many(calls, "linearizable")
        request.headers += "Dengine-Combined: gets\r\n"
        if (response := await client._attempt(request)) is None:
            return
        if is_result(response, request):
            results[:] = decode(request, response)
            fitting = GROUP_BYTES * len(calls) // len(response.body)
            self.max_size = max(self.min_size, min(fitting, MAX_CALLS))
        else:
            self.pause = PAUSE_CALLS


class PutGroups(Groups[Put, int | Retry]):
    min_size = 2

    def __init__(self, loop: asyncio.AbstractEventLoop, deadlines: Deadlines) -> None:
        super().__init__(loop)
        self.deadlines = deadlines

    def write(self, put: Put, client: Sender) -> Awaitable[int | Retry | Alone] | None:
        """Write the key as part of a group. Return None if the nodes would not take it in one."""
        if self.pause:
            self.pause -= 1
            return None
        key, value, _ = put
        limits = self.deadlines.limits
        if limits is not DEFAULTS and not (
            limits.puts and len(key) <= limits.key_bytes and len(value) <= limits.value_bytes
        ):
            return None
        return self.join(put, client)

    async def prepare(self, calls: Collection[Put], client: Sender) -> None:
        deadlines = self.deadlines
        if deadlines.is_due(deadlines.current, deadlines.network.now()):
            await client._obtain_deadline(min(timeout for _, _, timeout in calls) / 2)

    async def request(
        self, calls: list[Put], results: list[int | Retry | Alone], client: Sender
    ) -> None:
        current, now = self.deadlines.current, self.deadlines.network.now()
        if not (current.is_valid(self.deadlines.network) and self.deadlines.limits.puts):
            return
        prefix, deadline = os.urandom(16).hex(), current.header
        lost = [Retry(f"{prefix}{index}", deadline, now) for index in range(len(calls))]
        request = puts.request([call[:2] for call in calls], lost)
        results[:] = lost
        try:
            response = await client._attempt(request)
        except TransportError as error:
            if not error.sent:
                results[:] = [ALONE] * len(calls)
            raise
        results[:] = [ALONE] * len(calls) if response is None else decode(request, response)
        if response is not None and not any(isinstance(each, int) for each in results):
            self.pause = PAUSE_CALLS
