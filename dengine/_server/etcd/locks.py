"""/v3/lock: locks as etcd has them. Whoever asks for one has a key under its name, and the oldest
key holds the lock. They are not the locks of `Store.lock`, which have fencing tokens."""
from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain, count, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from dengine._core.calls import leases, writes
from dengine._core.calls.watch import TaskWatcher
from dengine._core.store.scan import Part
from dengine._core.store.txn_builder import check_put
from dengine._server.etcd.errors import no_key, no_lease
from dengine.errors import CompactedError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._server.etcd.cluster import Quorum
    from dengine.config._schema import Limits

TTL_S = 60                  # of the lease that a request without one gets
ROWS = 2                    # a TaskWatcher gives keys with their rows before and after
BATCH, BATCH_BYTES = 1000, 1 << 20      # of keys or changes that are read without yielding


class Locks:
    """The handlers. `gate` has the calls of the node."""

    def __init__(self, gate: EngineBase, quorum: Quorum, limits: Limits) -> None:
        self.gate = gate
        self.quorum = quorum
        self.limits = limits
        self.queues: dict[bytes, Queue] = {}    # by prefix, while a request to this node waits

    async def lock(self, asked: Any) -> dict[str, Any]:
        if not asked.name:
            raise no_key()
        if asked.lease < 0:
            raise no_lease()
        lease = asked.lease or await leases.grant(self.gate, TTL_S * 1000)
        key = b"%b/%x" % (asked.name, lease)
        check_put(len(key), 0, self.limits.key_bytes, self.limits.value_bytes)
        # An earlier request under the same lease may have made the key, and hold the lock by it.
        remove = not asked.lease
        try:
            made = await self.gate.commit(writes.txn(
                [{"key": key, "version": 0}], [{"put": {"key": key, "value": "", "lease": lease}}]))
            remove |= made.succeeded
            await self.turn(asked.name + b"/", key)
            remove = False
        except UnavailableError:
            # The client asks another node, under the same lease. A deletion that arrived late would
            # take the lock from it.
            remove = not asked.lease
            raise
        finally:
            if remove and self.gate.is_open:    # the client has gone, or the node cannot wait
                self.gate.delete(key).add_done_callback(lambda done: done.exception())
        return {"key": key}

    async def unlock(self, asked: Any) -> dict[str, Any]:
        if not asked.key:
            raise no_key()
        await self.gate.delete(asked.key)
        return {}

    async def turn(self, prefix: bytes, key: bytes) -> None:
        """Waits until no older key is there. Raises Refused if this one goes, with its lease."""
        queue = self.queues.get(prefix)
        if queue is None or queue.task.done():
            queue = self.queues[prefix] = Queue(self.gate, prefix)
        first = queue.join(key)
        try:
            with self.quorum.required(first):
                created = await first
        finally:
            queue.leave(key, first)
            if not queue.waiters:
                queue.task.cancel()
                if self.queues.get(prefix) is queue:
                    del self.queues[prefix]
        pin = await self.gate.pin(consistency="linearizable")       # the queue may lag behind
        row = next(pin.scan(b"", key, key + b"\0", part=Part.ROWS), None)
        if row is None or row[3] != created:
            raise no_lease()


class Queue:
    """The keys of one lock, oldest first. They are read once and then followed by one watch, so a
    hand-over costs the same however many requests wait."""

    def __init__(self, gate: EngineBase, prefix: bytes) -> None:
        self.gate = gate
        self.prefix = prefix
        self.keys: OrderedDict[bytes, int] = OrderedDict()      # with their create revisions
        self.waiters: dict[bytes, set[asyncio.Future[int]]] = {}
        self.unsure: set[bytes] = set()         # keys of waiters that may not exist
        self.idle: asyncio.Future[Any] | None = None            # what the task waits for
        self.task = asyncio.create_task(self.run())

    def join(self, key: bytes) -> asyncio.Future[int]:
        """Returns a future of the key's create revision once it is the oldest, or of 0 once it is
        gone. This node has applied the write of the key."""
        future = asyncio.get_running_loop().create_future()
        self.waiters.setdefault(key, set()).add(future)
        self.unsure.add(key)
        if self.idle is not None and not self.idle.done():
            self.idle.set_result(None)
        return future

    def leave(self, key: bytes, future: asyncio.Future[int]) -> None:
        self.waiters[key].remove(future)
        if not self.waiters[key]:
            del self.waiters[key]

    async def run(self) -> None:
        try:
            while True:
                with suppress(CompactedError):
                    await self.follow(await self.load())
                await asyncio.sleep(0)
        except Exception as error:
            for future in chain.from_iterable(self.waiters.values()):
                if not future.done():
                    future.set_exception(error)

    async def load(self) -> int:
        """Reads all keys, and returns the revision of that read."""
        pin = await self.gate.pin(consistency="eventual")
        scan = pin.scan(self.prefix, part=Part.ROWS)
        created = {row[0]: row[3] for row in scan.take(BATCH, BATCH_BYTES)}
        while not scan.ended:
            await asyncio.sleep(0)
            created |= {row[0]: row[3] for row in scan.take(BATCH, BATCH_BYTES)}
        self.keys = OrderedDict(sorted(created.items(), key=itemgetter(1)))
        self.unsure = set(self.waiters)
        return pin.revision

    async def follow(self, since: int) -> None:
        watcher = TaskWatcher(self.gate, None, self.prefix, None, None, since, ROWS)
        try:
            for steps in count(1):
                found = watcher.step()
                if isinstance(found, asyncio.Future):   # all that this node has applied is seen
                    self.wake()
                    self.idle = found
                    await found
                    watcher.remove_waiter(found)
                    continue
                if found is not None:
                    self.apply(found.changes)
                if found is None or steps % BATCH == 0:
                    await asyncio.sleep(0)
        finally:
            watcher.close()

    def apply(self, changes: Iterable[Any]) -> None:
        for key, _, row in changes:
            if row is not None:
                self.keys[key] = row[3]
            elif self.keys.pop(key, None) and key in self.waiters:
                self.unsure.add(key)

    def wake(self) -> None:
        """Answers the waiters of the oldest key, and those whose key is gone."""
        gone = [key for key in self.unsure if key not in self.keys]
        self.unsure = set()
        for key in (*islice(self.keys, 1), *gone):
            for future in self.waiters.get(key, ()):
                if not future.done():
                    future.set_result(self.keys.get(key, 0))
