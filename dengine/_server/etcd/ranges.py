"""etcd range requests: bounds, filtering, sorting and historical reads."""

from __future__ import annotations

import asyncio
import heapq
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls import history
from dengine._core.calls.pacing import SMALL_BYTES
from dengine._core.store.scan import Part
from dengine._core.store.txn import results_size
from dengine._server import gate, node_api
from dengine._server.etcd.errors import compacted, future_revision, no_key
from dengine._server.etcd.native import (
    ROW_CREATE_REVISION,
    ROW_KEY,
    ROW_MOD_REVISION,
    ROW_VALUE,
    ROW_VERSION,
)
from dengine._server.etcd.revisions import from_etcd, to_etcd
from dengine._server.gate import incidents
from dengine._server.gate.memory import Hold

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, LocalEngine
    from dengine._core.calls.history import Row
    from dengine._core.store.kv import Pin
    from dengine._server.etcd.messages import (
        Header,
        KeyValue,
        RangeRequest,
        RangeResponse,
    )
    from dengine._server.etcd.native import PartialRow

THREADED_COUNT = 1_000_000  # keys; in a larger store, ranges are counted in a thread
BATCH, BATCH_BYTES = 1000, 1 << 20  # rows read without yielding to the loop
MAX_KEY = 4096  # bytes
KEY, VERSION, CREATE, MOD, VALUE = range(5)  # sort targets
DESCEND = 2
ROWS = Part.ROWS  # looking up a member of an enum is slow
# Extracts each sort target from a row.
SORT_KEYS: dict[int, Callable[[PartialRow], Any]] = {
    KEY: itemgetter(ROW_KEY),
    VERSION: itemgetter(ROW_VERSION),
    CREATE: itemgetter(ROW_CREATE_REVISION),
    MOD: itemgetter(ROW_MOD_REVISION),
    VALUE: itemgetter(ROW_VALUE),
}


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


def key_value(row: PartialRow, *, with_value: bool = True) -> KeyValue:
    key, value, mod_revision, create_revision, version, lease = row
    return {
        "key": key,
        # `to_etcd` is inlined here, to save the calls for each row.
        "create_revision": create_revision + 1,
        "mod_revision": mod_revision + 1,
        "version": version,
        "value": value if with_value and value is not None else b"",
        "lease": lease,
    }


# ------------------------------------------------------------------------------------- one range
async def read_range(engine: LocalEngine, request: RangeRequest) -> RangeResponse:
    """Handle a RangeRequest. The header carries the revision of the state that was read."""
    if not (key := request.key):
        raise no_key()
    consistency: Consistency = "eventual" if request.serializable else "linearizable"
    if request.range_end or request.revision > 0 or request.count_only or has_filters(request):
        span = bounds(key, request.range_end)
        pin = await gate.read(engine, consistency, lambda pin: size_of(pin, span, request))
        return {
            "header": {"revision": to_etcd(pin.revision)},
            **await select(engine, pin, span, request),
        }
    pin, scan = await gate.row(engine, consistency, key)  # the common case
    header: Header = {"revision": to_etcd(pin.revision)}
    row = next(scan, None)
    return (
        {"header": header}
        if row is None
        else {
            "header": header,
            "kvs": [key_value(row, with_value=not request.keys_only)],
            "count": 1,
        }
    )


async def select(
    engine: LocalEngine, pin: Pin, span: Bounds, request: RangeRequest
) -> RangeResponse:
    """Return the fields of a RangeResponse. `kvs` reads the values lazily."""
    limit = 0 if request.count_only else rows_needed(request)
    view = View(pin, span, gate.current())
    incidents.note_range(*span)
    if request.revision > 0:
        check_revision(engine, request.revision, pin.revision)
    if 0 < request.revision <= pin.revision:
        await view.rewind(engine, from_etcd(request.revision), limit)
    if span.empty:
        return {}
    if len(pin) > THREADED_COUNT and request.range_end:
        count = await asyncio.to_thread(view.count)
    else:
        count = view.count()
    if request.count_only:
        return {"count": count}
    if not (has_filters(request) or request.sort_target != KEY or request.sort_order == DESCEND):
        return range_fields(request, view.rows(min(BATCH, limit or BATCH)), count, count)
    # Each run is sorted. Its rows omit the values that can be read from `pin` later.
    runs: list[list[PartialRow]] = []
    for rows in view.batches(limit):
        runs.append(
            [
                row
                if request.sort_target == VALUE or not view.is_current(row)
                else (row[ROW_KEY], None, *row[ROW_MOD_REVISION:])
                for row in filter_and_sort(request, rows)
            ]
        )
        view.reserve(runs[-1])
        await gate.step(results_size(rows))
    merged: Iterable[PartialRow] = heapq.merge(
        *runs, key=SORT_KEYS[request.sort_target], reverse=request.sort_order == DESCEND
    )
    if not request.keys_only:
        merged = with_values(pin, merged)
    return range_fields(request, merged, sum(map(len, runs)), count)


def size_of(pin: Pin, span: Bounds, request: RangeRequest) -> int:
    """Return `Scan.size` of a whole range, as etcd counts its keys whatever the limit."""
    if request.revision > 0:
        return gate.LARGE
    return 0 if span.empty else pin.scan(b"", *span, part=ROWS).size()


