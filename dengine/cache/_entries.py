"""Reads and writes the entries of a cache, and does the work that this defers.

A read only notes the entry's ID, and a write leaves the record of the entry that it overwrites.
Later calls pass both to the index in batches. Losing them costs some precision or, until a cleanup
finds the records, some room. The same goes for the results that a deduplicated retry lacks.

The coroutines suspend only on an async store; see _api/blocking.py.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from dengine import _later as later
from dengine._api.blocking import resolve, run_blocking
from dengine._api.latest import latest
from dengine._api.locks import WAITERS, is_lock_key
from dengine._api.many import Progress
from dengine._api.once import is_async
from dengine._api.transact import backoff
from dengine._digest import blake2b
from dengine._model.arguments import Duration, seconds
from dengine._model.interrupts import pass_interrupt
from dengine._model.names import masked
from dengine._system.reasons import reason
from dengine._system.unpatched import monotonic, sleep, time
from dengine._values.codecs import Codec
from dengine.cache._index import SAMPLE, SPARE_SHARE, Index
from dengine.cache._layout import (
    HEADER,
    HEADER_BYTES,
    ID_BYTES,
    USE,
    Operation,
    Record,
    has_header,
    read_header,
    size_of,
)
from dengine.errors import (
    ArgumentError,
    Error,
    LeaseLostError,
    NoMemoryError,
    NoSpaceError,
    TooLargeError,
)

if TYPE_CHECKING:
    from dengine.cache._store import CacheStore

log = later.Logger("dengine.cache")
NEVER = 1e11  # the deadline of an entry without a TTL is this plus the time of writing
MAX_TTL_S = 100 * 365 * 86400
LONG_KEY = 500  # characters, of up to four bytes each
BATCH_BYTES = 512 << 10  # of `set_many`; a server accepts that by default
MAX_OVERWRITTEN = 32  # entries whose records are released together
MAX_OVERWRITTEN_BYTES = 64 << 10
RECORD_S = 0.5  # between the reads that record the others
RECORD_AFTER_ERROR_S = 30
AMPLE_BYTES = 48 << 20  # more free room than writers fill between two such reads
CLEANUP_S = 10
CLEANUP_PREFIXES = 16  # that one cleanup visits
MAX_RECORDED = 1 << 15
MAX_PREFIXES = 1024  # with deferred work, for each store


class Deferred:
    """One process's deferred work. Threads share it without a lock, so copy before iterating."""

    def __init__(self) -> None:
        self.reads: dict[int, float] = {}  # ID: deadline
        self.recorded: dict[int, float] = {}  # ID: a time of use that the store has
        self.recorded_at = self.record_at = 0.0  # on the wall clock, which a read needs anyway
        # Until this time on the wall clock, the cache has ample room, so reads are not noted.
        self.ample_until = 0.0
        self.retry_at = self.cleanup_at = 0.0  # monotonic
        self.overwritten: list[Record] = []
        self.overwritten_bytes = 0
        self.next_sibling = b""


# By store and prefix, as a program may make a Cache for each request.
_deferred: WeakKeyDictionary[CacheStore, dict[str, Deferred]] = WeakKeyDictionary()


def deferred_for(store: CacheStore, prefix: str) -> Deferred:
    try:
        prefixes = _deferred.setdefault(store, {})
    except TypeError:  # a wrapper that cannot be hashed or weakly referenced
        return Deferred()
    if len(prefixes) > MAX_PREFIXES:
        prefixes.clear()
    return prefixes.setdefault(prefix, Deferred())


def deadline_after(ttl: Duration | None) -> float:
    """Return the deadline of an entry that is written now. A TTL may be zero or negative."""
    ttl = seconds(ttl)
    if ttl is not None and (not isinstance(ttl, (int, float)) or ttl != ttl):
        raise ArgumentError(f"ttl must be None, a number of seconds or a timedelta, not {ttl!r}")
    return time() + (NEVER if ttl is None or ttl > MAX_TTL_S else max(ttl, -1))


def digest(text: str) -> str:
    return blake2b(text.encode(), 20).hex()


