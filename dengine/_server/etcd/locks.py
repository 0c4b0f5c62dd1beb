"""The Lock service. Each contender creates a key under the lock's name, and the oldest key holds
the lock. These are separate from `Store.lock`, whose locks have fencing tokens."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import chain, count, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from dengine._core.calls import leases, writes
from dengine._core.calls.watch import TaskWatcher
from dengine._core.store.scan import Part
from dengine._core.store.txn_builder import check_put
from dengine._server import node_api
from dengine._server.etcd.errors import no_key, no_lease
from dengine._server.etcd.leases import attach_error
from dengine._server.etcd.native import (
    ROW_CREATE_REVISION,
    ROW_KEY,
    WITH_ROWS,
)
from dengine._server.lease_permissions import restricted
from dengine.errors import CompactedError, LeaseLostError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.access import Caller
    from dengine._server.etcd.cluster import Quorum
    from dengine._server.etcd.messages import (
        CampaignRequest,
        LockRequest,
        LockResponse,
        UnlockRequest,
        UnlockResponse,
    )
    from dengine.config._schema import Limits

TTL_S = 60  # for the lease granted to a request that has none
BATCH, BATCH_BYTES = 1000, 1 << 20  # keys or changes read without yielding


class Locks:
    """The operations of the Lock service."""

    def __init__(self, engine: LocalEngine, quorum: Quorum, limits: Limits) -> None:
        self.engine = engine
        self.quorum = quorum
        self.limits = limits
        self.queues: dict[bytes, Queue] = {}  # by prefix, while this node has waiters

    async def lock(self, request: LockRequest, caller: Caller) -> LockResponse:
        key, _, _ = await self.acquire(request, caller, b"")
        return {"key": key}

    async def acquire(
        self, request: LockRequest | CampaignRequest, caller: Caller, value: bytes
    ) -> tuple[bytes, int, int]:
        """Queue under the request's name. Return the key, its create revision and its lease."""
        if not request.name:
            raise no_key()
        if request.lease < 0:
            raise no_lease()
        lease = request.lease or await leases.grant(self.engine, TTL_S * 1000)
        key = b"%b/%x" % (request.name, lease)
        check_put(len(key), len(value), self.limits.key_bytes, self.limits.value_bytes)
        prefix = request.name + b"/"
        put = {"put": {"key": key, "value": value, "lease": lease}}
        # A retry finds the key of an earlier request. It writes the key again, so that `leave` can
        # tell from the version that several requests share it.
        join = writes.txn([{"key": key, "version": 0}], [put], [put, {"entry": {"key": key}}])
        write = writes.Write(await restricted(self.engine, caller, join.command), lambda raw: raw)
        while True:
            commit = asyncio.ensure_future(node_api.commit(self.engine, write))
            joined = None
            remove = True
            try:
                joined = await asyncio.shield(commit)
                if created := await self.wait_until_oldest(prefix, key):
                    remove = False
                    return key, created, lease
                if joined.succeeded:
                    raise no_lease()
                remove = False  # the earlier request may have deleted the key, so queue again
            except LeaseLostError:
                raise await attach_error(self.engine, [lease]) from None
            except UnavailableError:
                # If the client has its own lease, the key keeps its place in the queue for a retry.
                remove = not request.lease
                raise
            finally:
                if remove and request.lease:  # the client left, or the wait failed
                    commit.add_done_callback(partial(self.leave, prefix, key, joined is not None))
                elif remove and self.engine.is_open:
                    self.engine.delete(key).add_done_callback(lambda done: done.exception())
                if not commit.done():
                    commit.add_done_callback(lambda done: done.cancelled() or done.exception())
                # The future's exception refers to this frame, which would make a reference cycle.
                del commit

    def leave(
        self, prefix: bytes, key: bytes, has_waited: bool, commit: asyncio.Future[writes.TxnResult]
    ) -> None:
        """Delete a request's key, unless another request with its lease may hold the lock. A node
        that was frozen can get here long after the client has retried on another one."""
        if commit.cancelled() or commit.exception() or not self.engine.is_open:
            return
        joined = commit.result()
        if joined.succeeded:
            created = joined.revision
        elif has_waited and joined.results:
            _put, row = joined.results
            created = row[ROW_CREATE_REVISION]
        else:
            return
        is_shared = {"key": key, "version": {">": 1}}
        is_oldest = {"prefix": prefix, "created": {">": created - 1}}
        # Comparisons stop at the first that fails, so only a shared key costs a scan of the queue.
        write = writes.txn(
            [{"key": key, "created": created}],
            [{"txn": {"compare": [is_shared, is_oldest], "otherwise": [{"delete": {"key": key}}]}}],
        )
        node_api.commit(self.engine, write).add_done_callback(lambda done: done.exception())

    async def unlock(self, request: UnlockRequest, _: Caller) -> UnlockResponse:
        if not request.key:
            raise no_key()
        await self.engine.delete(request.key)
        return {}

    async def wait_until_oldest(self, prefix: bytes, key: bytes) -> int:
        """Wait until no older key exists, and return the key's create revision, or 0 if the key
        is deleted."""
        queue = self.queues.get(prefix)
        if queue is None or queue.task.done():
            queue = self.queues[prefix] = Queue(self.engine, prefix)
        first = queue.join(key)
        try:
            with self.quorum.required(first):
                created = await first
        finally:
            queue.leave(key, first)
            if not queue.waiters:
                queue.task.cancel()
                # The task's CancelledError will refer to the queue, making a reference cycle.
                del queue.task
                if self.queues.get(prefix) is queue:
                    del self.queues[prefix]
        # The queue may lag behind the store, so a linearizable read confirms the key.
        pin = await node_api.pin(self.engine, "linearizable")
        row = next(pin.scan(b"", key, key + b"\0", part=Part.ROWS), None)
        return created if row is not None and row[ROW_CREATE_REVISION] == created else 0


