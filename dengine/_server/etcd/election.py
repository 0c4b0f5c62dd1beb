"""The Election service. An election is a lock whose key holds a value."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any

from dengine._core.calls.watch import TaskWatcher
from dengine._core.store.scan import Part
from dengine._server import gate
from dengine._server.etcd.errors import UNKNOWN, EtcdError
from dengine._server.etcd.kv import BY_CREATE
from dengine._server.etcd.messages import (
    CampaignRequest,
    CampaignResponse,
    Compare,
    DeleteRangeRequest,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    PutRequest,
    RequestOp,
    ResignRequest,
    ResignResponse,
    TxnRequest,
    TxnResponse,
)
from dengine._server.etcd.native import (
    ROW_CREATE_REVISION,
    ROW_KEY,
    WITH_ROWS,
)
from dengine._server.etcd.ranges import BATCH, BATCH_BYTES, key_value
from dengine._server.etcd.revisions import to_etcd
from dengine._server.gate.memory import response_memory

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.calls.history import Row
    from dengine._core.http.access import Caller
    from dengine._server.etcd.kv import Keys
    from dengine._server.etcd.locks import Locks


class Elections:
    """The operations of the Election service."""

    def __init__(self, engine: LocalEngine, keys: Keys, locks: Locks) -> None:
        self.engine = engine
        self.keys = keys
        self.locks = locks

    async def campaign(self, request: CampaignRequest, caller: Caller) -> CampaignResponse:
        key, created, lease = await self.locks.acquire(request, caller, request.value)
        return {
            "leader": {"name": request.name, "key": key, "rev": to_etcd(created), "lease": lease}
        }

    async def proclaim(self, request: ProclaimRequest, caller: Caller) -> ProclaimResponse:
        leader = leader_of(request)
        put = PutRequest(key=leader.key, value=request.value, lease=leader.lease)
        put.ignore_lease = not leader.lease  # a key without a lease would lead forever
        found = await self.if_leading(leader, caller, RequestOp(request_put=put))
        if not found["succeeded"]:
            raise EtcdError(UNKNOWN, "election: not leader")
        return {"header": found["header"]}

    async def resign(self, request: ResignRequest, caller: Caller) -> ResignResponse:
        leader = leader_of(request)
        delete = DeleteRangeRequest(key=leader.key)
        found = await self.if_leading(leader, caller, RequestOp(request_delete_range=delete))
        return {"header": found["header"]}

    async def if_leading(
        self, leader: LeaderKey, caller: Caller, operation: RequestOp
    ) -> TxnResponse:
        """Run the operation if the leader's key still exists."""
        exists = Compare(key=leader.key, target=BY_CREATE, create_revision=leader.rev or -1)
        return await self.keys.txn(TxnRequest(compare=[exists], success=[operation]), caller)

    async def leader(self, request: LeaderRequest, _: Caller) -> LeaderResponse:
        revision, row = await self.oldest(request.name + b"/")
        if row is None:
            raise EtcdError(UNKNOWN, "election: no leader")
        return leader_response(revision, row)

    async def observe(self, request: LeaderRequest) -> AsyncGenerator[LeaderResponse, None]:
        """Yield the leader, and then each new leader and each value that a leader proclaims."""
        prefix = request.name + b"/"
        while True:
            revision, row = await self.oldest(prefix)
            key = None if row is None else row[ROW_KEY]
            watcher = TaskWatcher(
                self.engine, key, None if row else prefix, None, None, revision, WITH_ROWS
            )
            try:
                if row is None:
                    await self.next_change(watcher)
                while row is not None:
                    yield leader_response(revision, row)
                    del row
                    revision, row = await self.next_change(watcher)
            finally:
                watcher.close()

    async def next_change(self, watcher: TaskWatcher) -> tuple[int, Row | None]:
        """Return the revision of the next change and the row after it."""
        while True:
            await asyncio.sleep(0)
            await response_memory().room()
            found: Any = watcher.step()
            if isinstance(found, asyncio.Future):
                with self.locks.quorum.required(found):
                    await found
            elif found is not None:
                _, _, after = found.changes[-1]
                return found.revision, after

    async def oldest(self, prefix: bytes) -> tuple[int, Row | None]:
        """Return the store's revision, and the row under the prefix that was created first."""
        pin, scan = await gate.scan(
            self.engine, "linearizable", lambda pin: pin.scan(prefix, part=Part.ROWS)
        )
        first: list[tuple[int, bytes]] = []  # its create revision and key
        while not scan.ended:
            first += [
                (row[ROW_CREATE_REVISION], row[ROW_KEY]) for row in scan.take(BATCH, BATCH_BYTES)
            ]
            first = [min(first)]
            if not scan.ended:
                await gate.step()
        if not first:
            return pin.revision, None
        await response_memory().room()
        [(_, key)] = first
        return pin.revision, next(pin.scan(prefix, key, part=Part.ROWS))


def leader_of(request: ProclaimRequest | ResignRequest) -> LeaderKey:
    if request.leader is None:
        raise EtcdError(UNKNOWN, '"leader" field must be provided')
    return request.leader


def leader_response(revision: int, row: Row) -> LeaderResponse:
    return {"header": {"revision": to_etcd(revision)}, "kv": key_value(row)}
