"""Ranges of keys as etcd asks for them: their bounds, their order, and what is told of each key."""
from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls import history
from dengine._core.store.scan import Part
from dengine._server.etcd.errors import compacted, no_key, to_come

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.calls.history import Row
    from dengine._core.store.kv import Pin

MANY = 100_000              # keys from which on a range is counted beside the loop
BATCH, BATCH_BYTES = 1000, 1 << 20      # of rows that are read without yielding to the loop
MAX_KEY = 4096              # bytes
KEY, VERSION, CREATE, MOD, VALUE = range(5)         # what a range is sorted by
DESCEND = 2
# Where a row has what it is sorted by.
PLACES: dict[int, Callable[[Any], Any]] = {
    KEY: itemgetter(0), VERSION: itemgetter(4), CREATE: itemgetter(3), MOD: itemgetter(2),
    VALUE: itemgetter(1)}


class Bounds(NamedTuple):
    """Keys from `low` on and below `high`; None: all that are not lower."""

    low: bytes
    high: bytes | None

    @property
    def empty(self) -> bool:
        low, high = shortened(self.low), shortened(self.high)
        return low is None or (high is not None and high <= low)

    def fields(self) -> dict[str, bytes | None]:
        """As a step of a transaction names them, unless they are `empty`."""
        return {"start": shortened(self.low), "end": shortened(self.high)}


def shortened(bound: bytes | None) -> bytes | None:
    """Returns an equivalent bound that is no longer than a key; None is above all keys."""
    if bound is None or len(bound) <= MAX_KEY:
        return bound
    start = bound[:MAX_KEY].rstrip(b"\xff")
    return start[:-1] + bytes([start[-1] + 1]) if start else None


def bounds(key: bytes, range_end: bytes) -> Bounds:
    """Of one key, or of a range: an end of one zero byte is none."""
    if not key:
        raise no_key()
    if not range_end:
        return Bounds(key, key + b"\0")
    return Bounds(key, None if range_end == b"\0" else range_end)


def told(row: Row | None, *, value: bool = True) -> dict[str, Any] | None:
    """A KeyValue."""
    if row is None:
        return None
    return {"key": row[0], "create_revision": row[3] + 1, "mod_revision": row[2] + 1,
            "version": row[4], "value": row[1] if value else b"", "lease": row[5]}


# ------------------------------------------------------------------------------------- one range
async def read_range(gate: EngineBase, asked: Any) -> dict[str, Any]:
    """Answers a RangeRequest. The header has the revision of the state that was read."""
    of = bounds(asked.key, asked.range_end)
    pin = await gate.pin(consistency="eventual" if asked.serializable else "linearizable")
    return {"header": {"revision": pin.revision + 1}, **await select(gate, pin, of, asked)}


async def select(gate: EngineBase, pin: Pin, of: Bounds, asked: Any) -> dict[str, Any]:
    """Returns the fields of a RangeResponse. Its `kvs` read the values as they are consumed."""
    changed: dict[bytes, Row | None] = {}       # since the revision asked for: the rows of then
    if asked.revision > 0:
        check_revision(gate, asked.revision, pin.revision)
    if 0 < asked.revision <= pin.revision:
        changed = history.rows_at(gate, asked.revision - 1, of.low, of.high)
    if of.empty:
        return {}
    if len(changed) > BATCH or (len(pin) > MANY and asked.range_end):
        count = await asyncio.to_thread(counted, pin, of, changed)
    else:
        count = counted(pin, of, changed)
    if asked.count_only:
        return {"count": count}
    if not (filtered(asked) or asked.sort_target != KEY or asked.sort_order == DESCEND):
        return response(asked, chain.from_iterable(batches(pin, of, changed, enough(asked))),
                        count, count)
    runs = []                                   # each in order, and without values if possible
    for rows in batches(pin, of, changed, enough(asked)):
        runs.append([row if asked.sort_target == VALUE else (row[0], b"", *row[2:])
                     for row in arranged(asked, rows)])
        await asyncio.sleep(0)
    merged: Iterable[Any] = heapq.merge(*runs, key=PLACES[asked.sort_target],
                                        reverse=asked.sort_order == DESCEND)
    if not asked.keys_only:
        merged = (changed.get(row[0]) or (*(pin.entry(row[0]) or ()), *row[3:]) for row in merged)
    return response(asked, merged, sum(map(len, runs)), count)


def check_revision(gate: EngineBase, asked: int, newest: int) -> None:
    """May one read at this revision, as etcd counts them?"""
    if asked > newest + 1:
        raise to_come()
    if asked < history.position(gate)[2]:
        raise compacted()


def counted(pin: Pin, of: Bounds, changed: dict[bytes, Row | None]) -> int:
    return pin.scan(b"", of.low, of.high, part=Part.KEYS).count() + sum(
        (row is not None) - (pin.entry(key) is not None) for key, row in changed.items())


def batches(pin: Pin, of: Bounds, changed: dict[bytes, Row | None],
            most: int | None) -> Iterator[list[Row]]:
    """Yields the first `most` rows in key order, with the changed ones as they were before."""
    scan = pin.scan(b"", of.low, of.high, part=Part.ROWS)
    old = sorted((row for row in changed.values() if row is not None), reverse=True)
    left = len(pin) + len(old) if most is None else most
    while left > 0 and (old or not scan.ended):
        rows = scan.take(min(BATCH, left), BATCH_BYTES)
        if changed:
            bound = scan.bound()
            rows = [row for row in rows if row[0] not in changed]
            while old and (bound is None or old[-1][0] < bound):
                rows.append(old.pop())
            rows.sort()
        yield rows[:left]
        left -= len(rows)


def filtered(asked: Any) -> bool:
    return bool(asked.min_mod_revision or asked.max_mod_revision
                or asked.min_create_revision or asked.max_create_revision)


def enough(asked: Any) -> int | None:
    """How many of the first rows tell all that is asked, but for the count; None: all of them."""
    if asked.limit <= 0 or asked.sort_order or filtered(asked):
        return None
    return int(asked.limit) + 1


def arranged(asked: Any, rows: list[Row]) -> list[Row]:
    """Filters and sorts rows that are in key order."""
    for by, low, high in ((MOD, asked.min_mod_revision, asked.max_mod_revision),
                          (CREATE, asked.min_create_revision, asked.max_create_revision)):
        if low or high:
            at = PLACES[by]
            rows = [row for row in rows
                    if (not low or at(row) + 1 >= low) and (not high or at(row) + 1 <= high)]
    if asked.sort_order or asked.sort_target != KEY:
        rows = sorted(rows, key=PLACES[asked.sort_target], reverse=asked.sort_order == DESCEND)
    return rows


def response(asked: Any, rows: Iterable[Row], found: int, count: int) -> dict[str, Any]:
    """`found`: so many rows passed the filters, of the `count` that the range has."""
    wanted = islice(rows, asked.limit if asked.limit > 0 else None)
    return {"kvs": (told(row, value=not asked.keys_only) for row in wanted),
            "more": 0 < asked.limit < found, "count": count}
