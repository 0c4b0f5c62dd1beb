"""A cachelib cache, for Flask-Caching and Flask-Session.

    app.config["CACHE_TYPE"] = "dengine.contrib.cachelib.DengineCache"
    app.config["CACHE_OPTIONS"] = {"url": "./data"}
    app.config["SESSION_CACHELIB"] = DengineCache("./data", key_prefix="sessions")
"""
from __future__ import annotations

import logging
from datetime import timedelta
from functools import cached_property
from typing import Any

from cachelib import BaseCache
from cachelib.serializers import BaseSerializer

from dengine._connect import Url
from dengine._model.codecs import Codec
from dengine.cache import MAX_BYTES, Cache
from dengine.contrib._backend import Backend, segment
from dengine.errors import ArgumentError, TooLargeError

log = logging.getLogger("dengine.cache")
Timeout = int | timedelta | None


class DengineCache(Backend, BaseCache):
    """Pickles values unless you replace `serializer`. Each `key_prefix` is a separate cache."""

    serializer = BaseSerializer()

    def __init__(self, url: Url, default_timeout: int | timedelta = 300,
                 ignore_delete_many_errors: bool = True, *, key_prefix: str = "",
                 max_bytes: int = MAX_BYTES) -> None:
        BaseCache.__init__(self, default_timeout, ignore_delete_many_errors)
        Backend.__init__(self, url)
        self.key_prefix, self._max_bytes = key_prefix, max_bytes

    @cached_property
    def _cache(self) -> Cache:
        return Cache(self.store, f"cachelib/{segment(self.key_prefix)}", max_bytes=self._max_bytes,
                     codec=Codec(self._dumps, lambda data: self.serializer.loads(data)))

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the connection. A copy connects on first use."""
        return {name: value for name, value in vars(self).items() if name != "_cache"}

    def _dumps(self, value: Any) -> bytes:
        if (data := self.serializer.dumps(value)) is None:
            raise ValueError("the serializer rejected it")
        return data

    def _ttl(self, timeout: Timeout) -> int | None:
        return self._normalize_timeout(timeout) or None

    def get(self, key: str) -> Any:
        return self._cache.get(key)

    def get_many(self, *keys: str) -> list[Any]:
        return list(map(self._cache.get_many(keys).get, keys))

    def has(self, key: str) -> bool:
        return key in self._cache

    def set(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        try:
            self._cache.set(key, value, ttl=self._ttl(timeout))
        except (ArgumentError, TooLargeError) as error:
            log.warning("%.200r is not cached: %s", key, error)
            self._cache.delete(key)  # the old value is out of date
            return False
        return True

    def add(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        try:
            return self._cache.add(key, value, ttl=self._ttl(timeout))
        except (ArgumentError, TooLargeError) as error:
            log.warning("%.200r is not cached: %s", key, error)
            return False

    def delete(self, key: str) -> bool:
        return self._cache.delete(key)

    def clear(self) -> bool:
        self._cache.clear()
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        return self._cache.incr(key, delta, ttl=self._ttl(None))

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)
