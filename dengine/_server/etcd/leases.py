"""The Lease service, with TTLs in whole seconds as in etcd."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

from dengine._core.calls import leases
from dengine._security.permissions import WRITE
from dengine._server import gate
from dengine._server.etcd.errors import (
    INVALID,
    OUT_OF_RANGE,
    PRECONDITION,
    EtcdError,
    no_lease,
    over_limit,
)
from dengine._server.http.leases import read_lease
from dengine._server.lease_permissions import forbidden_lease, renew_leases, revoke_lease
from dengine.errors import ConflictError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.access import Caller
    from dengine._server.etcd.messages import (
        LeaseGrantRequest,
        LeaseGrantResponse,
        LeaseKeepAliveRequest,
        LeaseKeepAliveResponse,
        LeaseLeasesRequest,
        LeaseLeasesResponse,
        LeaseRevokeRequest,
        LeaseRevokeResponse,
        LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse,
    )

MIN_TTL_S = 2  # etcd's minimum TTL with its default settings
MAX_TTL_S = 9_000_000_000
PAGE = 10_000
MAX_KEYS = 10_000  # per lease: LEASE_KEYS in store/leases
ID_BYTES = 40  # memory that one lease ID takes


async def granted(engine: LocalEngine, id: int) -> int | None:
    """Return a lease's granted TTL in seconds, or None if this node does not have the lease.
    It is at least 1, because clients take 0 to mean expired."""
    for found, ttl_ms, _, _ in await leases.leases(engine, id - 1, 1, consistency="eventual"):
        if found == id:
            return max(1, ttl_ms // 1000)
    return None


async def attach_error(engine: LocalEngine, ids: list[int]) -> EtcdError:
    """Return why puts with these leases failed. The core reports a full lease as missing."""
    is_full = False
    for id in {each for each in ids if each > 0}:
        found = await leases.leases(engine, id - 1, 1, consistency="eventual")
        key_counts = {each: count for each, _, _, count in found}
        if id not in key_counts:
            return no_lease()
        if key_counts[id] + len(ids) > MAX_KEYS:
            is_full = True
    return over_limit(f"a lease can have at most {MAX_KEYS:,} keys") if is_full else no_lease()


class Leases:
    """The operations of the Lease service."""

    def __init__(self, engine: LocalEngine) -> None:
        self.engine = engine

    async def grant(self, request: LeaseGrantRequest, _: Caller) -> LeaseGrantResponse:
        if request.TTL > MAX_TTL_S:
            raise EtcdError(OUT_OF_RANGE, "etcdserver: too large lease TTL")
        if request.ID < 0:
            raise EtcdError(INVALID, "etcdserver: lease ID must not be negative")
        ttl = max(MIN_TTL_S, request.TTL)
        try:
            id = await leases.grant(self.engine, ttl * 1000, lease=request.ID)
        except ConflictError:
            raise EtcdError(PRECONDITION, "etcdserver: lease already exists") from None
        return {"ID": id, "TTL": ttl}

    async def revoke(self, request: LeaseRevokeRequest, caller: Caller) -> LeaseRevokeResponse:
        if request.ID <= 0 or not await revoke_lease(self.engine, caller, request.ID):
            raise no_lease()
        return {}

    async def keep_alive(
        self, requests: Sequence[LeaseKeepAliveRequest], caller: Caller
    ) -> AsyncIterator[LeaseKeepAliveResponse]:
        """Renew leases. A response without a TTL means that the lease no longer exists."""
        ids = {request.ID for request in requests if request.ID > 0}
        gone, denied = await renew_leases(self.engine, caller, list(ids))
        ids.difference_update(gone)
        for each in requests:
            if each.ID in denied:
                raise forbidden_lease(caller, WRITE, each.ID)
            yield (
                {"ID": each.ID, "TTL": await granted(self.engine, each.ID)}
                if each.ID in ids
                else {"ID": each.ID}
            )

    async def time_to_live(
        self, request: LeaseTimeToLiveRequest, caller: Caller
    ) -> LeaseTimeToLiveResponse:
        found = None
        if request.ID > 0:
            found = await read_lease(self.engine, caller, request.ID, "linearizable")
        if found is None:
            return {"ID": request.ID, "TTL": -1}
        id, ttl, left, keys = found
        return {
            "ID": id,
            "TTL": left // 1000,
            "grantedTTL": ttl // 1000,
            "keys": keys if request.keys else [],
        }

    async def all(self, request: LeaseLeasesRequest, _: Caller) -> LeaseLeasesResponse:
        ids: list[int] = []
        await gate.read(self.engine, "linearizable", lambda _: gate.LARGE)
        while True:
            found = await leases.leases(
                self.engine, ids[-1] if ids else 0, PAGE, consistency="eventual"
            )
            ids += [id for id, *_ in found]
            gate.current().reserve(len(ids) * ID_BYTES)
            if len(found) < PAGE:
                return {"leases": ({"ID": id} for id in ids)}
            await gate.step()
