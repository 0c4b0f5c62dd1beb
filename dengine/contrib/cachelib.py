"""A cachelib cache, for Flask-Session and others. For Flask-Caching, see flask_caching.py.

app.config["SESSION_CACHELIB"] = DengineCache("./data", key_prefix="sessions")
"""

from __future__ import annotations

import sys
from datetime import timedelta
from functools import partial
from typing import Any

from cachelib import BaseCache
from cachelib.serializers import BaseSerializer

from dengine._api.many import Progress
from dengine._connect import Url
from dengine._model.interrupts import pass_interrupt
from dengine._system.reasons import reason
from dengine._values.codecs import Codec
from dengine.cache import MAX_BYTES
from dengine.contrib._backend import warn_once
from dengine.contrib._cache import CacheBackend, FrameworkCache
from dengine.errors import ArgumentError

FLASK_CLASS = "dengine.contrib.flask_caching.DengineCache"
Timeout = int | timedelta | None


class DengineCache(CacheBackend, BaseCache):
    """Pickles values unless you replace `serializer`.

    Args:
        url: The directory or cluster, as for `dengine.connect`.
        default_timeout: The TTL of a write that gives none, 300 s by default. 0 means no TTL.
        ignore_delete_many_errors: As in cachelib: if false, `delete_many` raises RuntimeError for a
            key that it could not delete. It is true by default.
        key_prefix: Each prefix is a separate cache. It is empty by default.
        max_bytes: The most that the entries of this prefix take together, 64 MiB by default.
    """

    serializer = BaseSerializer()

    def __init__(
        self,
        url: Url,
        default_timeout: int | timedelta = 300,
        ignore_delete_many_errors: bool = True,
        *excess: object,
        key_prefix: str = "",
        max_bytes: int = MAX_BYTES,
    ) -> None:
        if excess:  # Flask-Caching passes four to a class that it does not know
            raise TypeError(
                "too many positional arguments; a class for CACHE_TYPE must derive "
                f"from {FLASK_CLASS}"
            )
        # Flask-Caching withholds its settings from any class with "cachelib" in its path.
        caller = sys._getframe(1)
        if caller.f_globals.get("__name__") == "flask_caching" and flask_key_prefix(
            caller.f_locals.get("config", {})
        ):
            warn_once(f"CACHE_KEY_PREFIX has no effect unless CACHE_TYPE is {FLASK_CLASS}")
        BaseCache.__init__(self, default_timeout, ignore_delete_many_errors)
        CacheBackend.__init__(self, url)
        self.key_prefix = key_prefix
        self._max_bytes = max_bytes

    def _new_cache(self) -> FrameworkCache:
        return FrameworkCache(
            self._current_store,
            "cachelib/",
            self.key_prefix,
            max_bytes=self._max_bytes,
            codec=Codec(self._dumps, lambda data: self.serializer.loads(data)),
        )

    def _dumps(self, value: object) -> bytes:
        if (data := self.serializer.dumps(value)) is None:
            raise ValueError("the serializer rejected it")
        return data

    def _payload(self, key: str, value: object) -> bytes | None:
        try:
            return self._dumps(value)
        except Exception as error:
            pass_interrupt(error)
            self._call(FrameworkCache.reject, key, reason(error))
            return None

    def _ttl(self, timeout: Timeout) -> int | None:
        return self._normalize_timeout(timeout) or None

    def get(self, key: str) -> Any:
        return self._call(FrameworkCache.get, key)

    def get_many(self, *keys: str) -> list[Any]:
        return list(map(self._call(FrameworkCache.get_many, keys).get, keys))

    def has(self, key: str) -> bool:
        return self._call(FrameworkCache.__contains__, key)

    def set(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        ttl = self._ttl(timeout)
        payload = self._payload(key, value)
        return payload is not None and self._call(FrameworkCache.try_set, key, payload, ttl)

    def set_many(self, mapping: dict[str, Any], timeout: Timeout = None) -> list[Any]:
        payloads = {
            key: payload
            for key, value in mapping.items()
            if (payload := self._payload(key, value)) is not None
        }
        failed = {*self._call(FrameworkCache.try_set_many, payloads, self._ttl(timeout))}
        return [key for key in payloads if key not in failed]

    def add(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        try:
            return self._call(FrameworkCache.try_add, key, value, self._ttl(timeout))
        except ArgumentError as error:
            # The encoder's own error names no part of the key.
            self._call(FrameworkCache.warn, reason(error.__context__ or error))
            return False

    def delete(self, key: str) -> bool:
        return self._call(FrameworkCache.delete, key)

    def delete_many(self, *keys: str) -> list[Any]:
        deleted = []
        with Progress("deleted") as progress:
            for key in keys:
                deleted += super().delete_many(key)
                progress.count = len(deleted)
        return deleted

    def clear(self) -> bool:
        self._call(FrameworkCache.clear)
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        return self._call(partial(FrameworkCache.incr, ttl=self._ttl(None)), key, delta)

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)


def flask_key_prefix(config: dict[str, Any]) -> str:
    """Return CACHE_KEY_PREFIX. Its default stands for none, which is where 0.3 has its entries."""
    prefix: str = config.get("CACHE_KEY_PREFIX") or ""
    return "" if prefix == "flask_cache_" else prefix
