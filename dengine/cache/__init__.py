"""Cache and AsyncCache: a bounded cache of Python values in any store or client."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

from dengine._model.arguments import MAX_KEYS, Duration, check_key_list
from dengine._model.codecs import Codec, CodecName, codec_of
from dengine._model.types import public
from dengine._recipes.blocking import resolve, run_blocking
from dengine._recipes.once import is_async
from dengine.cache._entries import LONG_KEY, Entries, deadline_after
from dengine.cache._layout import HEADER_BYTES, is_live, read_header
from dengine.cache._memoize import AsyncMemoizeMethod, MemoizeMethod
from dengine.errors import TooLargeError

MAX_BYTES = 64 << 20
MISSING: Any = object()


class BaseCache:
    """The logic of both classes. Its coroutines suspend only in AsyncCache."""

    def __init__(
        self,
        store: Any,
        prefix: str = "cache/",
        *,
        max_bytes: int = MAX_BYTES,
        codec: CodecName | Codec = "msgpack",
    ) -> None:
        if not hasattr(store, "txn") or is_async(store) != isinstance(self, AsyncCache):
            raise TypeError(
                "Cache takes a Store or Client, and AsyncCache an Engine or "
                f"AsyncClient; {type(self).__name__} got {type(store).__name__}"
            )
        self._store, self._entries = store, Entries(store, prefix, max_bytes)
        self._codec_name = codec
        self._codec = codec if isinstance(codec, Codec) else codec_of(codec)

    def __reduce__(self) -> tuple[Any, ...]:
        return partial(type(self), max_bytes=self._entries.max_bytes, codec=self._codec_name), (
            self._store,
            self._entries.prefix,
        )

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._entries.prefix!r}>"

    async def _get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        names, found = list(check_key_list(keys)), {}
        for start in range(0, len(names), MAX_KEYS):
            part = names[start : start + MAX_KEYS]
            entries = await self._read_many([self._entries.key(key) for key in part])
            for key, entry in zip(part, entries, strict=True):
                value = self._entries.value_of(key, entry, self._codec, MISSING)
                if value is not MISSING:
                    found[key] = value
        await self._entries.record_if_due()
        return found

    async def _read_many(self, names: list[str]) -> list[bytes | None]:
        """Return the entries, in several reads if one request or its response is too large."""
        try:
            return list(await resolve(self._store.get_many(names)))
        except TooLargeError:
            if not (half := len(names) // 2):
                raise
        return await self._read_many(names[:half]) + await self._read_many(names[half:])

    async def _set(self, key: str, payload: bytes, ttl: Duration | None) -> None:
        await self._entries.set(self._entries.key(key), payload, deadline_after(ttl))

    async def _delete(self, key: str) -> bool:
        name = self._entries.key(key)
        while (old := await self._entries.read(name)) is not None:
            if await self._entries.replace(name, old, b"", 0):
                return is_live(old)
        return False

    async def _add(self, key: str, value: Any, ttl: Duration | None) -> bool:
        name, payload = self._entries.key(key), self._codec.encode(key, value)
        while not is_live(old := await self._entries.read(name)):
            if await self._entries.replace(name, old, payload, deadline_after(ttl)):
                return True
        return False

    async def _touch(self, key: str, ttl: Duration | None) -> bool:
        name = self._entries.key(key)
        while (old := await self._entries.read(name)) is not None and is_live(old):
            if await self._entries.replace(name, old, old[HEADER_BYTES:], deadline_after(ttl)):
                return True
        return False

    async def _incr(self, key: str, n: int, default: int | None, ttl: Duration | None) -> int:
        name = self._entries.key(key)
        while True:
            old = await self._entries.read(name)
            value = self._entries.value_of(key, old, self._codec, MISSING)
            if old is not None and value is not MISSING:
                deadline = read_header(old)[0]
            elif default is None:
                raise KeyError(key)
            else:
                value, deadline = default, deadline_after(ttl)
            total: int = value + n
            if await self._entries.replace(name, old, self._codec.encode(key, total), deadline):
                await self._entries.record_if_due()
                return total


@public
class Cache(BaseCache, MemoizeMethod):
    """A cache of Python values under `prefix` in a Store or Client, shared by all its processes.

    Its entries take at most `max_bytes`, so give every process the same number. A full cache evicts
    expired entries, and then approximately the least recently used. An entry is never returned
    after its deadline, which is measured by the wall clock.

    `codec` is "msgpack", "json" or "pickle". Writing raises ArgumentError for a value that cannot
    be encoded, and TooLargeError for one that exceeds `max_bytes` or the store's limit. An entry
    that cannot be decoded is logged and treated as missing.
    """

    def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if it is missing or has expired."""
        entries = self._entries
        name = entries.short + key if type(key) is str and len(key) < LONG_KEY else entries.key(key)
        return entries.value_of(key, self._store.get(name), self._codec, default)

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return the values of those keys that are present."""
        return run_blocking(self._get_many(keys))

    def set(self, key: str, value: Any, *, ttl: Duration | None = None) -> None:
        """Set a key for `ttl` seconds, or until it is evicted. A TTL of 0 or less deletes it."""
        run_blocking(self._set(key, self._codec.encode(key, value), ttl))

    def add(self, key: str, value: Any, *, ttl: Duration | None = None) -> bool:
        """Atomically set a key unless it is present, and return whether it was set."""
        return run_blocking(self._add(key, value, ttl))

    def touch(self, key: str, ttl: Duration | None) -> bool:
        """Replace the key's TTL, and return whether the key is present."""
        return run_blocking(self._touch(key, ttl))

    def incr(
        self, key: str, n: int = 1, *, default: int | None = 0, ttl: Duration | None = None
    ) -> int:
        """Atomically add `n` to a number, keeping its deadline, and return the sum.

        A missing key starts at `default`, with `ttl`. If `default` is None, KeyError is raised.
        """
        return run_blocking(self._incr(key, n, default, ttl))

    def delete(self, key: str) -> bool:
        """Delete a key and return whether it was present."""
        return run_blocking(self._delete(key))

    def clear(self) -> None:
        """Delete all entries of this cache, and no other keys."""
        run_blocking(self._entries.index.clear())

    def __contains__(self, key: str) -> bool:
        return is_live(self._store.get(self._entries.key(key)))


