"""The entries of a cache in a store, and their eviction.

    PREFIX k/KEY       header and payload. A long key is hashed, and stored under h/
    PREFIX i/HEADER    the index: the entry's size and the key above
    PREFIX used        the sum of the sizes in the index, plus ZERO

A header is the wall-clock deadline and a random ID, so the index is in order of eviction. The index
and the sum change together, and a write requires that the sum leaves room for it. So the bound
holds for any number of processes, wherever one of them dies. The store's TTL frees an expired
entry; its record in the index stays until eviction, which takes it first. A record also stays if
its entry is deleted on a full disk, where the sum cannot be written.

The coroutines suspend only on an async store; see _recipes/blocking.py. They rely on no results of
a transaction, which a deduplicated retry lacks.
"""
from __future__ import annotations

import os
import struct
from hashlib import blake2b
from time import time
from typing import Any

from dengine._model.arguments import Duration, seconds
from dengine._recipes.blocking import resolve
from dengine._recipes.once import is_async
from dengine.errors import ArgumentError, NoMemoryError, NoSpaceError, TooLargeError

HEADER = struct.Struct(">d8sc")  # deadline, ID, and a colon, which `has_header` needs
HEADER_BYTES = HEADER.size
read_deadline = struct.Struct(">d").unpack_from
NEVER = 1e11  # the deadline of an entry without a TTL is this plus the time of writing
MAX_TTL_S = 100 * 365 * 86400
ZERO = 5 * 10**18  # keeps the number of digits constant, as the store compares values as text
OVERHEAD_BYTES = 256  # the store's memory for an entry, beyond its key and value
LONG_KEY = 500  # characters, of up to four bytes each
EVICTED_AT_ONCE = 128
Operation = dict[str, Any]


def deadline_after(ttl: Duration | None) -> float:
    """Return the deadline of an entry that is written now. A TTL may be zero or negative."""
    ttl = seconds(ttl)
    if ttl is not None and (not isinstance(ttl, (int, float)) or ttl != ttl):
        raise ArgumentError(f"ttl must be None, a number of seconds or a timedelta, not {ttl!r}")
    return time() + (NEVER if ttl is None or ttl > MAX_TTL_S else max(ttl, -1))


def is_live(entry: bytes | None) -> bool:
    return entry is not None and len(entry) >= HEADER_BYTES and read_deadline(entry)[0] > time()


def digest(text: str) -> str:
    return blake2b(text.encode(), digest_size=20).hexdigest()


