"""The index of a cache: records uses, chooses what to evict, and removes what is left over.

It never reads an entry's value. See _layout.py for the keys.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._api.blocking import resolve
from dengine._api.latest import latest
from dengine._api.many import Progress
from dengine._system.unpatched import time
from dengine.cache._layout import (
    HEADER,
    HEADER_BYTES,
    ID,
    ID_BYTES,
    USE,
    ZERO,
    Operation,
    Record,
    has_header,
    read_header,
)
from dengine.errors import NoMemoryError, NoSpaceError

if TYPE_CHECKING:
    from dengine.cache._store import CacheStore

BATCH = 128  # records that one transaction removes
SAMPLE = 4 * BATCH  # eviction takes at most the least recently used quarter of a sample
MEDIAN_SAMPLE = 64
SPARE_SHARE = 32  # eviction frees up to this fraction of the cache, to serve many writes


class Index:
    """The index of the cache under one prefix."""

    def __init__(self, store: CacheStore, prefix: str) -> None:
        self.store = store
        self.latest: CacheStore = latest(store)
        self.records = f"{prefix}i/".encode()
        self.uses = f"{prefix}u/".encode()
        self.used = f"{prefix}used"
        self.scanned = f"{prefix}scanned"

    async def commit(
        self,
        compare: list[Operation],
        then: list[Operation],
        if_full: list[Operation] | None = None,
    ) -> bool:
        """Return whether the comparisons held. In a full store, commit the deletes `if_full`."""
        try:
            return (await resolve(self.store.txn(compare, then))).succeeded
        except (NoSpaceError, NoMemoryError):
            if not if_full:
                raise
            return await self.commit(compare, if_full)

    async def scan(
        self, prefix: bytes, start: bytes = b"", *, end: bytes | None = None, limit: int
    ) -> list[Record]:
        page = await resolve(self.latest.scan(prefix, start, end=end, limit=limit))
        return list(page.items)

    async def size(self, *, is_hint: bool = False) -> int | None:
        """Return the sum, or None for a new cache or one that was changed from outside."""
        used = await resolve((self.store if is_hint else self.latest).get(self.used)) or b""
        is_valid = len(used) == len(str(ZERO)) and used.isdigit() and int(used) >= ZERO
        return int(used) - ZERO if is_valid else None

    def is_at_most(self, size: int) -> list[Operation]:
        return [
            {"key": self.used, "value": {">": b"5"}},  # at least ZERO
            {"key": self.used, "value": {"<": b"%d" % (ZERO + size + 1)}},
        ]

    # -------------------------------------------------------------------------------------- uses
    async def sample(self, count: int) -> list[tuple[float, bytes]]:
        """Return the last use and the record's key of random entries, least recently used first."""
        start = self.uses + os.urandom(ID_BYTES)
        found = await self.scan(self.uses, start, limit=count)
        if len(found) < count:
            found += await self.scan(self.uses, end=start, limit=count - len(found))
        sample = []
        for key, use in found:
            if len(use) == USE.size:
                used_at, deadline = USE.unpack(use)
                header = HEADER.pack(deadline, key[-ID_BYTES:], b":")
                sample.append((used_at, self.records + header))
        return sorted(sample)

    async def median_use(self) -> float:
        sample = await self.sample(MEDIAN_SAMPLE)
        if not sample:
            return 0.0
        used_at, _ = sample[len(sample) // 2]
        return used_at

    async def last_uses(self, headers: list[bytes]) -> list[float]:
        """Return the times of the last uses, with -1 for an entry that has none."""
        found = await resolve(self.store.get_many([self.uses + each[ID] for each in headers]))
        return [USE.unpack(use)[0] if use else -1 for use in found]

    def set_use(self, header: bytes, when: float) -> Operation:
        deadline, _ = read_header(header)
        use = {"key": self.uses + header[ID], "value": USE.pack(when, deadline)}
        return {
            "txn": {
                "compare": [{"key": self.records + header, "exists": True}],
                "then": [{"put": use}],
            }
        }

    async def add_missing_uses(self) -> None:
        """Search one more page for entries that 0.3 stored, and mark them as never used."""
        # An empty value means that the search is complete.
        if (start := await resolve(self.latest.get(self.scanned))) == b"":
            return
        page = await resolve(self.latest.scan(self.records, start or b"", limit=SAMPLE))
        headers = [name[-HEADER_BYTES:] for name, _ in page.items]
        then = [
            self.set_use(header, 0)
            for header, use in zip(headers, await self.last_uses(headers), strict=True)
            if use < 0
        ]
        then.append({"put": {"key": self.scanned, "value": page.next or b""}})
        await self.commit([], then)

    # ---------------------------------------------------------------------------------- eviction
    async def shrink(self, limit: int) -> None:
        """Evict entries until the sum is at most `limit`, beginning with the expired ones."""
        while (size := await self.size()) is None or size > limit:
            if victims := await self.expired():
                await self.evict(victims)
            elif size and (victims := await self.least_used(size - limit + limit // SPARE_SHARE)):
                # Several processes find the cache full at once, and only one should evict.
                await self.evict(
                    victims, {"key": self.used, "value": {">": b"%d" % (ZERO + limit)}}
                )
            elif victims := await self.scan(self.records, limit=BATCH):
                # Check the size again. These entries may be new, if another process has just
                # created the sum or made room.
                if (size := await self.size()) is None or size > limit:
                    await self.evict(victims)
            else:
                await self.commit(
                    [{"prefix": self.records, "exists": False}],
                    [{"put": {"key": self.used, "value": b"%d" % ZERO}}],
                )

    async def expired(self) -> list[Record]:
        return await self.scan(
            self.records, end=self.records + HEADER.pack(time(), b"", b":"), limit=BATCH
        )

    async def least_used(self, wanted_bytes: int) -> list[Record]:
        await self.add_missing_uses()
        sample = await self.sample(SAMPLE)
        victims = []
        for record in await self.records_of(sample[: max(1, len(sample) // 4)]):
            victims.append(record)
            wanted_bytes -= size_in(record)
            if wanted_bytes <= 0:
                break
        return victims

    async def records_of(self, sample: list[tuple[float, bytes]]) -> list[Record]:
        """Return the records, with an empty value for one that no longer exists."""
        names = [name for _, name in sample]
        return [
            (name, value or b"")
            for name, value in zip(names, await resolve(self.store.get_many(names)), strict=True)
        ]

    async def evict(
        self, records: list[Record], *compare: Operation, if_full: list[Operation] | None = None
    ) -> None:
        """Remove records and their entries, unless another process was faster."""
        then: list[Operation] = []
        for record in records:
            name, value = record
            then.append({"delete": {"key": self.uses + name[ID]}})
            if value:
                remove_record = [
                    {"delete": {"key": name}},
                    {"add": {"key": self.used, "n": -size_in(record)}},
                ]
                remove_entry = [{"delete": {"key": key_in(record)}}]
                then += [
                    {"txn": {"compare": [{"key": name, "exists": True}], "then": remove_record}},
                    {"txn": {"compare": has_entry(record), "then": remove_entry}},
                ]
        if then:
            await self.commit(list(compare), then, if_full)

    async def clear(self) -> None:
        """Evict all entries. Those that are written meanwhile may stay."""
        page = await resolve(self.latest.scan(self.records, b"", limit=1, reverse=True))
        with Progress("deleted") as progress:
            if page.items:
                last, _ = page.items[0]
                await self.evict_before(last + b"\0", progress)
            with suppress(NoSpaceError):
                await resolve(self.store.delete(self.scanned))

    async def evict_before(self, end: bytes, progress: Progress) -> None:
        start: bytes | None = self.records
        while start is not None:
            page = await resolve(self.latest.scan(self.records, start, end=end, limit=BATCH))
            await self.evict(
                page.items, if_full=[{"delete": {"key": key_in(each)}} for each in page.items]
            )
            progress.count += len(page.items)
            start = page.next

    # ----------------------------------------------------------------------------------- cleanup
    def removal(self, name: bytes) -> list[Operation]:
        return [{"delete": {"key": name}}, {"delete": {"key": self.uses + name[ID]}}]

    async def release(self, records: list[Record]) -> None:
        """Remove records whose entries are gone. This is a cheaper form of `evict`."""
        if records and not await self.commit(
            [{"key": name, "exists": True} for name, _ in records],
            [
                *[each for name, _ in records for each in self.removal(name)],
                {"add": {"key": self.used, "n": -sum(map(size_in, records))}},
            ],
        ):
            await self.evict(records)

    async def remove_expired(self) -> bool:
        """Remove some expired records, and return whether there may be more."""
        await self.evict(records := await self.expired())
        return len(records) == BATCH

    async def remove_orphans(self) -> bool:
        """Remove from a sample what has no entry, and return whether that was much of it."""
        sample = await self.records_of(await self.sample(BATCH))
        orphans: list[Record] = [(name, value) for name, value in sample if not value]
        if records := [(name, value) for name, value in sample if value]:
            outcome = await resolve(
                self.store.txn((), [{"txn": {"compare": has_entry(record)}} for record in records])
            )
            orphans += [
                record
                for record, found in zip(records, outcome.results or (), strict=False)
                if not found.succeeded
            ]
        await self.evict(orphans)
        return len(orphans) > BATCH // 4

    async def remove_if_empty(self) -> None:
        if await self.size() == 0 and not await self.remove_orphans():
            await self.commit(
                self.is_at_most(0),
                [{"delete": {"key": self.used}}, {"delete": {"key": self.scanned}}],
            )


def size_in(record: Record) -> int:
    _, value = record
    size, _, _ = value.partition(b" ")
    return int(size or 0)


def key_in(record: Record) -> bytes:
    _, value = record
    _, _, key = value.partition(b" ")
    return key


def has_entry(record: Record) -> list[Operation]:
    name, _ = record
    return has_header(key_in(record), name[-HEADER_BYTES:])