class Entries:
    """The entries under one prefix. Methods take stored keys, as returned by `key`."""

    def __init__(self, store: CacheStore, prefix: str, max_bytes: int) -> None:
        if not isinstance(prefix, str) or not prefix:
            raise ArgumentError(f"the prefix must be a non-empty str, not {prefix!r}")
        if not isinstance(max_bytes, int) or not 0 < max_bytes < 1 << 60:
            raise ArgumentError(f"max_bytes must be a positive integer, not {max_bytes!r}")
        self.store = store
        self.prefix = prefix
        self.max_bytes = max_bytes
        self.latest: CacheStore = latest(store)  # for the reads that decide a write
        self.is_async = is_async(store)
        self.short = f"{prefix}k/"
        self.index = Index(store, prefix)
        self.deferred = deferred_for(store, prefix)
        self.max_overwritten_bytes = min(MAX_OVERWRITTEN_BYTES, max_bytes // SPARE_SHARE)
        self.new_id: Callable[[], bytes] = partial(os.urandom, ID_BYTES)  # see `marking`
        self.parent = b""  # if set, every PARENT NAME/ is a cache, which this one cleans up too

    def marking(self, mark: bytes) -> Entries:
        """Return the same entries, but such that the IDs of those it writes end with `mark`."""
        marking = copy(self)
        marking.new_id = lambda: os.urandom(ID_BYTES - len(mark)) + mark
        return marking

    def key(self, key: str) -> str:
        if not isinstance(key, str):
            raise TypeError(f"the key must be a str, not {type(key).__name__}")
        return self.short + key if len(key) < LONG_KEY else f"{self.prefix}h/{digest(key)}"

    # ------------------------------------------------------------------------------------- reads
    async def read(self, key: str) -> bytes | None:
        entry = self.latest.get(key)
        return await entry if self.is_async else entry  # type: ignore[no-any-return]

    def value_of(self, key: str, entry: bytes | None, codec: Codec, default: Any) -> Any:
        """Return the value of an entry, or `default` if it is missing, expired or unreadable.

        This counts as a use. On an async store, await `record_if_due` afterwards.
        """
        if entry is None:
            return default
        try:
            deadline, id = read_header(entry)
            if deadline <= (now := time()):
                return default
            value = codec.loads(entry[HEADER_BYTES:])
        except Exception as error:  # usually the value's class has changed
            pass_interrupt(error)
            where = masked(self.key(key))
            log.warning("ignoring the cached value of %.200r: %s", where, reason(error))
            return default
        deferred = self.deferred
        if deferred.recorded_at <= now < deferred.ample_until:
            return value
        deferred.reads[id] = deadline
        if not (deferred.recorded_at <= now < deferred.record_at or self.is_async):
            run_blocking(self.record_reads())
        return value

    async def record_if_due(self) -> None:
        deferred = self.deferred
        if deferred.reads and not deferred.recorded_at <= time() < deferred.record_at:
            await self.record_reads()

    async def record_reads(self) -> None:
        """Record the reads of entries that are in the older half of a cache that is half full."""
        deferred = self.deferred
        index = self.index
        now = time()
        deferred.recorded_at = now
        deferred.record_at = now + RECORD_S
        reads, deferred.reads = deferred.reads, {}
        deferred.ample_until = 0.0
        try:
            if not reads or monotonic() < deferred.retry_at:
                return
            if (size := await index.size(is_hint=True) or 0) < self.max_bytes // 2:
                if self.max_bytes - size > AMPLE_BYTES:
                    deferred.ample_until = deferred.record_at
                return
            median = await index.median_use()
            recorded = deferred.recorded
            then = []
            if len(recorded) > MAX_RECORDED:
                recorded.clear()
            ids = [id for id in list(reads) if recorded.get(id, 0) <= median][:SAMPLE]
            headers = [HEADER.pack(reads[id], id.to_bytes(ID_BYTES), b":") for id in ids]
            for id, header, use in zip(ids, headers, await index.last_uses(headers), strict=True):
                recorded[id] = use if use > median else now
                if use <= median:
                    then.append(index.set_use(header, now))
            if then:
                await index.commit([], then)
        except Error:
            # Recording must not make the read fail, since a read needs no quorum for writes, no
            # free space and no right to write.
            deferred.retry_at = monotonic() + RECORD_AFTER_ERROR_S

    # ------------------------------------------------------------------------------------ writes
    async def set(self, key: str, payload: bytes, deadline: float) -> None:
        """Write an entry, or delete it if the deadline has passed."""
        if deadline > time() and await self.overwrite({key: payload}, deadline):
            return
        while not await self.replace(key, await self.read(key), payload, deadline, is_full=True):
            pass

    async def set_many(
        self, payloads: dict[str, bytes], deadline: float, progress: Progress
    ) -> list[str]:
        """Write entries in batches, and return the keys of those that are too large."""
        keys = list(payloads)
        size = sum(size_of(key, HEADER_BYTES + len(payloads[key])) for key in keys)
        with suppress(TooLargeError):
            if len(keys) <= 1 or deadline <= time():
                for key in keys:
                    await self.set(key, payloads[key], deadline)
                    progress.count += 1
                return []
            # A batch must be small, because its old and new entries have to fit side by side.
            if size <= min(BATCH_BYTES, self.max_bytes // 8):
                while not await self.overwrite(payloads, deadline):
                    await self.make_room(size)
                progress.count += len(keys)
                return []
        if not (half := len(keys) // 2):
            return keys
        too_large = []
        for part in (keys[:half], keys[half:]):
            too_large += await self.set_many(
                {key: payloads[key] for key in part}, deadline, progress
            )
        return too_large

    async def overwrite(self, payloads: dict[str, bytes], deadline: float) -> bool:
        """Write entries without reading them first. Return False if there is no room."""
        index = self.index
        deferred = self.deferred
        size = 0
        then: list[Operation] = [{"get": {"key": key}} for key in payloads]
        for key, payload in payloads.items():
            size += self.add_puts(then, key, payload, deadline)
        then.append({"add": {"key": index.used, "n": size}})
        outcome: Any = self.store.txn(index.is_at_most(self.max_bytes - size), then)
        succeeded, _, results = await outcome if self.is_async else outcome
        if not succeeded:
            return False
        for key, old in zip(payloads, results or (), strict=False):
            if old is not None:
                old_size = size_of(key, len(old))
                record = index.records + old[:HEADER_BYTES], f"{old_size} {key}".encode()
                deferred.overwritten_bytes += old_size
                deferred.overwritten.append(record)
        await self.after_write()
        return True

    async def replace(
        self,
        key: str,
        old: bytes | None,
        payload: bytes,
        deadline: float,
        *conditions: Operation,
        is_full: bool = False,
    ) -> bool:
        """Replace the entry `old`, or delete it if the deadline has passed.

        Return False if the key has changed, a condition failed or there was no room. The caller
        then reads the key again.
        """
        index = self.index
        compare = [*has_header(key, old), *conditions]
        growth = 0
        then: list[Operation] = []
        deletes: list[Operation] = []
        if old is not None:
            growth = -size_of(key, len(old))
            then += index.removal(index.records + old[:HEADER_BYTES])
        if deadline <= time():
            deletes.append({"delete": {"key": key}})
            then += deletes
        else:
            growth += self.add_puts(then, key, payload, deadline)
        if growth:
            then.append({"add": {"key": index.used, "n": growth}})
        if growth > 0:
            compare += index.is_at_most(self.max_bytes - growth)
            if is_full:
                await self.make_room(growth)
        if await index.commit(compare, then, deletes):
            await self.after_write()
            return True
        if growth > 0 and not is_full:
            await self.make_room(growth)
        return False

    def lock_name(self, key: str) -> str:
        """Return the lock of a memoized computation. This takes the caller's key."""
        return f"{self.prefix}l/{digest(key)}"

    def outdated_key(self, token: int) -> str:
        return f"{self.prefix}o/{token}"

    async def outdate(self, key: str | None = None) -> None:
        """Keep the running computation of the caller's key, or all, from storing a result."""
        if self.parent:  # the caches of frameworks have no memoized functions
            return
        locks = f"{self.prefix}l/" if key is None else self.lock_name(key)
        holders: dict[
            bytes, tuple[int, int | None]
        ] = {}  # lock: the first caller's token and lease
        start: bytes | None = b""
        while start is not None:
            page = await resolve(self.latest.scan(locks, start))
            for name, _ in page.items:
                item = await resolve(self.latest.item(name))
                if item is not None and is_lock_key(name, item.lease):
                    lock, _, _ = name.partition(WAITERS)
                    caller = item.create_revision, item.lease
                    holders[lock] = min(caller, holders.get(lock, caller))
            start = page.next
        for token, lease in holders.values():
            with suppress(LeaseLostError, NoSpaceError, NoMemoryError):
                await resolve(self.store.put(self.outdated_key(token), "", lease=lease))

    async def back_off(self, attempt_s: float, conflicts: int) -> None:
        if self.is_async:
            await later.asyncio.sleep(backoff(attempt_s, conflicts))
        else:
            sleep(backoff(attempt_s, conflicts))  # this runs in run_blocking

    def add_puts(self, then: list[Operation], key: str, payload: bytes, deadline: float) -> int:
        """Append the operations that write an entry, and return its size."""
        if (size := size_of(key, HEADER_BYTES + len(payload))) > self.max_bytes:
            raise TooLargeError(
                f"the entry takes {size} bytes, but the cache has max_bytes="
                f"{self.max_bytes}; nothing was changed"
            )
        id = self.new_id()
        now = time()
        header = HEADER.pack(deadline, id, b":")
        ttl = None if deadline > NEVER else max(deadline - now, 0) + 0.001
        then += (
            {"put": {"key": key, "value": header + payload, "ttl": ttl}},
            {"put": {"key": self.index.records + header, "value": f"{size} {key}"}},
            {"put": {"key": self.index.uses + id, "value": USE.pack(now, deadline)}},
        )
        return size

    async def make_room(self, size: int) -> None:
        await self.release_overwritten()
        if (used := await self.index.size()) is None or used + size > self.max_bytes:
            await self.record_reads()
            await self.index.shrink(self.max_bytes - size)

    # ----------------------------------------------------------------------------------- cleanup
    async def after_write(self) -> None:
        deferred = self.deferred
        is_due = monotonic() >= deferred.cleanup_at
        if (
            is_due
            or len(deferred.overwritten) >= MAX_OVERWRITTEN
            or deferred.overwritten_bytes > self.max_overwritten_bytes
        ):
            if is_due:
                deferred.cleanup_at = monotonic() + CLEANUP_S
            # A failed cleanup is not reported, because the write itself has succeeded.
            with suppress(Error):
                await self.release_overwritten()
                if is_due and (
                    await self.index.remove_expired()
                    or await self.index.remove_orphans()
                    or await self.clean_siblings()
                ):
                    # More may be left to clean up, so the next write continues.
                    deferred.cleanup_at = 0

    async def release_overwritten(self) -> None:
        deferred = self.deferred
        records, deferred.overwritten = deferred.overwritten, []
        deferred.overwritten_bytes = 0
        await self.index.release(records.copy())

    async def clean_siblings(self) -> bool:
        """Clean up caches that may have no writer left, and return whether there is more to do."""
        if not self.parent:
            return False
        deferred = self.deferred
        for _ in range(CLEANUP_PREFIXES):
            if not (found := await self.index.scan(self.parent, deferred.next_sibling, limit=1)):
                deferred.next_sibling = b""
                break
            first_key, _ = found[0]
            segment, _, _ = first_key.removeprefix(self.parent).partition(b"/")
            name = self.parent + segment
            sibling = Index(self.store, name.decode(errors="replace") + "/")
            if sibling.used != self.index.used and await sibling.size() is not None:
                if await sibling.remove_expired():
                    return True
                await sibling.remove_if_empty()
            # "0" is the character after "/", so the search continues after this cache's keys.
            deferred.next_sibling = name + b"0"
        return False
