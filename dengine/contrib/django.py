"""A Django cache backend, which also serves Django's cache sessions.

CACHES = {"default": {"BACKEND": "dengine.contrib.django.DengineCache", "LOCATION": "./data"}}
"""

# ruff: noqa: ASYNC109 - `timeout` is the TTL
from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, BaseCache
from django.core.exceptions import ImproperlyConfigured

from dengine._api.many import Progress
from dengine._connect import Url, parse
from dengine._system.threads import start_thread
from dengine._values.codecs import codec_of
from dengine.cache import MAX_BYTES
from dengine.contrib._backend import connection_to, segment, warn_once
from dengine.contrib._cache import CacheBackend, FrameworkCache
from dengine.errors import (
    ArgumentError,
    ConfigError,
    Error,
    FatalError,
    NoSpaceError,
    OverloadedError,
    PartialWriteError,
    UnavailableError,
)

log = logging.getLogger("dengine.cache")
OPTIONS = ("MAX_BYTES", "IGNORE_EXCEPTIONS")
PICKLE = codec_of("pickle")
TIMEOUT_S = 1  # of a cluster's client with IGNORE_EXCEPTIONS; enough for a normal election
PROBE_S = 0.1
T = TypeVar("T")
# Process IDs and threads. Each runs for as long as its store is unavailable.
_probes: dict[Url, tuple[int, threading.Thread]] = {}


class DengineCache(CacheBackend, BaseCache):
    """Pickles values. Besides Django's usual settings, it reads these of its entry in CACHES.

    Args:
        LOCATION: The directory or cluster, as for `dengine.connect`.
        KEY_PREFIX: Each prefix is a separate cache.
        MAX_BYTES: In OPTIONS. The most that the entries of this prefix take together, 64 MiB by
            default.
        IGNORE_EXCEPTIONS: In OPTIONS. If true, reads miss and writes are dropped while the store
            fails. It is false by default.
    """

    def __init__(self, location: Url, params: dict[str, Any]) -> None:
        BaseCache.__init__(self, params)
        options = params.get("OPTIONS", {})
        for name in options.keys() - OPTIONS:
            warn_once(f"the cache option {name} has no effect; use {' or '.join(OPTIONS)}")
        self._max_bytes = options.get("MAX_BYTES", MAX_BYTES)
        self._ignores_errors = options.get("IGNORE_EXCEPTIONS", False)
        try:
            if self._ignores_errors and (url := parse(location)).endpoints and not url.options:
                location = f"{str(location).removesuffix('?')}?timeout={TIMEOUT_S}"
            CacheBackend.__init__(self, location)
        except ConfigError as error:
            raise ImproperlyConfigured(f"LOCATION of the cache: {error}") from None

    def _new_cache(self) -> FrameworkCache:
        return FrameworkCache(
            self._current_store,
            "django/",
            str(self.key_prefix),
            codec=PICKLE,
            max_bytes=self._max_bytes,
        )

    def _call_or(self, fallback: Any, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of the cache. With IGNORE_EXCEPTIONS, a failure returns `fallback`."""
        if not self._ignores_errors:
            return self._call(method, *arguments)
        result: T = fallback
        try:
            if not is_down(self.url):
                result = self._call(method, *arguments)
        # These come at once, and reads go on.
        except (NoSpaceError, OverloadedError, PartialWriteError) as error:
            log.warning("ignoring an error of the cache: %s", error)
        except (UnavailableError, FatalError) as error:
            if not is_down(self.url):
                log.warning("bypassing the cache until its store is available: %s", error)
                probe = threading.Thread(
                    target=self._wait_for_store, name="dengine-cache-probe", daemon=True
                )
                _probes[self.url] = os.getpid(), probe
                start_thread(probe)
        return result

    def _wait_for_store(self) -> None:
        connection = connection_to(self.url)
        with suppress(Error):  # the next call reports it
            while connection.users:
                with suppress(UnavailableError, FatalError):
                    # A write, since a node may serve reads without a quorum.
                    connection.store().delete(f"django/{segment(str(self.key_prefix))}probe")
                    return
                time.sleep(PROBE_S)

    def _ttl(self, timeout: Any) -> Any:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout

    def validate_key(self, key: str) -> None:
        """Skip Django's check for keys that pass it, as it takes as long as a read."""
        if len(key) > MEMCACHE_MAX_KEY_LENGTH or " " in key or not key.isprintable():
            super().validate_key(key)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        key = self.make_and_validate_key(key, version)
        if self._ignores_errors:
            return self._call_or(default, FrameworkCache.get, key, default)
        return self._call(FrameworkCache.get, key, default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = [(key, self.make_and_validate_key(key, version)) for key in keys]
        found = self._call_or({}, FrameworkCache.get_many, [name for _, name in names])
        return {key: found[name] for key, name in names if name in found}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        key = self.make_and_validate_key(key, version)
        return self._call_or(False, FrameworkCache.__contains__, key)

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        key = self.make_and_validate_key(key, version)
        self._call_or(False, FrameworkCache.try_set, key, PICKLE.dumps(value), self._ttl(timeout))

    def set_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        names = {self.make_and_validate_key(key, version): key for key in data}
        payloads = {name: PICKLE.dumps(data[key]) for name, key in names.items()}
        failed = self._call_or(names, FrameworkCache.try_set_many, payloads, self._ttl(timeout))
        return [names[name] for name in failed]

    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        key = self.make_and_validate_key(key, version)
        try:
            return self._call_or(False, FrameworkCache.try_add, key, value, self._ttl(timeout))
        except ArgumentError:
            PICKLE.dumps(value)  # Django expects pickle's own error, which this raises again
            raise

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        key = self.make_and_validate_key(key, version)
        return self._call_or(False, FrameworkCache.touch, key, self._ttl(timeout))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """An ignored failure returns None, as in django-redis."""
        try:
            return self._call_or(
                None,
                partial(FrameworkCache.incr, default=None),
                self.make_and_validate_key(key, version),
                delta,
            )
        except KeyError:
            raise ValueError(f"Key '{key}' not found") from None

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._call_or(False, FrameworkCache.delete, self.make_and_validate_key(key, version))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        with Progress("deleted") as progress:
            for key in keys:
                progress.count += self.delete(key, version)

    def clear(self) -> None:
        self._call_or(None, FrameworkCache.clear)

    def close(self, **_: object) -> None:
        """Do nothing, as Django calls this after every request. See `disconnect`."""

    # BaseCache runs the other async methods in a thread too, but builds these from several calls.
    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)


def is_down(url: Url) -> bool:
    """A forked child has no probe, and finds out for itself."""
    if url not in _probes:
        return False
    process, probe = _probes[url]
    return probe.is_alive() and process == os.getpid()
