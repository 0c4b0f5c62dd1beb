"""The primitives that are the same in every Store and Engine, shared or not."""

from __future__ import annotations

from abc import abstractmethod
from typing import Any

from dengine._api.backend import TwinBackend
from dengine._core.calls import writes
from dengine._model.outcomes import partial_delete_error
from dengine._model.types import Bytes, Consistency
from dengine._recipes.blocking import resolve
from dengine._recipes.interfaces import AsyncBatch, Batch
from dengine.errors import Error

Batch.register(writes.Batch)
AsyncBatch.register(writes.AsyncBatch)


class CoreBackend(TwinBackend):
    """A backend that writes the core's commands, and reads ranges from a pinned revision."""

    _writes: Any = writes

    @abstractmethod
    def _pin(self, *, consistency: Consistency | None = None, timeout: float | None = None) -> Any:
        """Wait like `get`, then return an immutable view of the store."""

    def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> Any:
        async def delete() -> int:
            deleted = 0
            try:
                for part in writes.chunk_limits(limit):
                    write = writes.clear(prefix, start, end, part)
                    deleted += (count := await resolve(self._commit(write, timeout)))
                    if count < part:
                        break
            except Error as error:
                if deleted:
                    raise partial_delete_error(deleted) from error
                raise
            return deleted

        return self._run(delete())

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Any:
        return self._watch((key, None, None, None), since, False, timeout)

    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Any:
        return self._commit(writes.lock(key, value, lease, ttl), timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self._item(key, "linearizable", timeout)
