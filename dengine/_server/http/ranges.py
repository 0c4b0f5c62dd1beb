"""GET /kv: a range of keys as a page, as their number, or as lines that come as they are taken.

It decides what a query means and what an answer says. Compiled code makes the JSON of the items.
"""
from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import TYPE_CHECKING, cast

import msgspec

from dengine._core.calls.engine import EngineBase
from dengine._core.http.access import Right
from dengine._core.http.listing import listing
from dengine._core.http.response import Problem
from dengine._core.store.kv import Pin
from dengine._core.store.scan import Part, Scan
from dengine._local.ranges import Range
from dengine._model.types import MOST_ITEMS, PAGE_BYTES, PAGE_ITEMS
from dengine._server.http.admission import permit
from dengine._server.http.handler import Answer, Request, refused
from dengine.errors import Error, OverloadedError, RequestError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency

LARGE = 1 << 20  # bytes: the largest value of version 0.2
LINES = "application/x-ndjson"
PIECE = 64 << 10            # bytes of lines that are made at once
KEPT_S = 60.0               # how long one state is kept for a reader
COUNTED = 1_000_000         # keys from which on a count leaves the loop to others
PARAMETERS = ("prefix", "start", "end", "limit", "reverse", "keys", "count", "consistency")


@dataclass(frozen=True, slots=True)
class Asked:
    range: Range
    keys: bool                  # without their values
    count: bool
    lines: bool
    consistency: Consistency | None     # None: as the node is configured


class Ranges:
    """The handler. `gate` has the reads of the node, `kept_s` is for tests."""

    def __init__(self, gate: EngineBase, kept_s: float = KEPT_S) -> None:
        self.gate = gate
        self.kept_s = kept_s

    async def __call__(self, request: Request) -> Answer | Problem:
        try:
            asked = read(request)
            permit(request.holder, Right.READ, *asked.range[:3])
            pin = await self.gate.pin(consistency=asked.consistency)
        except RequestError as error:
            return refused(error, "bad_query")
        except Error as error:
            return problem_of(error)
        headers = {"Vary": "Accept", "Dengine-Revision": str(pin.revision)}
        if asked.count:
            return Answer(await counted(asked.range, pin), headers=headers)
        scan = asked.range.scan(pin, Part.KEYS if asked.keys else Part.PAIRS)
        if asked.lines:
            # A proxy that took all of it at once would hide how fast the reader is.
            return Answer(self.stream(scan, pin.revision), LINES,
                          headers={**headers, "X-Accel-Buffering": "no"})
        return Answer(page(scan, pin.revision), headers=headers)

    async def stream(self, scan: Scan[object], revision: int) -> AsyncGenerator[bytes, None]:
        """A line for each item, and a last one that says where the rest begins, if there is any."""
        kept = Kept(scan, self.kept_s)
        try:
            while not (scan.ended or kept.over):
                yield listing(scan, MOST_ITEMS, PIECE, lines=True)
            kept.end()
            last = {"revision": revision, **text_of("next", kept.rest)}
            if kept.late:
                last |= {"code": "too_slow", "detail": (
                    f"This node keeps one state for {self.kept_s:g} s, and that time is over. "
                    "Nothing is missing so far. Read on from `next`, which is of a newer state.")}
            yield msgspec.json.encode(last) + b"\n"
        finally:
            kept.end()


class Kept:
    """One state of the store, kept until its reader has all of the range or the time is over, also
    while nothing is read."""

    def __init__(self, scan: Scan[object], seconds: float) -> None:
        self.scan = scan
        self.over = False
        self.late = False               # it was over before all was read
        self.rest: bytes | None = None  # where what was not read begins
        self._timer = asyncio.get_running_loop().call_later(seconds, self.end)

    def end(self) -> None:
        """Lets the state go. To free what was changed meanwhile may take long."""
        if not self.over:
            self.over = True
            self.late = not self.scan.ended
            self.rest = self.scan.bound()
            self._timer.cancel()
            asyncio.get_running_loop().run_in_executor(None, self.scan.close)


