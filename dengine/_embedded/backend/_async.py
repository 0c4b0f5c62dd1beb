"""AsyncCoreBackend, and the source of CoreBackend. Run `make generate` after a change."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the node
from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable
from typing import TYPE_CHECKING

import dengine
from dengine._api.backend import Writes
from dengine._api.backend._async import AsyncBackend
from dengine._api.blocking import resolve
from dengine._api.interfaces import AsyncBatch, AsyncWatch
from dengine._core.calls import writes
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Bytes, Consistency, Item

if TYPE_CHECKING:
    from dengine._api.transact._async import AsyncReader
    from dengine._embedded.interfaces import AsyncReadablePin

AsyncBatch.register(writes.AsyncBatch)


class AsyncCoreBackend(AsyncBackend):
    """A backend that writes the core's commands, and reads ranges from a pinned revision."""

    _writes: Writes = writes

    @abstractmethod
    def _pin(
        self, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Awaitable[AsyncReadablePin]:
        """Wait like `get`, then return an immutable view of the store."""

    def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> Awaitable[int]:
        def delete(count: int) -> Awaitable[int]:
            return self._commit(writes.clear(prefix, start, end, count), timeout)

        return self._run(dengine._api.deletions.delete_in_chunks(delete, limit))

    def _take(self, key: bytes) -> Awaitable[bytes | None]:
        def watch(revision: int) -> AsyncWatch:
            return self._watch(
                (key, None, None, None), revision, True, dengine._api.takes.EVENT_WAIT_S
            )

        return self._run(dengine._api.takes.take(self, key, watch))

    async def _reader(self, timeout: float | None) -> tuple[AsyncReader, bool]:
        return dengine._embedded.read_view.AsyncPinReader(
            await self._pin(consistency="linearizable", timeout=timeout)
        ), True

    async def _read_mirror(
        self, prefix: bytes, consistency: Consistency
    ) -> dengine._api.feeds.State:
        pin = await self._pin(consistency=consistency)
        scan = pin.scan(prefix)
        items: dict[bytes, bytes] = {}
        while page := await resolve(scan.take(PAGE_ITEMS, PAGE_BYTES)):  # others run between pages
            items.update(page)
            await asyncio.sleep(0)  # async only
        return dengine._api.feeds.State(items, pin.revision)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        return self._watch((key, None, None, None), since, False, timeout)

    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Awaitable[tuple[int, bool]]:
        return self._commit(writes.lock(key, value, lease, ttl), timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Awaitable[Item | None]:
        return self._item(key, "linearizable", timeout)
