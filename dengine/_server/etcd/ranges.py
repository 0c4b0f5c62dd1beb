"""etcd range requests: bounds, filtering, sorting and historical reads."""
from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls import history
from dengine._core.store.scan import Part
from dengine._server.etcd.errors import compacted, future_revision, no_key

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.calls.history import Row
    from dengine._core.store.kv import Pin

THREADED_COUNT = 100_000            # keys; in a larger store, ranges are counted in a thread
BATCH, BATCH_BYTES = 1000, 1 << 20      # rows read without yielding to the loop
MAX_KEY = 4096              # bytes
KEY, VERSION, CREATE, MOD, VALUE = range(5)         # sort targets
DESCEND = 2
# Extracts each sort target from a row.
SORT_KEYS: dict[int, Callable[[Any], Any]] = {
    KEY: itemgetter(0), VERSION: itemgetter(4), CREATE: itemgetter(3), MOD: itemgetter(2),
    VALUE: itemgetter(1)}


class Bounds(NamedTuple):
    """The keys in [low, high). A `high` of None is unbounded."""

    low: bytes
    high: bytes | None

    @property
    def empty(self) -> bool:
        low, high = shortened(self.low), shortened(self.high)
        return low is None or (high is not None and high <= low)

    def fields(self) -> dict[str, bytes | None]:
        """Return the bounds as fields of a transaction operation. They must not be `empty`."""
        return {"start": shortened(self.low), "end": shortened(self.high)}


def shortened(bound: bytes | None) -> bytes | None:
    """Return an equivalent bound no longer than a key. None means above all keys."""
    if bound is None or len(bound) <= MAX_KEY:
        return bound
    start = bound[:MAX_KEY].rstrip(b"\xff")
    return start[:-1] + bytes([start[-1] + 1]) if start else None


def bounds(key: bytes, range_end: bytes) -> Bounds:
    """Return the bounds of a key or range. A `range_end` of one zero byte means unbounded."""
    if not key:
        raise no_key()
    if not range_end:
        return Bounds(key, key + b"\0")
    return Bounds(key, None if range_end == b"\0" else range_end)


def key_value(row: Row | None, *, value: bool = True) -> dict[str, Any] | None:
    """Convert a row to the fields of a KeyValue."""
    if row is None:
        return None
    return {"key": row[0], "create_revision": row[3] + 1, "mod_revision": row[2] + 1,
            "version": row[4], "value": row[1] if value else b"", "lease": row[5]}


# ------------------------------------------------------------------------------------- one range
async def read_range(engine: EngineBase, request: Any) -> dict[str, Any]:
    """Handle a RangeRequest. The header carries the revision of the state that was read."""
    span = bounds(request.key, request.range_end)
    pin = await engine.pin(consistency="eventual" if request.serializable else "linearizable")
    return {"header": {"revision": pin.revision + 1}, **await select(engine, pin, span, request)}


async def select(engine: EngineBase, pin: Pin, span: Bounds, request: Any) -> dict[str, Any]:
    """Return the fields of a RangeResponse. `kvs` reads the values lazily."""
    changed: dict[bytes, Row | None] = {}       # old rows of keys changed since that revision
    if request.revision > 0:
        check_revision(engine, request.revision, pin.revision)
    if 0 < request.revision <= pin.revision:
        changed = history.rows_at(engine, request.revision - 1, span.low, span.high)
    if span.empty:
        return {}
    if len(changed) > BATCH or (len(pin) > THREADED_COUNT and request.range_end):
        count = await asyncio.to_thread(count_range, pin, span, changed)
    else:
        count = count_range(pin, span, changed)
    if request.count_only:
        return {"count": count}
    if not (has_filters(request) or request.sort_target != KEY or request.sort_order == DESCEND):
        in_order = chain.from_iterable(batches(pin, span, changed, rows_needed(request)))
        return range_fields(request, in_order, count, count)
    runs = []                                   # sorted runs, without values where possible
    for rows in batches(pin, span, changed, rows_needed(request)):
        runs.append([row if request.sort_target == VALUE else (row[0], b"", *row[2:])
                     for row in filter_and_sort(request, rows)])
        await asyncio.sleep(0)
    merged: Iterable[Any] = heapq.merge(*runs, key=SORT_KEYS[request.sort_target],
                                        reverse=request.sort_order == DESCEND)
    if not request.keys_only:
        merged = (changed.get(row[0]) or (*(pin.entry(row[0]) or ()), *row[3:]) for row in merged)
    return range_fields(request, merged, sum(map(len, runs)), count)


def check_revision(engine: EngineBase, revision: int, newest: int) -> None:
    """Raise EtcdError if the revision, in etcd's numbering, is compacted or in the future."""
    if revision > newest + 1:
        raise future_revision()
    if revision < history.position(engine)[2]:
        raise compacted()


def count_range(pin: Pin, span: Bounds, changed: dict[bytes, Row | None]) -> int:
    return pin.scan(b"", span.low, span.high, part=Part.KEYS).count() + sum(
        (row is not None) - (pin.entry(key) is not None) for key, row in changed.items())


def batches(pin: Pin, span: Bounds, changed: dict[bytes, Row | None],
            limit: int | None) -> Iterator[list[Row]]:
    """Yield the first `limit` rows in key order, with changed rows restored to their old state."""
    scan = pin.scan(b"", span.low, span.high, part=Part.ROWS)
    old = sorted((row for row in changed.values() if row is not None), reverse=True)
    left = len(pin) + len(old) if limit is None else limit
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


def has_filters(request: Any) -> bool:
    return bool(request.min_mod_revision or request.max_mod_revision
                or request.min_create_revision or request.max_create_revision)


def rows_needed(request: Any) -> int | None:
    """Return how many leading rows the response needs, apart from the count; None means all."""
    if request.limit <= 0 or request.sort_order or has_filters(request):
        return None
    return int(request.limit) + 1


def filter_and_sort(request: Any, rows: list[Row]) -> list[Row]:
    """Filter and sort rows that are in key order."""
    for by, low, high in ((MOD, request.min_mod_revision, request.max_mod_revision),
                          (CREATE, request.min_create_revision, request.max_create_revision)):
        if low or high:
            at = SORT_KEYS[by]
            rows = [row for row in rows
                    if (not low or at(row) + 1 >= low) and (not high or at(row) + 1 <= high)]
    if request.sort_order or request.sort_target != KEY:
        rows = sorted(rows, key=SORT_KEYS[request.sort_target],
                      reverse=request.sort_order == DESCEND)
    return rows


def range_fields(request: Any, rows: Iterable[Row], found: int, count: int) -> dict[str, Any]:
    """Build the response fields. `found` of the range's `count` rows passed the filters."""
    wanted = islice(rows, request.limit if request.limit > 0 else None)
    return {"kvs": (key_value(row, value=not request.keys_only) for row in wanted),
            "more": 0 < request.limit < found, "count": count}
