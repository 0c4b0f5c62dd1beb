"""/v3/watch: a stream of changes, with one JSON document per chunk.

One request may create several watches, distinguished by ID. Each message carries the revision up to
which its watch is complete, and clients resume from there after a disconnect. If the node loses
quorum, the stream ends with an error so that they reconnect.
"""
from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from itertools import count
from typing import TYPE_CHECKING, Any

from dengine._core.calls import history
from dengine._core.calls.watch import TaskWatcher
from dengine._server.etcd.errors import EtcdError, no_key, to_etcd_error
from dengine._server.etcd.messages import encode_message
from dengine._server.etcd.ranges import bounds, key_value
from dengine.errors import ClosedError, CompactedError, Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.calls.history import Row
    from dengine._server.etcd.cluster import Quorum

ALL = 2                     # TaskWatcher mode that reports the rows before and after
BATCH = 1000            # revisions per message; a message also ends at this many events
PROGRESS_S = 600.0          # idle time before a progress notification, if requested
EMPTY = {"created": True, "canceled": True, "cancel_reason": "mvcc: watcher range is empty"}
DUPLICATE_ID = {"created": True, "canceled": True,
                "cancel_reason": "mvcc: duplicate watch ID provided on the WatchStream"}
PUT, DELETE = 0, 1          # event types, and the filters that exclude them


class Watch:
    """One watch and its position in the history."""

    def __init__(self, engine: EngineBase, create: Any, number: int) -> None:
        self.request, self.number = create, number
        self.end: dict[str, Any] | None = None          # the cancellation message
        revision, _, compacted, base = history.position(engine)
        span = bounds(create.key or b"\0", create.range_end)
        since = revision if create.start_revision <= 0 else create.start_revision - 2
        self.sent = since = max(0, min(since, revision))
        self.first = create.start_revision              # may be a future revision
        oldest = max(compacted, base + 2 if base else 0)
        self.watcher = None
        if 0 < create.start_revision < oldest:
            self.end = {"canceled": True, "compact_revision": oldest}
        else:
            self.watcher = (TaskWatcher(engine, None, None, span.low, span.high, since, ALL)
                            if create.range_end else
                            TaskWatcher(engine, create.key, None, None, None, since, ALL))

    def step(self) -> dict[str, Any] | asyncio.Future[bool | None] | None:
        """Return the next message, a future to wait for, or None to be called again at once."""
        if self.end is not None:
            end, self.end = self.end, None
            self.close()
            return end
        if self.watcher is None:
            return asyncio.get_running_loop().create_future()       # never resolves
        events: list[dict[str, Any]] = []
        try:
            for _ in range(BATCH):
                found = self.watcher.step()
                if found is None or isinstance(found, asyncio.Future):
                    break
                self.sent = found.revision
                if found.revision + 1 >= self.first:
                    events += self.events(found.changes)
                if len(events) >= BATCH:
                    found = None
                    break
            else:
                found = None
        except CompactedError as error:
            self.end = {"canceled": True, "compact_revision": error.revision + 2}
            return {"events": events} if events else None
        if events:
            if isinstance(found, asyncio.Future):
                self.watcher.remove_waiter(found)
                self.sent = self.complete
            return {"events": events}
        return found

    def events(self, changes: Iterable[Any]) -> list[dict[str, Any]]:
        """Convert (key, row before, row after) changes to etcd events."""
        found = []
        before: Row | None
        after: Row | None
        for key, before, after in changes:
            kind = PUT if after is not None else DELETE
            if kind in self.request.filters:
                continue
            kv = key_value(after) or {"key": key, "mod_revision": self.sent + 1}
            event: dict[str, Any] = {"type": kind, "kv": kv}
            if self.request.prev_kv and before is not None:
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
            self.watcher = None


class Watches:
    """Produces watch streams. `header` builds a message header for a revision."""

    def __init__(self, engine: EngineBase, quorum: Quorum, header: Any) -> None:
        self.engine = engine
        self.quorum = quorum
        self.header = header

    def begin(self, requests: list[Any]) -> AsyncGenerator[bytes, None]:
        """Return the response stream for the requests in one body."""
        if not any(each.create_request for each in requests):
            return self.nothing()
        return self.stream(requests)

    async def nothing(self) -> AsyncGenerator[bytes, None]:
        """Wait forever: a cancel or progress request without a watch gets no response."""
        await asyncio.get_running_loop().create_future()
        yield b""

    async def stream(self, requests: list[Any]) -> AsyncGenerator[bytes, None]:
        watches: list[Watch] = []
        used: set[int] = set()
        unused = (number for number in count() if number not in used)
        try:
            for request in requests:
                if (create := request.create_request) is not None:
                    if not create.key and not create.range_end:
                        raise no_key()
                    if bounds(create.key or b"\0", create.range_end).empty:
                        yield self.message(-1, None, EMPTY)
                        continue
                    if create.watch_id and create.watch_id in used:
                        yield self.message(-1, None, DUPLICATE_ID)
                        continue
                    number = create.watch_id or next(unused)
                    used.add(number)
                    watches.append(Watch(self.engine, create, number))
                    yield self.message(number, None, {"created": True})
            waits: dict[asyncio.Future[bool | None], Watch] = {}
            ready = watches
            wants_progress = any(request.progress_request is not None for request in requests)
            while True:
                for watch in ready:
                    async for piece in self.pending(watch, waits):
                        yield piece
                if wants_progress and watches:
                    wants_progress = False
                    yield self.message(-1, min(watch.complete for watch in watches), {})
                ready = await self.next(waits)
                if not ready:
                    for watch in watches:
                        if watch.request.progress_notify and watch.watcher is not None:
                            yield self.message(watch.number, watch.complete, {})
        except EtcdError as error:
            yield error.in_stream()
        except ClosedError:                     # the client will retry on another node
            return
        except Error as error:
            yield to_etcd_error(error).in_stream()
        finally:
            for watch in watches:
                watch.close()

    async def pending(self, watch: Watch, waits: dict[asyncio.Future[bool | None], Watch],
                      ) -> AsyncGenerator[bytes, None]:
        """Yield the watch's pending messages, then add its future to `waits`."""
        while not isinstance(found := watch.step(), asyncio.Future):
            if found is None:
                await asyncio.sleep(0)
            else:
                yield self.message(watch.number, watch.sent, found)
        waits[found] = watch

    async def next(self, waits: dict[asyncio.Future[bool | None], Watch]) -> list[Watch]:
        """Wait for watches with new events and return them; none after PROGRESS_S of silence."""
        if not waits:                           # no watch was created; wait for a disconnect
            await asyncio.get_running_loop().create_future()
        if len(waits) == 1:                     # fast path for the common case
            (only, watch), = waits.items()
            if not watch.request.progress_notify:
                with self.quorum.required(only):
                    await only
                del waits[only]
                return [watch]
        lost = asyncio.get_running_loop().create_future()
        with self.quorum.required(lost):
            done, _ = await asyncio.wait([*waits, lost], timeout=PROGRESS_S,
                                         return_when="FIRST_COMPLETED")
        if lost.done():
            lost.result()
        return [waits.pop(each) for each in done]

    def message(self, number: int, revision: int | None, fields: dict[str, Any]) -> bytes:
        """Encode a WatchResponse that is complete up to `revision` (default: the store's)."""
        response = {"header": self.header(revision), "watch_id": number, **fields}
        return b'{"result":%b}\n' % encode_message("WatchResponse", response)