class Entries:
    """The entries under one prefix. Methods take stored keys, as returned by `key`."""

    def __init__(self, store: Any, prefix: str, max_bytes: int) -> None:
        if not isinstance(prefix, str) or not prefix:
            raise ArgumentError(f"the prefix must be a non-empty str, not {prefix!r}")
        if not isinstance(max_bytes, int) or not 0 < max_bytes < 1 << 60:
            raise ArgumentError(f"max_bytes must be a positive integer, not {max_bytes!r}")
        self.store, self.prefix, self.max_bytes = store, prefix, max_bytes
        self.is_async = is_async(store)
        self.short, self.index, self.used = f"{prefix}k/", f"{prefix}i/".encode(), f"{prefix}used"

    def key(self, key: str) -> str:
        if not isinstance(key, str):
            raise TypeError(f"the key must be a str, not {type(key).__name__}")
        return self.short + key if len(key) < LONG_KEY else f"{self.prefix}h/{digest(key)}"

    async def read(self, key: str) -> bytes | None:
        entry: bytes | None = await self.store.get(key) if self.is_async else self.store.get(key)
        return entry

    async def commit(self, compare: list[Operation], then: list[Operation],
                     if_full: list[Operation] | None = None) -> bool:
        """Return whether the comparisons held. In a full store, commit the deletes `if_full`."""
        try:
            outcome = self.store.txn(compare, then)
            succeeded: bool = (await outcome if self.is_async else outcome).succeeded
        except (NoSpaceError, NoMemoryError):
            if not if_full:
                raise
            return await self.commit(compare, if_full)
        return succeeded

    async def replace(self, key: str, old: bytes | None, payload: bytes, deadline: float) -> bool:
        """Replace the entry `old`, or delete it if the deadline has passed.

        Return False if the key has changed or room had to be made. The caller then reads it again.
        """
        compare, growth = has_header(key, old), 0
        then: list[Operation] = []
        if old is not None:
            growth = -size_of(key, len(old))
            then.append({"delete": {"key": self.index + old[:HEADER_BYTES]}})
        if (left := deadline - time()) <= 0:
            then.append({"delete": {"key": key}})
        elif (size := size_of(key, HEADER_BYTES + len(payload))) > self.max_bytes:
            raise TooLargeError(f"the entry takes {size} bytes, but the cache has max_bytes="
                                f"{self.max_bytes}; nothing was changed")
        else:
            growth += size
            header = HEADER.pack(deadline, os.urandom(8), b":")
            then += [{"put": {"key": key, "value": header + payload,
                              "ttl": None if deadline > NEVER else left + 0.001}},
                     {"put": {"key": self.index + header, "value": f"{size} {key}"}}]
        if growth:
            then.append({"add": {"key": self.used, "n": growth}})
        if growth > 0:
            room = b"%d" % (ZERO + self.max_bytes - growth + 1)
            compare += [{"key": self.used, "value": {">": b"5"}},  # at least ZERO
                        {"key": self.used, "value": {"<": room}}]
        if await self.commit(compare, then, [{"delete": {"key": key}}] if left <= 0 else None):
            return True
        if growth > 0:
            await self.make_room(growth)
        return False

    async def make_room(self, size: int) -> None:
        """Evict some entries unless `size` more bytes fit.

        Expired entries go first. Otherwise up to 1% of the cache is freed, to serve many writes.
        """
        used = await self.read(self.used) or b""
        is_valid = len(used) == len(str(ZERO)) and used.isdigit() and int(used) >= ZERO
        excess = int(used) - ZERO + size - self.max_bytes if is_valid else self.max_bytes
        if excess <= 0:
            return
        records = (await resolve(self.store.scan(self.index, limit=EVICTED_AT_ONCE))).items
        if not records:  # a new cache, or its keys were changed from outside
            await self.commit([{"prefix": self.index, "exists": False}],
                              [{"put": {"key": self.used, "value": b"%d" % ZERO}}])
            return
        victims = [record for record in records if not is_live(record[0][len(self.index):])]
        if not victims:
            excess += self.max_bytes // 100
            for record in records:
                victims.append(record)
                if (excess := excess - int(record[1].partition(b" ")[0])) <= 0:
                    break
        await self.evict(victims)

    async def clear(self) -> None:
        """Evict all entries. Those that are written meanwhile may stay."""
        last = (await resolve(self.store.scan(self.index, limit=1, reverse=True))).items
        start = self.index if last else None
        while start is not None:
            page = await resolve(self.store.scan(self.index, start, end=last[0][0] + b"\0",
                                                 limit=EVICTED_AT_ONCE))
            await self.evict(page.items)
            start = page.next

    async def evict(self, records: list[tuple[bytes, bytes]]) -> None:
        """Remove records of the index and their entries, unless another process was faster."""
        then: list[Operation] = []
        deletes: list[Operation] = []
        for name, record in records:
            size, _, key = record.partition(b" ")
            deletes.append({"delete": {"key": key}})
            then += [
                {"txn": {"compare": [{"key": name, "exists": True}], "then": [
                    {"delete": {"key": name}}, {"add": {"key": self.used, "n": -int(size)}}]}},
                {"txn": {"compare": has_header(key, name[len(self.index):]), "then": deletes[-1:]}}]
        await self.commit([], then, deletes)


def size_of(key: str, entry_bytes: int) -> int:
    """Return what an entry counts towards the bound. The index and the TTL repeat its key."""
    return 3 * len(key.encode()) + entry_bytes + OVERHEAD_BYTES


def has_header(key: str | bytes, entry: bytes | None) -> list[Operation]:
    """Return the comparisons that hold if the key still has this entry, without sending it."""
    if entry is None:
        return [{"key": key, "exists": False}]
    if entry[HEADER_BYTES - 1:HEADER_BYTES] != b":":  # not written by a cache
        return [{"key": key, "value": entry}]
    stem = entry[:HEADER_BYTES - 1]
    return [{"key": key, "value": {">": stem}}, {"key": key, "value": {"<": stem + b";"}}]