@public
class AsyncCache(BaseCache, AsyncMemoizeMethod):
    """A cache in an Engine or AsyncClient. It has the arguments and methods of `Cache`, awaited."""

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if it is missing or has expired."""
        entries = self._entries
        value = entries.value_of(key, await self._store.get(entries.key(key)), self._codec, default)
        await entries.record_if_due()
        return value

    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return the values of those keys that are present."""
        return await self._get_many(keys)

    async def set(self, key: str, value: Any, *, ttl: Duration | None = None) -> None:
        """Set a key for `ttl` seconds, or until it is evicted."""
        await self._set(key, self._codec.encode(key, value), ttl)

    async def add(self, key: str, value: Any, *, ttl: Duration | None = None) -> bool:
        """Atomically set a key unless it is present, and return whether it was set."""
        return await self._add(key, value, ttl)

    async def touch(self, key: str, ttl: Duration | None) -> bool:
        """Replace the key's TTL, and return whether the key is present."""
        return await self._touch(key, ttl)

    async def incr(
        self, key: str, n: int = 1, *, default: int | None = 0, ttl: Duration | None = None
    ) -> int:
        """Atomically add `n` to a number and return the sum. See `Cache.incr`."""
        return await self._incr(key, n, default, ttl)

    async def delete(self, key: str) -> bool:
        """Delete a key and return whether it was present."""
        return await self._delete(key)

    async def clear(self) -> None:
        """Delete all entries of this cache, and no other keys."""
        await self._entries.index.clear()
