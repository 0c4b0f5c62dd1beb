"""AsyncCache, and the source of Cache. Run `make generate` after a change."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from dengine._model.arguments import MAX_KEYS, Duration, check_key_list
from dengine._model.types import public
from dengine._system.unpatched import monotonic, time
from dengine.cache._entries import LONG_KEY, deadline_after
from dengine.cache._layout import HEADER_BYTES, is_live, read_header
from dengine.cache._memoize import AsyncCacheBase
from dengine.errors import TooLargeError

MISSING = object()


@public
class AsyncCache(AsyncCacheBase):
    """A cache of Python values under `prefix` in any `AsyncDatabase`, shared by all its users.

    A full cache evicts expired entries, and then approximately the least recently used. An entry is
    never returned after its deadline, which is measured by the wall clock.

    Writing raises ArgumentError for a value that cannot be encoded, and TooLargeError for one that
    exceeds `max_bytes` or the store's limit. An entry that cannot be decoded is logged and treated
    as missing.

    Args:
        store: The store or client that holds the entries.
        prefix: What all keys of the cache begin with, "cache/" by default.
        max_bytes: The most that its entries take together, 64 MiB by default. Give every process
            the same number.
        codec: How values are encoded: "msgpack" (the default), "json" or "pickle", or "npy" for
            numpy arrays.
    """

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the key's value, or `default` if it is missing or has expired."""
        entries = self._entries
        name = entries.short + key if type(key) is str and len(key) < LONG_KEY else entries.key(key)
        value = entries.value_of(key, await self._reads.get(name), self._codec, default)
        await entries.record_if_due()  # async only: otherwise `value_of` does it
        return value

    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return the values of those keys that are present."""
        names = list(check_key_list(keys))
        found = {}
        for start in range(0, len(names), MAX_KEYS):
            part = names[start : start + MAX_KEYS]
            entries = await self._read_many([self._entries.key(key) for key in part])
            for key, entry in zip(part, entries, strict=True):
                value = self._entries.value_of(key, entry, self._codec, MISSING)
                if value is not MISSING:
                    found[key] = value
        await self._entries.record_if_due()  # async only
        return found

    async def set(self, key: str, value: Any, *, ttl: Duration | None = None) -> None:
        """Set a key for `ttl` seconds, or until it is evicted. A TTL of 0 or less deletes it."""
        payload = self._codec.encode(key, value)
        name = self._entries.key(key)
        deadline = deadline_after(ttl)
        if ttl is not None and deadline <= time():
            await self._entries.outdate(key)
        await self._entries.set(name, payload, deadline)

    async def add(self, key: str, value: Any, *, ttl: Duration | None = None) -> bool:
        """Atomically set a key unless it is present, and return whether it was set."""
        name = self._entries.key(key)
        payload = self._codec.encode(key, value)
        while not is_live(old := await self._entries.read(name)):
            if await self._entries.replace(name, old, payload, deadline_after(ttl)):
                return True
        return False

    async def touch(self, key: str, ttl: Duration | None) -> bool:
        """Replace the key's TTL, and return whether the key is present."""
        name = self._entries.key(key)
        while (old := await self._entries.read(name)) is not None and is_live(old):
            if await self._entries.replace(name, old, old[HEADER_BYTES:], deadline_after(ttl)):
                return True
        return False

    async def incr(
        self, key: str, n: int = 1, *, default: int | None = 0, ttl: Duration | None = None
    ) -> int:
        """Atomically add `n` to a number, keeping its deadline, and return the sum.

        Args:
            n: The amount to add, 1 by default.
            default: What a missing key starts at, 0 by default. If it is None, a missing key raises
                KeyError.
            ttl: The TTL of a key that was missing. By default, it stays until it is evicted.
        """
        name = self._entries.key(key)
        conflicts = 0
        while True:
            started = monotonic()
            old = await self._entries.read(name)
            value = self._entries.value_of(key, old, self._codec, MISSING)
            if old is not None and value is not MISSING:
                deadline, _ = read_header(old)
            elif default is None:
                raise KeyError(key)
            else:
                value = default
                deadline = deadline_after(ttl)
            total: int = value + n
            if await self._entries.replace(name, old, self._codec.encode(key, total), deadline):
                await self._entries.record_if_due()  # async only
                return total
            conflicts += 1
            if conflicts > 1:  # the first attempt may just have made room
                await self._entries.back_off(monotonic() - started, conflicts)

    async def delete(self, key: str) -> bool:
        """Delete a key and return whether it was present."""
        name = self._entries.key(key)
        await self._entries.outdate(key)
        while (old := await self._entries.read(name)) is not None:
            if await self._entries.replace(name, old, b"", 0):
                return is_live(old)
        return False

    async def clear(self) -> None:
        """Delete all entries of this cache, and no other keys."""
        await self._entries.outdate()
        await self._entries.index.clear()

    async def _read_many(self, names: list[str]) -> list[bytes | None]:
        """Return the entries, in several reads if one request or its response is too large."""
        try:
            return list(await self._store.get_many(names))
        except TooLargeError:
            if not (half := len(names) // 2):
                raise
        return await self._read_many(names[:half]) + await self._read_many(names[half:])