def may_be_large(engine: LocalEngine, request: RangeRequest) -> bool:
    """Return whether a request should wait for its turn among the large ranges."""
    if not (request.key and request.range_end):
        return False
    span = bounds(request.key, request.range_end)
    return size_of(node_api.pin_now(engine), span, request) > SMALL_BYTES


def with_values(pin: Pin, rows: Iterable[PartialRow]) -> Iterator[PartialRow]:
    """Read the values that were left out of the rows while they were sorted."""
    for key, value, mod_revision, create_revision, version, lease in rows:
        if value is None and (entry := pin.entry(key)) is not None:
            _, value, _ = entry
        yield key, value, mod_revision, create_revision, version, lease


def check_revision(engine: LocalEngine, revision: int, newest: int) -> None:
    """Raise EtcdError if the revision, in etcd's numbering, is compacted or in the future."""
    if revision > to_etcd(newest):
        raise future_revision()
    _, _, compacted_below, _ = history.position(engine)
    if revision < compacted_below:
        raise compacted()


class View:
    """A range of a pinned store, as it is or, after `rewind`, as it was."""

    def __init__(self, pin: Pin, span: Bounds, hold: Hold | None = None) -> None:
        self.hold = hold  # the memory of the response that keeps these rows
        self.pin = pin
        self.span = span
        self.past: history.Rewind | None = None
        self.replaced: list[list[Row]] = []  # sorted runs of the rows that have changed since
        self.size = 0  # bytes reserved in `hold`

    def reserve(self, rows: list[Row] | list[PartialRow]) -> None:
        if self.hold is not None:
            self.size += results_size(rows)
            self.hold.reserve(self.size)

    async def rewind(self, engine: LocalEngine, revision: int, limit: int | None) -> None:
        """Go back to `revision`, for the first `limit` rows and the count."""
        self.past = history.Rewind(engine, revision, self.pin.revision, *self.span, limit)
        while True:
            if rows := self.past.replaced():
                self.replaced.append(rows)
                self.reserve(rows)
            if self.past.ended:
                return
            await gate.step()

    def count(self) -> int:
        now = self.pin.scan(b"", *self.span, part=Part.KEYS).count()
        return now if self.past is None else now - self.past.added

    def is_current(self, row: Row) -> bool:
        """Return whether the pinned store has this row."""
        if not self.replaced:
            return True
        entry = self.pin.entry(row[ROW_KEY])
        return entry is not None and entry[ROW_MOD_REVISION] == row[ROW_MOD_REVISION]

    def batches(self, limit: int | None) -> Iterator[list[Row]]:
        """Yield the first `limit` rows in key order."""
        batch = []
        size = 0
        for row in islice(self.rows(BATCH), limit):
            batch.append(row)
            size += len(row[ROW_VALUE])
            if len(batch) == BATCH or size >= BATCH_BYTES:
                yield batch
                batch = []
                size = 0
        yield batch

    def rows(self, at_once: int) -> Iterator[Row]:
        """Yield the rows in key order."""
        scan = self.pin.scan(b"", *self.span, part=ROWS)
        replaced = heapq.merge(*self.replaced)
        old = next(replaced, None)
        # Old rows may remain after the scan has ended, as when all keys have since been deleted.
        while old or not scan.ended:
            rows = (
                scan.take(at_once, BATCH_BYTES)
                if self.past is None
                else self.past.unchanged(scan, at_once, BATCH_BYTES)
            )
            for row in rows:
                while old and old < row:
                    yield old
                    old = next(replaced, None)
                yield row
            bound = scan.bound()
            while old and (bound is None or old[ROW_KEY] < bound):
                yield old
                old = next(replaced, None)


def has_filters(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def rows_needed(request: RangeRequest, *, can_reverse: bool = False) -> int | None:
    """Return how many leading rows the response needs, apart from the count; None means all. With
    `can_reverse`, the caller reads from the end of the range for a descending order."""
    in_order = request.sort_target == KEY and (can_reverse or request.sort_order != DESCEND)
    if request.limit <= 0 or (request.sort_order and not in_order) or has_filters(request):
        return None
    return min(request.limit + 1, sys.maxsize)


def filter_and_sort(request: RangeRequest, rows: list[Row]) -> list[Row]:
    """Filter and sort rows that are in key order."""
    for by, low, high in (
        (MOD, request.min_mod_revision, request.max_mod_revision),
        (CREATE, request.min_create_revision, request.max_create_revision),
    ):
        if low or high:
            at = SORT_KEYS[by]
            rows = [
                row
                for row in rows
                if (not low or to_etcd(at(row)) >= low) and (not high or to_etcd(at(row)) <= high)
            ]
    if request.sort_order or request.sort_target != KEY:
        rows = sorted(
            rows, key=SORT_KEYS[request.sort_target], reverse=request.sort_order == DESCEND
        )
    return rows


def range_fields(
    request: RangeRequest, rows: Iterable[PartialRow], found: int, count: int
) -> RangeResponse:
    """Build the response fields. `found` of the range's `count` rows passed the filters."""
    wanted = islice(rows, request.limit if request.limit > 0 else None)
    return {
        "kvs": (key_value(row, with_value=not request.keys_only) for row in wanted),
        "more": 0 < request.limit < found,
        "count": count,
    }
