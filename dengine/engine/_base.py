"""The methods of an Engine that do not depend on which process runs its node."""

# ruff: noqa: ASYNC109 - `timeout` is part of the API
from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
)
from typing import NamedTuple, Self, TypeVar

from dengine._api._async import AsyncDatabase
from dengine._api.blocking import resolve
from dengine._core.store.scan import Part
from dengine._embedded.backend._async import AsyncCoreBackend
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import (
    Consistency,
    public,
)

PARTS = {"items": int(Part.PAIRS), "keys": int(Part.KEYS), "values": int(Part.VALUES)}
P = TypeVar("P")
T = TypeVar("T")


@public
class Leadership(NamedTuple):
    """The Raft leadership as one node sees it, as yielded by `Engine.leadership`.

    `leader` is the leader's node id in `term`, or None while no leader is known. `is_self` is true
    if this node is the leader.
    """

    term: int
    leader: int | None
    is_self: bool


class BaseEngine(AsyncCoreBackend, AsyncDatabase):
    """The base class of unshared and shared engines."""

    @abstractmethod
    async def start(self) -> None: ...
    @abstractmethod
    def leadership(self) -> AsyncIterator[Leadership]: ...
    @abstractmethod
    def _closed_error(self) -> Exception: ...

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def wait_leader(self, timeout: float | None = None) -> int:
        """Wait for a Raft leader and return its id.

        Args:
            timeout: Raise TimeoutError after this many seconds. By default it waits indefinitely.
        """
        async with asyncio.timeout(timeout):
            async for change in self.leadership():
                if change.leader is not None:
                    return change.leader
        raise self._closed_error()

    # ------------------------------------------------------------------------------------ backend
    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[int]:
        return read_pinned(Range(*of).count, self._pin(consistency=consistency, timeout=timeout))


async def read_pinned(read: Callable[[P], T | Awaitable[T]], pinned: Awaitable[P]) -> T:
    """Wait for the pin, then read from it."""
    try:
        return await resolve(read(await pinned))
    finally:
        del pinned  # a failed future refers to this frame
