"""GET /kv: a range of keys as a page, a count, or a stream of JSON lines.

The items themselves are encoded by compiled code.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING

import msgspec

from dengine._core.calls.engine import LocalEngine
from dengine._core.calls.pacing import BUFFERED_BYTES
from dengine._core.http import listing
from dengine._core.http.headers import prefers
from dengine._core.http.listing import Export
from dengine._core.http.request import query_parameters
from dengine._core.http.response import Problem
from dengine._core.store.kv import Pin
from dengine._core.store.scan import Part, Scan
from dengine._embedded.ranges import Range
from dengine._model.types import MAX_PAGE_ITEMS, PAGE_BYTES, PAGE_ITEMS
from dengine._security.permissions import authorize
from dengine._server import gate, node_api
from dengine._server.gate import incidents
from dengine._server.gate.memory import require_room, response_memory
from dengine._server.http.handler import (
    LINES,
    Request,
    Response,
    consistency,
    error_response,
    flag,
    number,
    text_of,
)
from dengine.errors import Error, OverloadedError, RequestError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency

PIECE = 64 << 10  # bytes of lines generated at once
PIN_S = 60.0  # between checks whether a stream holds memory that writes need
THREADED_COUNT = 1_000_000  # keys; in a larger store, counting runs in a thread
FLAGS = ("reverse", "keys", "count", "skip_locks", "export")
PARAMETERS = ("prefix", "start", "end", "limit", *FLAGS, "consistency")
KEYS, PAIRS = Part.KEYS, Part.PAIRS  # looking up a member of an enum is slow


class RangeQuery(msgspec.Struct, frozen=True):
    prefix: bytes
    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    keys: bool  # omit the values
    count: bool
    skip_locks: bool
    export: bool
    lines: bool
    consistency: Consistency | None  # None for the node's default


async def get_range(engine: LocalEngine, request: Request) -> Response | Problem:
    """Serve GET /kv."""

    def scan_of(pin: Pin) -> Scan[object]:
        part = KEYS if query.keys or query.count else PAIRS
        limit, reverse, skip_locks = query.limit, query.reverse, query.skip_locks
        return pin.scan(
            prefix, start, end, limit=limit, reverse=reverse, skip_locks=skip_locks, part=part
        )

    try:
        query = parse_query(request)
        prefix, start, end = query.prefix, query.start, query.end
        authorize(request.caller, "items", None, prefix, start, end)
        pin, scan = await gate.scan(engine, query.consistency, scan_of)
    except Error as error:
        return problem_of(error)
    export = None
    if query.export:
        # An export needs a new pin, because writes may have been applied since the first one.
        pin, export = node_api.pin_now(engine), Export(node_api.driver_of(engine))
        scan = scan_of(pin)
    headers = {"Vary": "Accept", "Dengine-Revision": str(pin.revision)}
    if query.count:
        body = await count_response(query, pin)
        return Response(body, headers=headers)
    if not query.lines:
        body = listing.page(scan, MAX_PAGE_ITEMS, PAGE_BYTES, pin.revision)
        return Response(body, headers=headers)
    # A buffering proxy would hide how fast the client reads.
    headers["X-Accel-Buffering"] = "no"
    first = listing.lines(scan, MAX_PAGE_ITEMS, PIECE, export)
    if scan.ended and len(body := first + summary(scan, pin.revision) + b"\n") <= BUFFERED_BYTES:
        return Response(body, LINES, headers=headers)
    require_room()
    return Response(stream([first], scan, pin.revision, export), LINES, headers=headers)


async def stream(
    first: list[bytes], scan: Scan[object], revision: int, export: Export | None
) -> AsyncGenerator[bytes, None]:
    """Yield one line per item, then a last line with the revision and the next key, if any."""
    pinned = PinnedScan(scan, PIN_S, export)
    try:
        # The first piece comes in a list, so that it can be freed once it is written.
        yield first.pop()
        while not (scan.ended or pinned.released):
            yield listing.lines(scan, MAX_PAGE_ITEMS, PIECE, export)
        pinned.end()
        last = {"revision": revision, **text_of("next", pinned.rest)}
        if pinned.ended_early:
            last |= {
                "code": "too_slow",
                "detail": (
                    "The read exceeded this node's memory for old revisions. The items so far "
                    "are complete. Continue from `next`, which will read a newer revision."
                ),
            }
        yield msgspec.json.encode(last) + b"\n"
    finally:
        pinned.end()


class PinnedScan:
    """Keeps a scan's read view until the range is read or the node needs the memory back, which
    can also happen while the client is not reading."""

    def __init__(self, scan: Scan[object], seconds: float, export: Export | None = None) -> None:
        self.scan = scan
        self.export = export
        self.released = False
        self.ended_early = False  # released before the end of the range
        self.rest: bytes | None = None  # first key not read
        self._timer = asyncio.get_running_loop().call_later(seconds, self.check, seconds)
        response_memory().pins.add(self.end)

    def check(self, seconds: float) -> None:
        if response_memory().pins.holds_up_writes(self.end):
            self.end()
        else:
            self._timer = asyncio.get_running_loop().call_later(seconds, self.check, seconds)

    def end(self) -> None:
        """Release the read view in a thread, since freeing old versions may be slow."""
        if not self.released:
            self.released = True
            self.ended_early = not self.scan.ended
            self.rest = self.scan.bound()
            self._timer.cancel()
            response_memory().pins.discard(self.end)
            asyncio.get_running_loop().run_in_executor(None, self.scan.close)
            if self.export is not None:
                asyncio.get_running_loop().run_in_executor(None, self.export.close)


def summary(scan: Scan[object], revision: int) -> bytes:
    return msgspec.json.encode({"revision": revision, **text_of("next", scan.bound())})


async def count_response(query: RangeQuery, pin: Pin) -> bytes:
    of = Range(query.prefix, query.start, query.end, query.limit, skip_locks=query.skip_locks)
    is_large = len(pin) > (THREADED_COUNT // 10 if query.skip_locks else THREADED_COUNT)
    number = await asyncio.to_thread(of.count, pin) if is_large else of.count(pin)
    if number > incidents.COSTLY_KEYS:
        incidents.note_costly(number, "keys counted")
    return msgspec.json.encode({"count": number, "revision": pin.revision})


def problem_of(error: Error) -> Response | Problem:
    """Return the problem for a failed read."""
    if isinstance(error, RequestError):
        return error_response(error, "bad_query")
    if isinstance(error, OverloadedError):
        return Problem.TOO_BUSY
    return Problem.NO_LEADER if isinstance(error, UnavailableError) else Problem.HAS_STOPPED


# ---------------------------------------------------------------------------------- the query
def parse_query(request: Request) -> RangeQuery:
    """Parse the query, or raise RequestError. Empty parameters are ignored, and a flag without a
    value, as in `?reverse`, means 1."""
    fields = query_parameters(request.query, PARAMETERS)
    if not all(fields.values()):
        fields = {name: value for name, value in fields.items() if value}
        fields |= dict.fromkeys({*FLAGS} & {*request.query.split("&")}, b"1")
    keys = "keys" in fields and flag("keys", fields)
    count = "count" in fields and flag("count", fields)
    reverse = "reverse" in fields and flag("reverse", fields)
    accept = request.headers.get("accept", "")
    lines = LINES in accept.lower()
    export = "export" in fields and flag("export", fields)
    if export and (keys or count or not lines):
        raise RequestError(f"export=1 needs Accept: {LINES}, and neither keys=1 nor count=1")
    if keys and count:
        raise RequestError("keys=1 and count=1 cannot be combined")
    skip_locks = "skip_locks" in fields and flag("skip_locks", fields)
    limit = number("limit", fields, MAX_PAGE_ITEMS if not (lines or count) else 10**18)
    # If one page can hold the result, the client's preference decides between page and lines.
    if lines and not export and (limit or 0) <= MAX_PAGE_ITEMS:
        lines = prefers(accept.encode("latin-1"), LINES.encode())
    if limit is None and not (lines or count):
        limit = PAGE_ITEMS
    prefix, start, end = fields.get("prefix", b""), fields.get("start", b""), fields.get("end", b"")
    check(prefix, start, end)
    policy = consistency(fields)
    return RangeQuery(
        prefix, start, end, limit, reverse, keys, count, skip_locks, export, lines, policy
    )


def check(prefix: bytes, start: bytes, end: bytes) -> None:
    """Raise RequestError if the bounds contradict each other."""
    if start > prefix and not start.startswith(prefix):
        raise RequestError(
            "start is above all keys that begin with prefix; omit one of them, or "
            "use a start that begins with the prefix"
        )
    if end and end < max(prefix, start):
        raise RequestError(
            f"end is below {'start' if start > prefix else 'prefix'}; end is the "
            "exclusive upper bound, even with reverse=1"
        )