def page(scan: Scan[object], revision: int) -> bytes:
    items = listing(scan, MOST_ITEMS, PAGE_BYTES)
    rest = msgspec.json.encode({"revision": revision, **text_of("next", scan.bound())})
    return b'{"items":[%b],%b' % (items, rest[1:])


async def counted(of: Range, pin: Pin) -> bytes:
    number = (await asyncio.to_thread(of.count, pin) if len(pin) > COUNTED else of.count(pin))
    return msgspec.json.encode({"count": number, "revision": pin.revision})


def text_of(name: str, value: bytes | None) -> dict[str, object]:
    """A field of JSON; bytes that are no UTF-8 stand in base64 under a name that says so."""
    if value is not None and len(value) > LARGE and b"\0" in value:
        return {f"{name}_base64": value}        # binary data: its escapes would take six times more
    try:
        return {name: None if value is None else value.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": value}        # as msgspec writes bytes


def problem_of(error: Error) -> Problem:
    """Why a read was not answered."""
    if isinstance(error, OverloadedError):
        return Problem.TOO_BUSY
    return Problem.NO_LEADER if isinstance(error, UnavailableError) else Problem.HAS_STOPPED


# ---------------------------------------------------------------------------------- the query
def read(request: Request) -> Asked:
    """What is asked for. Raises RequestError. An empty parameter counts as none, and
    a flag without a value, as in `?reverse`, as 1."""
    fields = {name: value for name, value in request.raw_parameters(*PARAMETERS).items() if value}
    fields |= dict.fromkeys({"reverse", "keys", "count"} & {*request.query.split("&")}, b"1")
    keys, count, reverse = (flag(name, fields) for name in ("keys", "count", "reverse"))
    lines = LINES in request.headers.get("accept", "").lower()
    if keys and count:
        raise RequestError("keys=1 and count=1 are two questions: ask one of them")
    limit = number("limit", fields, MOST_ITEMS if not (lines or count) else 10**18)
    if limit is None and not (lines or count):
        limit = PAGE_ITEMS
    prefix, start, end = (fields.get(name, b"") for name in ("prefix", "start", "end"))
    check(prefix, start, end)
    return Asked(Range(prefix, start, end, limit, reverse), keys, count, lines, consistency(fields))


def check(prefix: bytes, start: bytes, end: bytes) -> None:
    """Bounds between which no key can lie are a mistake."""
    if start > prefix and not start.startswith(prefix):
        raise RequestError("start is above all keys that begin with prefix: leave one of them out, "
                           "or begin start with prefix")
    if end and end < max(prefix, start):
        raise RequestError(f"end is below {'start' if start > prefix else 'prefix'}: end is the "
                           "upper bound also with reverse=1; the key end itself is left out")


def flag(name: str, fields: dict[str, bytes]) -> bool:
    value = fields.get(name, b"0")
    if value not in (b"0", b"1"):
        raise RequestError(f"the parameter {name}={shown(value)} is neither 1 nor 0: write "
                           f"{name}=1, or leave it out")
    return value == b"1"


def number(name: str, fields: dict[str, bytes], most: int) -> int | None:
    value = fields.get(name)
    if value is None:
        return None
    if not re.fullmatch(b"[0-9]{1,19}", value) or int(value) > most:
        longer = f", and read a longer range in pages, or as lines with Accept: {LINES}"
        raise RequestError(f"the parameter {name}={shown(value)} is no number from 0 to {most}: "
                           f"use one{longer * (most == MOST_ITEMS)}")
    return int(value)


def consistency(fields: dict[str, bytes]) -> Consistency | None:
    value = fields.get("consistency")
    if value not in (None, b"linearizable", b"lease", b"eventual"):
        raise RequestError(f"the parameter consistency={shown(value)} is none that there is: use "
                           "linearizable, lease or eventual")
    return None if value is None else cast("Consistency", value.decode())


def shown(value: bytes) -> str:
    text = value.decode(errors="replace")
    return text if len(text) < 40 else f"{text[:40]}…"
