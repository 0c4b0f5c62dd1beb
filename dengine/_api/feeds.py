"""The reads and watches that keep a mirror up to date, whatever fails.

The coroutines suspend only for an async store; see blocking.py.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from dengine._api.blocking import resolve
from dengine._api.interfaces import AsyncWatch, Watch
from dengine._model.interrupts import ignoring
from dengine._model.outcomes import Operations, Outcome
from dengine._model.types import Consistency, Event
from dengine._system.clock import monotonic
from dengine.errors import ClosedError, CompactedError, UnavailableError

IDLE_CHECK_S = 1.0  # watch timeout, after which an idle mirror checks that it is still referenced
MIN_DELAY_S = 0.1  # delay after an error; it doubles with each further error
MAX_DELAY_S = 2.0
# Up to this many keys are checked by comparisons. A node compares that many in the time that
# opening a watch takes.
MAX_COMPARED = 1000
# The revision is polled this often, because a watch does not return when only its revision
# advances.
POLL_S = 0.001
# A new watch reports its revision at once, unless its node lags. So it is opened again after this
# time, which doubles with each attempt.
REOPEN_S = 0.05


class State(NamedTuple):
    """All mirrored keys, and the store revision at which they were read."""

    items: dict[bytes, bytes]
    revision: int
    generation: int = 0  # see `Source`


class Source(NamedTuple):
    """A prefix of a store, and the calls that a mirror makes."""

    prefix: bytes
    read: Callable[[Consistency], State | Awaitable[State]]
    watch: Callable[[int | None, float], Watch | AsyncWatch]  # since, timeout
    txn: Callable[[Operations, float], Outcome | Awaitable[Outcome]]  # comparisons, timeout
    generation: Callable[[], int]  # rises once a client has met a restored or recreated store


class Feed:
    """Produces a mirror's updates. It does not refer to the mirror, which can thus be collected."""

    def __init__(self, source: Source, sleep: Callable[[float], object]) -> None:
        self.source = source
        self.sleep = sleep
        self.watch: Watch | AsyncWatch | None = None  # None if the keys must be read first
        self.loaded = 0  # the revision of that read
        self.delay_s = 0.0
        self.is_closed = False
        self.is_waiting = False  # it is waiting for the store, so no callback is running

    async def load(self) -> State:
        """Have a watch accepted, and then read all keys, so that no change falls in between."""
        await self.end_watch()
        watch = self.source.watch(None, IDLE_CHECK_S)
        try:
            if isinstance(watch, AsyncWatch):
                await watch.__aenter__()
            state = await resolve(self.source.read("linearizable"))
        except BaseException:
            await close(watch)
            raise
        self.watch, self.loaded = watch, state.revision
        return state

    async def end_watch(self) -> None:
        watch, self.watch = self.watch, None
        if watch is not None:
            await close(watch)

    async def next(self) -> Event | State | Exception | None:
        """Return an event, all keys after a gap, an error that may pass, or None once closed.

        An event without changes only reports progress. Raise ClosedError if the store is closed.
        """
        if self.delay_s:
            await resolve(self.sleep(self.delay_s * random.uniform(0.5, 1.0)))
        try:
            self.is_waiting = True
            found = None if self.is_closed else await self.read_next()
        except ClosedError:
            raise
        except Exception as error:
            # After an UnavailableError, the watch resumes by itself.
            if not isinstance(error, UnavailableError):
                await self.end_watch()
            self.delay_s = min(max(2 * self.delay_s, MIN_DELAY_S), MAX_DELAY_S)
            return error.with_traceback(None)
        finally:
            self.is_waiting = False
        self.delay_s = 0.0
        return found

    async def read_next(self) -> Event | State | None:
        if (watch := self.watch) is None:
            return await self.load()
        try:
            event = await next_event(watch)
        except CompactedError:
            return await self.load()
        except TimeoutError:
            return Event(watch.revision, ())
        return Event(self.loaded, ()) if event and event.revision <= self.loaded else event

    async def unchanged_until(self, revision: int, count: int, seconds: float) -> int:
        """Return a revision up to which the keys are still the `count` of `revision`, or 0.

        The mirror's own watch reports only every few seconds that other keys have changed.
        """
        end = monotonic() + seconds
        keys = {"prefix": self.source.prefix}
        compare: Operations = [{**keys, "newest": {"<": revision + 1}}, {**keys, "count": count}]
        # Errors are ignored, because the mirror's own watch reports an outage.
        with ignoring(Exception):
            if count > MAX_COMPARED:
                # Each comparison would read all keys, so the history is searched instead.
                latest = (await resolve(self.source.txn([], seconds))).revision
                return await self.search_history(revision, latest, end)
            outcome = await resolve(self.source.txn(compare, seconds))
            return outcome.revision if outcome.succeeded else 0
        return 0

    async def search_history(self, since: int, latest: int, end: float) -> int:
        """Return how far a new watch gets towards `latest` without an event, by the time `end`."""
        seconds = REOPEN_S
        while since < latest and monotonic() < end:
            watch = self.source.watch(since, POLL_S)
            try:
                if isinstance(watch, AsyncWatch):
                    await watch.__aenter__()
                reopen_at = min(monotonic() + seconds, end)
                while watch.revision <= since and monotonic() < reopen_at:
                    with suppress(TimeoutError):
                        await next_event(watch)
                        return since
                since = max(since, watch.revision)
            finally:
                await close(watch)
            seconds *= 2
        return since


async def next_event(watch: Watch | AsyncWatch) -> Event | None:
    return await anext(watch, None) if isinstance(watch, AsyncWatch) else next(watch, None)


async def close(watch: Watch | AsyncWatch) -> None:
    if isinstance(watch, AsyncWatch):
        await watch.aclose()
    else:
        watch.close()
