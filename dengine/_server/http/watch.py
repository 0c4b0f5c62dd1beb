"""GET /watch: changes to a key or range, as server-sent events.

An idle stream sends its position every 3 s, which keeps proxies from closing it, and whenever other
keys have filled a quarter of the history, so that it can resume on any node.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import suppress
from math import inf
from typing import NamedTuple, TypedDict

import msgspec

from dengine._core.calls import history
from dengine._core.calls.engine import LocalEngine
from dengine._core.calls.pacing import SMALL_BYTES, TINY_BYTES
from dengine._core.http.changes import event_text
from dengine._core.http.response import Problem
from dengine._embedded.watches import EngineWatch
from dengine._model.outcomes import sentence
from dengine._model.types import Event
from dengine._security.permissions import authorize
from dengine._server import gate, node_api
from dengine._server.gate.memory import Hold, response_memory
from dengine._server.http.handler import (
    Request,
    Response,
    abbreviated,
    flag,
    number,
    problem_response,
)
from dengine._server.http.ranges import check, problem_of
from dengine.errors import ClosedError, CompactedError, Error, RequestError, UnavailableError

EVENTS = "text/event-stream"
PIECE = 64 << 10  # bytes of an event written at once
HEARTBEAT_S = 3.0  # idle streams report their revision this often, so proxies keep them
# Idle streams also report whenever this fraction of the history has been filled.
HISTORY_FRACTION = 0.25
TICK_S = 0.1  # between checks whether a report is due
LAST_EVENT_ID = "last-event-id"
PARAMETERS = ("key", "prefix", "start", "end", "since", "previous")


class WatchQuery(TypedDict):
    """The arguments of a watch."""

    key: bytes | None
    prefix: bytes | None
    start: bytes | None
    end: bytes | None
    since: int | None
    previous: bool


class WatchHandler:
    """Handler for GET /watch."""

    def __init__(self, engine: LocalEngine, limit: int, beat_s: float = HEARTBEAT_S) -> None:
        self.engine = engine
        self.limit = limit
        self.heartbeats = Heartbeats(engine, beat_s)
        # These are hashes of the query and last ID of streams that ended with `compacted`. An
        # EventSource keeps reconnecting with the same query and ID until it gets an error status.
        self.ended: deque[int] = deque(maxlen=limit)
        # The last encoded event is kept, so that streams can share its text.
        self.last: tuple[Event | None, bool, bytes] = None, False, b""

    async def __call__(self, request: Request) -> Response | Problem:
        if hash((request.query, request.headers.get(LAST_EVENT_ID))) in self.ended:
            return problem_response(
                "The changes that this watch needs have been compacted. Read the keys "
                "again, and watch from the revision of that read.",
                "compacted",
                410,
            )
        try:
            query = parse_query(request)
            if node_api.has_native_watches(self.engine, self.limit):
                return Problem.TOO_MANY_WATCHES
            if node_api.is_unavailable(self.engine):
                return Problem.NO_LEADER
            watch = await EngineWatch(self.engine, **query).begin()
        except Error as error:
            return problem_of(error)
        stream = self.stream(watch, query["previous"], request.query)
        return Response(
            stream,
            EVENTS,
            endless=True,
            headers={"Dengine-Revision": str(watch.revision), "X-Accel-Buffering": "no"},
        )

    async def stream(
        self, watch: EngineWatch, previous: bool, query: str
    ) -> AsyncGenerator[bytes, None]:
        """Yield events as the client reads. A slow client costs only a position in the history."""
        sent = watch.revision
        waits = False
        memory = response_memory()
        try:
            yield b"id: %d\n\n" % sent
            while True:
                if memory.is_full():
                    await memory.room()
                found = watch.step()
                if isinstance(found, Event):
                    sent = found.revision
                    if (size := self.size_of(found)) > TINY_BYTES:
                        hold: Hold | None = memory.share(id(found), size)
                        await gate.admit(size)
                    text = self.text(found, previous)
                    hold = memory.share(id(text), len(text)) if len(text) > PIECE else None
                    del found
                    for at in range(0, len(text), PIECE):
                        yield text[at : at + PIECE]
                    del hold, text
                    continue
                if found is None:
                    await asyncio.sleep(0)
                    continue
                # A stream that has skipped unrelated changes reports that before its first wait.
                skipped = not waits and watch.revision > sent
                waits = True
                try:
                    is_due = skipped or await self.heartbeats.wait(found)
                except asyncio.CancelledError:
                    # The position is reported once more, because the history may start here after a
                    # restart.
                    if watch.revision > sent:
                        yield b"id: %d\n\n" % watch.revision
                    raise
                if is_due:
                    watch.remove_waiter(found)
                    sent = watch.revision
                    yield b"id: %d\n\n" % sent  # advances Last-Event-ID without an event
        except CompactedError as error:
            self.ended.append(hash((query, str(sent))))
            yield b"event: compacted\ndata: %b\n\n" % msgspec.json.encode(
                {"revision": error.revision, "detail": f"{sentence(str(error))}."}
            )
        except (ClosedError, UnavailableError):  # the client will retry on another node
            return
        finally:
            # The memory is released explicitly, because a traceback may keep this frame alive.
            hold = None
            watch.close()

    def size_of(self, event: Event) -> int:
        """Return the bytes of an event. One that is encoded already counts as small."""
        last_event, _, text = self.last
        if last_event is event:
            return min(len(text), SMALL_BYTES)
        return sum(len(each.key) + len(each.value or b"") for each in event.changes)

    def text(self, event: Event, previous: bool) -> bytes:
        last_event, last_previous, text = self.last
        if last_event is not event or last_previous != previous:
            text = event_text(event, previous)
            self.last = event, previous, text
        return text


class Round(NamedTuple):
    """The streams that began to wait between two ticks."""

    due: float  # in the loop's time
    changes: list[asyncio.Future[bool | None]]


class Heartbeats:
    """A shared timer that wakes idle streams, so that they report their revision.

    A stream waits for about `seconds`. All are woken earlier if other changes have filled part of
    the history, since a client can resume only from a revision that is still in it.
    """

    def __init__(self, engine: LocalEngine, seconds: float) -> None:
        self.engine = engine
        self.seconds = seconds
        self.newest: list[asyncio.Future[bool | None]] = []  # since the last tick
        self.rounds: deque[Round] = deque()  # by due time
        self.reported = 0  # the revision at which all streams were last woken
        self.timer: asyncio.TimerHandle | None = None

    def wait(self, change: asyncio.Future[bool | None]) -> asyncio.Future[bool | None]:
        """Return `change`, and resolve it with True if it is still pending when a report is due."""
        self.newest.append(change)
        if self.timer is None:
            self.timer = asyncio.get_running_loop().call_later(TICK_S, self.tick)
        return change

    def tick(self) -> None:
        loop = asyncio.get_running_loop()
        self.timer = None
        until = loop.time()
        if self.newest:
            self.rounds.append(Round(until + self.seconds - 2 * TICK_S, self.newest))
            self.newest = []
        # An Error means that the node has stopped, which ends the streams anyway.
        with suppress(Error):
            if history.fraction_after(self.engine, self.reported) >= HISTORY_FRACTION:
                self.reported, _, _, _ = history.position(self.engine)
                until = inf
        while self.rounds and self.rounds[0].due <= until:
            for change in self.rounds.popleft().changes:
                if not change.done():
                    change.set_result(True)
        if self.rounds:
            self.timer = loop.call_later(TICK_S, self.tick)


# ---------------------------------------------------------------------------------- the query
def parse_query(request: Request) -> WatchQuery:
    """Validate and authorize the query. Empty parameters are ignored, as in GET /kv, but an empty
    key does not select all keys."""
    given = request.raw_parameters(*PARAMETERS)
    fields = {name: value for name, value in given.items() if value}
    fields |= dict.fromkeys({"previous"} & {*request.query.split("&")}, b"1")
    key, prefix, start, end = map(fields.get, ("key", "prefix", "start", "end"))
    if key and (prefix or start or end):
        raise RequestError("key cannot be combined with prefix, start or end")
    if "key" in given and not (key or prefix or start or end):
        raise RequestError("key must not be empty; omit it to watch all keys")
    check(prefix or b"", start or b"", end or b"")
    since = number("since", fields, 10**18)
    if last := request.headers.get(LAST_EVENT_ID):  # the client is resuming
        if not (last.isascii() and last.isdigit() and len(last) < 20):
            raise RequestError(
                f"the header Last-Event-ID: {abbreviated(last.encode())} is not a "
                "revision; send the ID of the last event, or omit the header"
            )
        since = int(last)
    previous = flag("previous", fields)
    authorize(request.caller, "watch", key, prefix or b"", start or b"", end)
    return WatchQuery(key=key, prefix=prefix, start=start, end=end, since=since, previous=previous)
