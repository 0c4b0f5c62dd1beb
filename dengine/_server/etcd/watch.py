"""The Watch service: a stream of requests that create and cancel watches, and one of responses.

Each response carries the revision up to which its watch is complete, and clients resume from there
after a disconnect. Responses are produced as the client reads them, so a slow client costs only a
position in the history. If the node loses quorum, the stream ends with an error.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count, islice
from typing import TYPE_CHECKING, Any

from dengine._core.calls import history
from dengine._core.calls.watch import TaskWatcher
from dengine._server import gate, node_api
from dengine._server.etcd.native import (
    ROW_MOD_REVISION,
    ROW_VALUE,
    WITH_ROWS,
    current_revision,
    history_base,
)
from dengine._server.etcd.permissions import authorize_watch
from dengine._server.etcd.ranges import View, bounds, key_value, shortened
from dengine._server.etcd.revisions import since_for, start_after, to_etcd
from dengine._server.etcd.slots import Slots
from dengine._server.gate import incidents
from dengine._server.gate.memory import response_memory
from dengine.errors import AccessError, CompactedError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.access import Caller
    from dengine._server.etcd.messages import (
        Event,
        KeyValue,
        WatchCreateRequest,
        WatchRequest,
        WatchResponse,
    )
    from dengine._server.etcd.native import RowChange
    from dengine._server.etcd.operations import Operations

BATCH, BATCH_BYTES = 1000, 256 << 10  # a response ends with the revision that reaches either
FRAGMENT_BYTES = 3 << 19  # of events per response, if the watch allows fragments
EVENT_BYTES = 128  # encoded, at most, without keys and values
REQUESTS = 32  # requests that a stream handles without yielding to the loop
CHECKS = 2  # ranges checked at once for watches that start before the history
ATTEMPTS = 3  # attempts at such a check, as the history may move on during one
PROGRESS_S = 5.0  # idle time before a progress notification, if requested
EMPTY = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
TOO_MANY = "etcdserver: too many watches"
NO_WATCH = -1  # the ID in responses that belong to no watch, or to all
PUT, DELETE = 0, 1  # event types, and the filters that exclude them


class Watch:
    """One watch and its position in the history. It has no `watcher` once it has been compacted."""

    def __init__(self, engine: LocalEngine, create: WatchCreateRequest, number: int) -> None:
        self.number = number
        self.first = create.start_revision  # may be a future revision
        self.filters = frozenset(create.filters) if create.filters else ()
        self.prev_kv = create.prev_kv
        self.progress_notify = create.progress_notify
        self.fragment = create.fragment
        self.end: WatchResponse | None = None  # the cancellation to send
        self.waiter: asyncio.Future[bool | None] | None = None
        self.idle = True  # no events since the last progress timer
        revision, _, compacted, base = history.position(engine)
        span = bounds(create.key or b"\0", create.range_end)
        since = revision if create.start_revision <= 0 else since_for(create.start_revision)
        self.sent = since = max(0, min(since, revision))
        # A watch of a range that starts in the past may have large responses.
        self.is_behind = bool(create.range_end) and since < revision
        # Events at the compacted revision are sent without their previous state.
        self.compacted = compacted
        oldest = max(compacted, start_after(base) if base else 0)
        self.watcher = None
        if 0 < create.start_revision < oldest:
            self.end = {"canceled": True, "compact_revision": oldest}
        else:
            low, high = map(shortened, span)
            self.watcher = (
                TaskWatcher(engine, None, None, low, high, since, WITH_ROWS)
                if create.range_end
                else TaskWatcher(engine, span.low, None, None, None, since, WITH_ROWS)
            )

    def step(self) -> WatchResponse | None:
        """Return the next response, if any. Afterwards `waiter` is set if it has caught up."""
        if self.watcher is None:
            end, self.end = self.end, None
            return end
        if self.waiter is not None:
            self.watcher.remove_waiter(self.waiter)
            self.waiter = None
        events: list[Event] = []
        size = 0
        try:
            for _ in range(BATCH):
                found: Any = self.watcher.step()
                if found is None:
                    break
                if isinstance(found, asyncio.Future):
                    self.waiter = found
                    self.sent = self.complete
                    break
                self.sent = found.revision
                if to_etcd(found.revision) >= self.first:
                    events += self.events(found.changes)
                for key, before, after in found.changes:
                    size += len(key) + len(before[ROW_VALUE] if before else b"")
                    size += len(after[ROW_VALUE] if after else b"")
                if len(events) >= BATCH or size >= BATCH_BYTES:
                    break
        except CompactedError as error:
            self.close()
            self.end = {"canceled": True, "compact_revision": start_after(error.revision)}
        self.is_behind = self.waiter is None and size > 0
        if not events:
            return None
        self.idle = False
        return {"events": events}

    def events(self, changes: Iterable[RowChange]) -> list[Event]:
        """Convert (key, row before, row after) changes to etcd events."""
        found = []
        for key, before, after in changes:
            kind = PUT if after is not None else DELETE
            if kind in self.filters:
                continue
            kv: KeyValue = (
                {"key": key, "mod_revision": to_etcd(self.sent)}
                if after is None
                else key_value(after)
            )
            event: Event = {"type": kind, "kv": kv}
            if self.prev_kv and before is not None and to_etcd(self.sent) > self.compacted:
                event["prev_kv"] = key_value(before)
            found.append(event)
        return found

    @property
    def complete(self) -> int:
        """The revision up to which all events have been sent."""
        return self.sent if self.watcher is None else max(self.sent, self.watcher.revision)

    def close(self) -> None:
        if self.watcher is not None:
            self.watcher.close()
        self.watcher = self.waiter = self.end = None


def fragments(response: WatchResponse) -> Iterator[WatchResponse]:
    """Split the events of a response, which the client joins again."""
    events: list[Event] = []
    size = 0
    for event in response.get("events", ()):
        more = EVENT_BYTES + sum(
            len(kv["key"]) + len(kv.get("value", b""))
            for kv in (event["kv"], event.get("prev_kv"))
            if kv
        )
        if events and size + more > FRAGMENT_BYTES:
            yield {"events": events, "fragment": True}
            events = []
            size = 0
        events.append(event)
        size += more
    yield {"events": events} if events else response


class Watches:
    """The watches of one encoding, of which at most `limit` may be open."""

    def __init__(self, operations: Operations, limit: int) -> None:
        self.operations = operations
        self.limit = limit
        self.count = 0
        self.checks = Slots(CHECKS)


class WatchStream:
    """One call. `receive` returns the next request, or None; call `wake` when there is another.
    `room` waits until more responses may be produced."""

    def __init__(
        self,
        shared: Watches,
        caller: Caller,
        receive: Callable[[], WatchRequest | None],
        room: Callable[[], Awaitable[None]] = lambda: gate.admit(gate.SMALL),
    ) -> None:
        self.shared = shared
        self.engine = shared.operations.engine
        self.caller = caller
        self.receive = receive
        self.room = room
        self.memory = response_memory()
        self.watches: dict[int, Watch] = {}
        self.numbers = count()
        self.ready: OrderedDict[Watch, None] = OrderedDict()  # watches that may have a response
        self.wants_progress = False  # a progress request has not been answered
        self.timer: asyncio.TimerHandle | None = None
        self.timer_expired = False
        self.woken = False  # `wake` was called during this round of work
        self.idle: asyncio.Future[None] | None = None

    def wake(self, _: object = None) -> None:
        self.woken = True
        if self.idle is not None and not self.idle.done():
            self.idle.set_result(None)

    async def responses(self) -> AsyncGenerator[WatchResponse, None]:
        """Yield responses until the generator is closed. Raise UnavailableError without quorum."""
        loop = asyncio.get_running_loop()
        lost = loop.create_future()
        lost.add_done_callback(self.wake)
        try:
            with self.shared.operations.quorum.required(lost):
                while not lost.done():
                    self.woken = False
                    requests = list(islice(iter(self.receive, None), REQUESTS))
                    if any(each.create_request is not None for each in requests):
                        # A watch without a start revision begins after every acknowledged write.
                        await node_api.pin(self.engine, "linearizable")
                    await self.room()
                    for request in requests:
                        if request.create_request is not None:
                            await self.skip_unchanged(request.create_request)
                        if response := self.respond(request):
                            yield response
                    if self.ready and next(iter(self.ready)).is_behind:
                        await gate.admit(gate.LARGE)
                    while self.memory.is_full():
                        await self.memory.room()
                        await gate.admit(gate.SMALL)
                    for response in self.work():
                        yield response
                        # The response would otherwise stay in memory until the next one is built.
                        del response
                    if requests or self.ready or self.woken:
                        await asyncio.sleep(0)
                    else:
                        self.idle = loop.create_future()
                        await self.idle
                await gate.admit(gate.SMALL)
                lost.result()
        finally:
            if not lost.cancel():
                lost.exception()
            if self.timer is not None:
                self.timer.cancel()
            self.shared.count -= len(self.watches)
            while self.watches:
                self.watches.popitem()[1].close()
                if self.watches:
                    await gate.admit(gate.SMALL)

    async def skip_unchanged(self, create: WatchCreateRequest) -> None:
        """If a watch starts before the history but has missed nothing, start it there instead."""
        span = bounds(create.key or b"\0", create.range_end)
        since = max(0, since_for(create.start_revision))
        _, _, compacted, base = history.position(self.engine)
        if since >= base or create.start_revision < max(1, compacted) or self.refusal(create):
            return
        async with self.shared.checks:
            for _ in range(ATTEMPTS):
                # Wait for the turn first, because the pin must not be older than `base`.
                await gate.admit(gate.LARGE)
                base = history_base(self.engine)
                if self.shared.operations.deletions.may_have(span, since, base):
                    return
                with suppress(CompactedError):
                    view = View(await node_api.pin(self.engine, "eventual"), span)
                    await view.rewind(self.engine, base, None)
                    for rows in view.batches(None):
                        if any(row[ROW_MOD_REVISION] > since for row in rows):
                            return
                        await gate.step()
                    if base == history_base(self.engine):
                        create.start_revision = start_after(base)
                        return

    def respond(self, request: WatchRequest) -> WatchResponse | None:
        if request.create_request is not None:
            return self.create(request.create_request)
        if request.cancel_request is not None:
            if self.remove(number := request.cancel_request.watch_id):
                return self.response(number, None, {"canceled": True})
        elif request.progress_request is not None:
            self.wants_progress = True
        return None

    def work(self) -> Iterator[WatchResponse]:
        """Yield some of the responses that are due."""
        queue = gate.current().small
        for _ in range(len(self.ready)):
            watch, _ = self.ready.popitem(last=False)
            found = watch.step()
            if watch.waiter is not None:
                watch.waiter.add_done_callback(partial(self.on_change, watch))
            elif watch.watcher is not None or watch.end is not None:
                self.ready[watch] = None
            if found is not None:
                for part in fragments(found) if watch.fragment else [found]:
                    yield self.response(watch.number, watch.sent, part)
            if watch.waiter is None or not queue.has_time() or self.memory.is_full():
                # The watch is still catching up, or this turn's time or memory is used up.
                break
        if self.wants_progress and not self.ready:
            yield from self.progress()
        if self.timer_expired:
            yield from self.notifications()

    def create(self, request: WatchCreateRequest) -> WatchResponse:
        if reason := self.refusal(request):
            if reason == TOO_MANY:
                incidents.note_refusal("too_many_watches")
            return self.response(
                NO_WATCH, None, {"created": True, "canceled": True, "cancel_reason": reason}
            )
        number = request.watch_id or next(each for each in self.numbers if each not in self.watches)
        watch = self.watches[number] = Watch(self.engine, request, number)
        self.shared.count += 1
        self.ready[watch] = None
        if request.progress_notify and self.timer is None:
            self.timer = asyncio.get_running_loop().call_later(PROGRESS_S, self.on_timer)
        return self.response(number, None, {"created": True})

    def refusal(self, request: WatchCreateRequest) -> str:
        """Return why the watch cannot be created, or ""."""
        try:
            authorize_watch(self.caller, request)
        except AccessError:
            return DENIED
        if bounds(request.key or b"\0", request.range_end).empty:
            return EMPTY
        if request.watch_id and request.watch_id in self.watches:
            return DUPLICATE_ID
        return TOO_MANY if self.shared.count >= self.shared.limit else ""

    def remove(self, number: int) -> bool:
        watch = self.watches.pop(number, None)
        if watch is not None:
            watch.close()
            self.ready.pop(watch, None)
            self.shared.count -= 1
        return watch is not None

    def on_change(self, watch: Watch, _: object) -> None:
        if watch.watcher is not None:
            self.ready[watch] = None
            self.wake()

    def progress(self) -> Iterator[WatchResponse]:
        """Report the store's revision, once every watch has sent all its events up to there."""
        revision = current_revision(self.engine)
        watches = [watch for watch in self.watches.values() if watch.watcher is not None]
        self.ready.update((watch, None) for watch in watches if watch.complete < revision)
        if not self.ready:
            self.wants_progress = False
            # A client resumes after this revision, which must not precede the start of a watch.
            if watches and all(watch.first <= start_after(revision) for watch in watches):
                yield self.response(NO_WATCH, revision, {})

    def on_timer(self) -> None:
        self.timer_expired = True
        self.wake()

    def notifications(self) -> Iterator[WatchResponse]:
        """Tell the idle watches that asked for it how far they are."""
        self.timer_expired = False
        self.timer = asyncio.get_running_loop().call_later(PROGRESS_S, self.on_timer)
        for watch in [each for each in self.watches.values() if each.progress_notify]:
            if (
                watch.idle
                and watch.waiter is not None
                and watch.first <= start_after(watch.complete)
            ):
                yield self.response(watch.number, watch.complete, {})
            watch.idle = True

    def response(self, number: int, revision: int | None, fields: WatchResponse) -> WatchResponse:
        """Return a response that is complete up to `revision` (default: the store's)."""
        response: WatchResponse = (
            {"watch_id": number, **fields}
            if revision is None
            else {"header": {"revision": to_etcd(revision)}, "watch_id": number, **fields}
        )
        return self.shared.operations.with_header(response)
