"""The primitives that are the same in every Store and Engine, shared or not."""

from __future__ import annotations

from abc import abstractmethod
from typing import Any

from dengine._core.calls import writes
from dengine._model.types import Bytes, Consistency
from dengine._recipes.backend import TwinBackend
from dengine._recipes.deletions import delete_in_chunks
from dengine._recipes.interfaces import AsyncBatch, Batch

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
        def delete(count: int) -> Any:
            return self._commit(writes.clear(prefix, start, end, count), timeout)

        return self._run(delete_in_chunks(delete, limit))

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Any:
        return self._watch((key, None, None, None), since, False, timeout)

    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Any:
        return self._commit(writes.lock(key, value, lease, ttl), timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self._item(key, "linearizable", timeout)
