"""/v3/watch: a stream of what is changed, one JSON document in each chunk.

One request may begin several watches, which are told apart by their ids. Each message says up to
which revision its watch is complete: clients go on behind that after a break. The stream ends with
an error when the node has no quorum, so that they do.
"""
from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from itertools import count
from typing import TYPE_CHECKING, Any

from dengine._core.calls import history
from dengine._core.calls.watch import TaskWatcher
from dengine._server.etcd.errors import Refused, no_key, refused
from dengine._server.etcd.messages import written
from dengine._server.etcd.ranges import bounds, told
from dengine.errors import ClosedError, CompactedError, Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.calls.history import Row
    from dengine._server.etcd.cluster import Quorum

ALL = 2                     # a TaskWatcher gives keys with their rows before and after
AT_ONCE = 1000              # revisions in one message; it also ends once it has so many events
PROGRESS_S = 600.0          # after which a silent watch that wants it is told where it is
EMPTY = {"created": True, "canceled": True, "cancel_reason": "mvcc: watcher range is empty"}
TAKEN = {"created": True, "canceled": True,
         "cancel_reason": "mvcc: duplicate watch ID provided on the WatchStream"}
PUT, DELETE = 0, 1          # types of events, and filters that leave them out


class Watch:
    """One of them: what is to be told next."""

    def __init__(self, gate: EngineBase, asked: Any, number: int) -> None:
        self.asked, self.number = asked, number
        self.end: dict[str, Any] | None = None          # the message that ends it
        revision, _, compacted, base = history.position(gate)
        of = bounds(asked.key or b"\0", asked.range_end)
        since = revision if asked.start_revision <= 0 else asked.start_revision - 2
        self.told = since = max(0, min(since, revision))
        self.first = asked.start_revision               # one of the future is awaited
        oldest = max(compacted, base + 2 if base else 0)
        self.watcher = None
        if 0 < asked.start_revision < oldest:
            self.end = {"canceled": True, "compact_revision": oldest}
        else:
            self.watcher = (TaskWatcher(gate, None, None, of.low, of.high, since, ALL)
                            if asked.range_end else
                            TaskWatcher(gate, asked.key, None, None, None, since, ALL))

    def step(self) -> dict[str, Any] | asyncio.Future[bool | None] | None:
        """The next message; or what to wait for; None: ask again at once."""
        if self.end is not None:
            end, self.end = self.end, None
            self.close()
            return end
        if self.watcher is None:
            return asyncio.get_running_loop().create_future()       # for good
        events: list[dict[str, Any]] = []
        try:
            for _ in range(AT_ONCE):
                found = self.watcher.step()
                if found is None or isinstance(found, asyncio.Future):
                    break
                self.told = found.revision
                if found.revision + 1 >= self.first:
                    events += self.events(found.changes)
                if len(events) >= AT_ONCE:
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
                self.told = self.complete
            return {"events": events}
        return found

    def events(self, changes: Iterable[Any]) -> list[dict[str, Any]]:
        """`changes`: as `ALL` says."""
        found = []
        before: Row | None
        after: Row | None
        for key, before, after in changes:
            kind = PUT if after is not None else DELETE
            if kind in self.asked.filters:
                continue
            kv = told(after) if after is not None else {"key": key, "mod_revision": self.told + 1}
            event: dict[str, Any] = {"type": kind, "kv": kv}
            if self.asked.prev_kv and before is not None:
                event["prev_kv"] = told(before)
            found.append(event)
        return found

    @property
    def complete(self) -> int:
        """Up to this revision all was told."""
        return self.told if self.watcher is None else max(self.told, self.watcher.revision)

    def close(self) -> None:
        if self.watcher is not None:
            self.watcher.close()
            self.watcher = None


class Watches:
    """The handler's part that speaks: `header` makes the header of a message at a revision."""

    def __init__(self, gate: EngineBase, quorum: Quorum, header: Any) -> None:
        self.gate = gate
        self.quorum = quorum
        self.header = header

    def begin(self, requests: list[Any]) -> AsyncGenerator[bytes, None]:
        """The answer to the requests that a body has."""
        if not any(each.create_request for each in requests):
            return self.nothing()
        return self.stream(requests)

    async def nothing(self) -> AsyncGenerator[bytes, None]:
        """A cancel or progress request alone is not answered."""
        await asyncio.get_running_loop().create_future()
        yield b""

    async def stream(self, requests: list[Any]) -> AsyncGenerator[bytes, None]:
        watches: list[Watch] = []
        used: set[int] = set()
        unused = (number for number in count() if number not in used)
        try:
            for request in requests:
                if (asked := request.create_request) is not None:
                    if not asked.key and not asked.range_end:
                        raise no_key()
                    if bounds(asked.key or b"\0", asked.range_end).empty:
                        yield self.message(-1, None, EMPTY)
                        continue
                    if asked.watch_id and asked.watch_id in used:
                        yield self.message(-1, None, TAKEN)
                        continue
                    number = asked.watch_id or next(unused)
                    used.add(number)
                    watches.append(Watch(self.gate, asked, number))
                    yield self.message(number, None, {"created": True})
            waits: dict[asyncio.Future[bool | None], Watch] = {}
            ready = watches
            asks = any(request.progress_request is not None for request in requests)
            while True:
                for watch in ready:
                    async for piece in self.told(watch, waits):
                        yield piece
                if asks and watches:
                    asks = False
                    yield self.message(-1, min(watch.complete for watch in watches), {})
                ready = await self.next(waits)
                if not ready:
                    for watch in watches:
                        if watch.asked.progress_notify and watch.watcher is not None:
                            yield self.message(watch.number, watch.complete, {})
        except Refused as refusal:
            yield refusal.in_stream()
        except ClosedError:                     # the client asks another node
            return
        except Error as error:
            yield refused(error).in_stream()
        finally:
            for watch in watches:
                watch.close()

    async def told(self, watch: Watch, waits: dict[asyncio.Future[bool | None], Watch],
                   ) -> AsyncGenerator[bytes, None]:
        """All that a watch has to say now."""
        while not isinstance(found := watch.step(), asyncio.Future):
            if found is None:
                await asyncio.sleep(0)
            else:
                yield self.message(watch.number, watch.told, found)
        waits[found] = watch

    async def next(self, waits: dict[asyncio.Future[bool | None], Watch]) -> list[Watch]:
        """Those that may have something to say; none: it was long silent."""
        if not waits:                           # none was begun: the client may close
            await asyncio.get_running_loop().create_future()
        if len(waits) == 1:                     # most have one, and wait for nothing else
            (only, watch), = waits.items()
            if not watch.asked.progress_notify:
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

    def message(self, number: int, revision: int | None, said: dict[str, Any]) -> bytes:
        """`revision`: up to which the watch is complete; None: that of the store."""
        response = {"header": self.header(revision), "watch_id": number, **said}
        return b'{"result":%b}\n' % written("WatchResponse", response)
