"""GET /watch: the changes of a key or of a range, as server-sent events.

It decides what a query means, what a silent stream says, and how one ends. Which changes there are
the core knows; it makes the text of each event, too.
"""
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from typing import TypedDict

import msgspec

from dengine._core.base.interfaces import Event
from dengine._core.calls.engine import Gate
from dengine._core.http.access import Holder, Right
from dengine._core.http.changes import event_text
from dengine._core.http.response import Problem
from dengine._local.watches import AsyncWatch
from dengine._model.outcomes import sentence
from dengine._server.http.admission import permit, permit_keys
from dengine._server.http.handler import Answer, Request, refusal, refused
from dengine._server.http.ranges import check, flag, number, problem_of, shown
from dengine.errors import ClosedError, CompactedError, Error, RequestError, UnavailableError

EVENTS = "text/event-stream"
PIECE = 64 << 10            # bytes of an event that are written at once
BEAT_S = 3.0                # after which a silent stream says where it is; a proxy cuts one off
ROUNDS = 3                  # in which the streams of this time are woken
LAST = "last-event-id"
PARAMETERS = ("key", "prefix", "start", "end", "since", "previous")


class Asked(TypedDict):
    """The arguments of a watch."""

    key: bytes | None
    prefix: bytes | None
    start: bytes | None
    end: bytes | None
    since: int | None
    previous: bool


class Watching:
    """The handler. `most`: so many watches may be open."""

    def __init__(self, gate: Gate, most: int, beat_s: float = BEAT_S) -> None:
        self.gate = gate
        self.most = most
        self.beats = Beats(beat_s)
        # Query and last id of the streams that ended with `compacted`. An EventSource reconnects
        # with both until it gets an error status.
        self.ended: deque[int] = deque(maxlen=most)
        self.last: tuple[Event | None, bool, bytes] = None, False, b""     # many get the same

    async def __call__(self, request: Request) -> Answer | Problem:
        if hash((request.query, request.headers.get(LAST))) in self.ended:
            return refusal("The changes that this watch needs are no longer kept. Read the keys "
                           "again, and watch from the revision of that read.", "compacted", 410)
        try:
            asked = read(request)
            permit_watch(request.holder, asked)
            if self.gate.driver.core.watchers.count >= self.most:
                return Problem.TOO_MANY_WATCHES
            if self.gate.driver.is_cut_off():
                return Problem.NO_LEADER
            watch = await AsyncWatch(self.gate, **asked).begin()
        except RequestError as error:
            return refused(error, "bad_query")
        except Error as error:
            return problem_of(error)
        stream = self.stream(watch, asked["previous"], request.query)
        return Answer(stream, EVENTS, endless=True, headers={
            "Dengine-Revision": str(watch.revision), "X-Accel-Buffering": "no"})

    async def stream(self, watch: AsyncWatch, previous: bool,
                     query: str) -> AsyncGenerator[bytes, None]:
        """Each event once its client takes more; who is slow costs its position in the history."""
        told, waits = watch.revision, False
        try:
            yield b"id: %d\n\n" % told
            while True:
                found = watch.step()
                if isinstance(found, Event):
                    told, text = found.revision, self.text(found, previous)
                    for at in range(0, len(text), PIECE):
                        yield text[at:at + PIECE]
                    continue
                if found is None:
                    await asyncio.sleep(0)
                    continue
                passed = not waits and watch.revision > told        # all that it did not ask for
                waits = True
                if passed or await self.beats.wait(found):
                    watch.forget(found)
                    told = watch.revision
                    yield b"id: %d\n\n" % told      # moves Last-Event-ID, and gives no event
        except CompactedError as error:
            self.ended.append(hash((query, str(told))))
            yield b"event: compacted\ndata: %b\n\n" % msgspec.json.encode(
                {"revision": error.revision, "detail": f"{sentence(str(error))}."})
        except (ClosedError, UnavailableError):             # the client asks another node
            return
        finally:
            watch.close()

    def text(self, event: Event, previous: bool) -> bytes:
        if self.last[0] is not event or self.last[1] != previous:
            self.last = event, previous, event_text(event, previous)
        return self.last[2]


class Beats:
    """One timer for all who wait: it wakes those who have waited for `seconds`, or a bit less."""

    def __init__(self, seconds: float) -> None:
        self.pause = seconds / ROUNDS
        self.rounds: deque[list[asyncio.Future[bool | None]]] = deque([[] for _ in range(ROUNDS)])
        self.timer: asyncio.TimerHandle | None = None

    def wait(self, change: asyncio.Future[bool | None]) -> asyncio.Future[bool | None]:
        """Gives True after this time, what the change gives if that is sooner."""
        self.rounds[-1].append(change)
        if self.timer is None:
            self.timer = asyncio.get_running_loop().call_later(self.pause, self.turn)
        return change

    def turn(self) -> None:
        self.timer = None
        self.rounds.append([])
        for change in self.rounds.popleft():
            if not change.done():
                change.set_result(True)
        if any(self.rounds):
            self.timer = asyncio.get_running_loop().call_later(self.pause, self.turn)


# ---------------------------------------------------------------------------------- the query
def permit_watch(holder: Holder, asked: Asked) -> None:
    if asked["key"]:
        permit_keys(holder, Right.WATCH, [asked["key"]])
    else:
        permit(holder, Right.WATCH, asked["prefix"] or b"", asked["start"] or b"", asked["end"])


def read(request: Request) -> Asked:
    """What is asked for. Raises RequestError. An empty parameter counts as none, as in GET /kv."""
    fields = {name: value for name, value in request.raw_parameters(*PARAMETERS).items() if value}
    fields |= dict.fromkeys({"previous"} & {*request.query.split("&")}, b"1")
    key, prefix, start, end = (fields.get(name) for name in PARAMETERS[:4])
    if key and (prefix or start or end):
        raise RequestError("the parameter key names one key, and prefix, start and end name a "
                           "range: give either")
    check(prefix or b"", start or b"", end or b"")
    since = number("since", fields, 10**18)
    if last := request.headers.get(LAST):       # of a client that has begun, and goes on
        if not (last.isascii() and last.isdigit() and len(last) < 20):
            raise RequestError(f"the header Last-Event-ID: {shown(last.encode())} is no revision: "
                               "send the id of the last event, or none")
        since = int(last)
    return Asked(key=key, prefix=prefix, start=start, end=end, since=since,
                 previous=flag("previous", fields))
