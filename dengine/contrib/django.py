"""A Django cache backend, which also serves Django's cache sessions.

    CACHES = {"default": {"BACKEND": "dengine.contrib.django.DengineCache", "LOCATION": "./data"}}
"""
# ruff: noqa: ASYNC109 - `timeout` is the TTL
from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import cached_property
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from dengine._connect import Url
from dengine.cache import MAX_BYTES, Cache
from dengine.contrib._backend import Backend, segment
from dengine.errors import ArgumentError, ConfigError, TooLargeError

log = logging.getLogger("dengine.cache")


class DengineCache(Backend, BaseCache):
    """Pickles values. Each KEY_PREFIX is a separate cache of OPTIONS["MAX_BYTES"]."""

    def __init__(self, location: Url, params: dict[str, Any]) -> None:
        BaseCache.__init__(self, params)
        try:
            Backend.__init__(self, location)
        except ConfigError as error:
            raise ImproperlyConfigured(f"LOCATION of the cache: {error}") from None
        self._max_bytes = params.get("OPTIONS", {}).get("MAX_BYTES", MAX_BYTES)

    @cached_property
    def _cache(self) -> Cache:
        return Cache(self.store, f"django/{segment(str(self.key_prefix))}", codec="pickle",
                     max_bytes=self._max_bytes)

    def _ttl(self, timeout: Any) -> Any:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout

    def _write(self, write: Any, key: str, value: Any, timeout: Any) -> bool:
        """Return False for an oversized value, as memcached does. Raise pickle's own errors."""
        try:
            return write(key, value, ttl=self._ttl(timeout)) is not False
        except ArgumentError as error:
            raise error.__cause__ or error from None
        except TooLargeError as error:
            log.warning("%.200r is not cached: %s", key, error)
            return False

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        return self._cache.get(self.make_and_validate_key(key, version), default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {self.make_and_validate_key(key, version): key for key in keys}
        return {names[name]: value for name, value in self._cache.get_many(names).items()}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self.make_and_validate_key(key, version) in self._cache

    def _set(self, key: Any, value: Any, timeout: Any, version: int | None) -> bool:
        key = self.make_and_validate_key(key, version)
        if not (stored := self._write(self._cache.set, key, value, timeout)):
            self._cache.delete(key)  # the old value is out of date
        return stored

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT,
            version: int | None = None) -> None:
        self._set(key, value, timeout, version)

    def set_many(self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT,
                 version: int | None = None) -> list[Any]:
        return [key for key, value in data.items() if not self._set(key, value, timeout, version)]

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT,
            version: int | None = None) -> bool:
        return self._write(self._cache.add, self.make_and_validate_key(key, version), value,
                           timeout)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._cache.touch(self.make_and_validate_key(key, version), self._ttl(timeout))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        try:
            return self._cache.incr(self.make_and_validate_key(key, version), delta, default=None)
        except KeyError:
            raise ValueError(f"Key '{key}' not found") from None

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._cache.delete(self.make_and_validate_key(key, version))

    def clear(self) -> None:
        self._cache.clear()

    # BaseCache runs the other async methods in a thread too, but builds these from several calls.
    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT,
                        version: int | None = None) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)
