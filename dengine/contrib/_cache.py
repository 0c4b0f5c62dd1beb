"""What the cache backends have in common."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from dengine._api.blocking import run_blocking
from dengine._api.many import Progress
from dengine._values.codecs import Codec, CodecName
from dengine.cache import Cache
from dengine.cache._entries import deadline_after
from dengine.contrib._backend import Backend, connection_to, segment
from dengine.errors import ClosedError, StorageError, TooLargeError

if TYPE_CHECKING:
    from dengine.cache._store import CacheStore

log = logging.getLogger("dengine.cache")
T = TypeVar("T")


class FrameworkCache(Cache):
    """The cache of one key prefix. It logs an oversized value, and deletes the one it outdates."""

    def __init__(
        self,
        store: CacheStore,
        parent: str,
        key_prefix: str,
        *,
        max_bytes: int,
        codec: CodecName | Codec = "msgpack",
    ) -> None:
        super().__init__(store, parent + segment(key_prefix), max_bytes=max_bytes, codec=codec)
        self._entries.parent = parent.encode()
        self._reads = self._entries.latest  # a session must not outlive its logout

    def try_add(self, key: str, value: object, ttl: float | None) -> bool:
        try:
            return self.add(key, value, ttl=ttl)
        except TooLargeError as error:
            self.warn(error)
            return False

    def try_set(self, key: str, payload: bytes, ttl: float | None) -> bool:
        try:
            run_blocking(self._entries.set(self._entries.key(key), payload, deadline_after(ttl)))
        except TooLargeError as error:
            return self.reject(key, error)
        return True

    def try_set_many(self, payloads: dict[str, bytes], ttl: float | None) -> list[str]:
        """Return the keys that were not set."""
        keys = {self._entries.key(key): key for key in payloads}
        by_name = {name: payloads[key] for name, key in keys.items()}
        with Progress("written") as progress:
            too_large = run_blocking(self._entries.set_many(by_name, deadline_after(ttl), progress))
            failed = [keys[name] for name in too_large]
            for key in failed:
                self.reject(key, "it exceeds the size of the cache or the store's limit")
        return failed

    def reject(self, key: str, reason: object) -> bool:
        self.warn(reason)
        self.delete(key)
        return False

    def warn(self, reason: object) -> None:
        """The key is left out, as that of a session is enough to log in."""
        log.warning("a value for %r is not cached: %s", self._entries.prefix, reason)


class CacheBackend(Backend):
    """Keeps its store until a call fails, as asking for it would slow down every read."""

    _cache: FrameworkCache | None = None

    def _new_cache(self) -> FrameworkCache:
        raise NotImplementedError

    def _call(self, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of the cache, and once more if the store had to be opened again."""
        if (cache := self._cache) is None:
            cache = self._cache = self._new_cache()
        try:
            return method(cache, *arguments)
        except (StorageError, ClosedError):
            connection_to(self.url).reopen_if_removed()
            if self._current_store is cache._store:
                raise
        cache = self._cache = self._new_cache()
        return method(cache, *arguments)

    def disconnect(self) -> None:
        self._cache = None
        super().disconnect()

    def __getstate__(self) -> dict[str, object]:
        """Leave out the connection. A copy connects on first use."""
        return vars(self) | {"_cache": None}