class Queue:
    """The keys of one lock, oldest first. They are read once and then tracked by a single watch, so
    the cost of passing the lock on does not depend on the number of waiters."""

    def __init__(self, engine: LocalEngine, prefix: bytes) -> None:
        self.engine = engine
        self.prefix = prefix
        self.keys: OrderedDict[bytes, int] = OrderedDict()  # key -> create revision
        self.waiters: dict[bytes, set[asyncio.Future[int]]] = {}
        self.unsure: set[bytes] = set()  # waiters' keys that may no longer exist
        self.idle: asyncio.Future[bool | None] | None = None  # awaited by the task
        self.task = asyncio.create_task(self.run())

    def join(self, key: bytes) -> asyncio.Future[int]:
        """Return a future that resolves to the key's create revision once it is the oldest, or to 0
        if it is deleted. The key's write must already be applied on this node."""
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
        """Read all keys and return the revision of that read."""
        pin = await node_api.pin(self.engine, "eventual")
        scan = pin.scan(self.prefix, part=Part.ROWS)
        created = {row[ROW_KEY]: row[ROW_CREATE_REVISION] for row in scan.take(BATCH, BATCH_BYTES)}
        while not scan.ended:
            await asyncio.sleep(0)
            created |= {
                row[ROW_KEY]: row[ROW_CREATE_REVISION] for row in scan.take(BATCH, BATCH_BYTES)
            }
        self.keys = OrderedDict(sorted(created.items(), key=itemgetter(1)))
        self.unsure = set(self.waiters)
        return pin.revision

    async def follow(self, since: int) -> None:
        watcher = TaskWatcher(self.engine, None, self.prefix, None, None, since, WITH_ROWS)
        try:
            for passes in count(1):
                found = watcher.step()
                if isinstance(found, asyncio.Future):  # caught up with the applied state
                    self.wake()
                    self.idle = found
                    await found
                    watcher.remove_waiter(found)
                    continue
                if found is not None:
                    self.apply(found.changes)
                if found is None or passes % BATCH == 0:
                    await asyncio.sleep(0)
        finally:
            watcher.close()

    def apply(self, changes: Iterable[Any]) -> None:
        for key, _, row in changes:
            if row is not None:
                self.keys[key] = row[ROW_CREATE_REVISION]
            elif self.keys.pop(key, None) and key in self.waiters:
                self.unsure.add(key)

    def wake(self) -> None:
        """Wake the waiters for the oldest key, and those whose key was deleted."""
        gone = [key for key in self.unsure if key not in self.keys]
        self.unsure = set()
        for key in (*islice(self.keys, 1), *gone):
            for future in self.waiters.get(key, ()):
                if not future.done():
                    future.set_result(self.keys.get(key, 0))
