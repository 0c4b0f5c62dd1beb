"""Sends the gets that an AsyncClient starts in one iteration of the event loop as one request.

A group is only a brief first attempt. If it fails or is slow, each get sends its own request, with
the usual retries. So every error and timeout belongs to one call.

A get joins only a group that has not been sent, so the node reads its key after the call began.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol, TypeVar

from dengine._model.types import Consistency
from dengine._system.clock import monotonic
from dengine.client._commands import txn
from dengine.client._commands.batch import DEFAULTS, LIMITS
from dengine.client._commands.kv import Request

MIN_GETS = 8  # for fewer, a group costs the node more than their own requests
MAX_GETS = 50  # so that the node can serve one group while the client handles another
MIN_TIMEOUT_S = 1.0  # a get with less has no time to spare for a group that fails
LARGE_BYTES = 4096  # of a value that is quicker to read without JSON
PAUSE_GETS = 1000  # that go alone at first, and after a large value or a failed group
SETTINGS_CACHE_S = 10.0
T = TypeVar("T")


class Unread(Enum):
    UNREAD = auto()


UNREAD: Final = Unread.UNREAD  # the result of a get that has to send its own request
Result = bytes | Unread | None


class Attempt(Protocol):
    def __call__(self, request: Request[T], /) -> Awaitable[T | None]:
        """Return the request's result, or None if it fails or is slow."""


class Group(NamedTuple):
    keys: list[bytes]
    results: list[asyncio.Future[Result]]


class GetGroups:
    """The groups of one client in one event loop. The first get of each group sends it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.unsent: Group | None = None
        self.pause = PAUSE_GETS  # small values to read before the next group
        self.settings = DEFAULTS  # of the nodes
        self.settings_expire = 0.0

    def record(self, value: bytes | None) -> None:
        """Note the result of any get. Only past values tell how large the next ones may be."""
        if value is not None and len(value) > LARGE_BYTES:
            self.pause = PAUSE_GETS
        elif self.pause:
            self.pause -= 1

    async def read(self, key: bytes, consistency: Consistency | None, attempt: Attempt) -> Result:
        """Read the key as part of a group, if a linearizable read is what the caller would get."""
        # Asking for the settings could move the client, which an eventual read must not do.
        if consistency != "eventual" and (now := monotonic()) >= self.settings_expire:
            self.settings_expire = now + SETTINGS_CACHE_S
            self.settings = await attempt(LIMITS) or self.settings
            return UNREAD
        default = self.settings.consistency  # None if the nodes are older than 0.7
        if default is None or (consistency or default) != "linearizable":
            return UNREAD
        if len(key) > self.settings.key_bytes:  # a get is refused, but a transaction is not
            return UNREAD
        result: asyncio.Future[Result] = self.loop.create_future()
        group = self.unsent
        if group is not None and len(group.keys) < MAX_GETS:
            group.keys.append(key)
            group.results.append(result)
        else:
            await self.send(Group([key], [result]), attempt)
        return await result

    async def send(self, group: Group, attempt: Attempt) -> None:
        """Let other gets join the group, and send it. Each has a result, however this ends."""
        values = None
        try:
            await self.collect(group)
            if len(group.keys) >= MIN_GETS:
                values = await attempt(txn.get_many(group.keys, "linearizable"))
                if values is None:
                    self.pause = PAUSE_GETS
        finally:
            for index, result in enumerate(group.results):
                if not result.cancelled():
                    result.set_result(UNREAD if values is None else values[index])

    async def collect(self, group: Group) -> None:
        """Keep the group open for one iteration of the loop."""
        self.unsent = group
        try:
            await asyncio.sleep(0)
        finally:
            if self.unsent is group:
                self.unsent = None
