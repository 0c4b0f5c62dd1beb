"""The methods of an Engine that do not depend on which process runs its node."""

# ruff: noqa: ASYNC109 - `timeout` is part of the API
from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
)
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from dengine._api._async import AsyncDatabase
from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._local.backend import CoreBackend
from dengine._local.iterators import EngineRangeIterator
from dengine._local.ranges import Range
from dengine._local.read_view import AsyncPinReader
from dengine._model.arguments import RangeArguments
from dengine._model.types import (
    PAGE_BYTES,
    PAGE_ITEMS,
    Page,
    public,
)
from dengine._recipes import many
from dengine._recipes.async_leases import AsyncRenewer
from dengine._recipes.backend import RangePart
from dengine._recipes.blocking import resolve
from dengine._recipes.interfaces import AsyncRangeIterator
from dengine._recipes.mirrors import State

if TYPE_CHECKING:
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._model.types import Consistency
else:
    Bytes = bytes

PARTS = {"items": int(Part.PAIRS), "keys": int(Part.KEYS), "values": int(Part.VALUES)}


@public
class Leadership(NamedTuple):
    """The Raft leadership as one node sees it, as yielded by `Engine.leadership`.

    `leader` is the leader's node id in `term`, or None while no leader is known. `is_self` is true
    if this node is the leader.
    """

    term: int
    leader: int | None
    is_self: bool


class BaseEngine(CoreBackend, AsyncDatabase):
    """The base class of unshared and shared engines."""

    _renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer]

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
        """Wait for a Raft leader and return its id. Raise TimeoutError after `timeout` seconds."""
        async with asyncio.timeout(timeout):
            async for change in self.leadership():
                if change.leader is not None:
                    return change.leader
        raise self._closed_error()

    # ------------------------------------------------------------------------------------ backend
    async def _get_many(self, keys: Iterable[Bytes], timeout: float | None) -> list[bytes | None]:
        return many.from_pin(await self._pin(consistency="linearizable", timeout=timeout), keys)

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[Any]:
        pinned = self._pin(consistency=consistency, timeout=timeout)
        return EngineRangeIterator(Range(*of), PARTS[part], pinned)

    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[int]:
        return _read_pinned(Range(*of).count, self._pin(consistency=consistency, timeout=timeout))

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Page]:
        return _read_pinned(Range(*of).page, self._pin(consistency=consistency, timeout=timeout))

    async def _reader(self, timeout: float | None) -> tuple[Any, bool]:
        return AsyncPinReader(await self._pin(consistency="linearizable", timeout=timeout)), True

    async def _read_mirror(self, prefix: Bytes) -> State:
        pin = await self._pin(consistency="linearizable")
        scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
        while page := await resolve(scan.take(PAGE_ITEMS, PAGE_BYTES)):
            items.update(page)
            await asyncio.sleep(0)
        return State(items, pin.revision)


async def _read_pinned(read: Callable[[Pin], Any], pinned: Awaitable[Pin]) -> Any:
    """Wait for the pin, then read from it."""
    return await resolve(read(await pinned))
