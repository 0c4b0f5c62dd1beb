"""/v3/lease: leases, whose time etcd counts in whole seconds."""
from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dengine._core.calls import leases
from dengine._server.etcd.errors import INVALID, OUT_OF_RANGE, PRECONDITION, Refused, no_lease
from dengine.errors import ConflictError

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase

LEAST_S = 2                 # the shortest time that etcd gives, with its usual settings
MOST_S = 9_000_000_000
PAGE = 10_000


async def granted(gate: EngineBase, id: int) -> int | None:
    """The whole time of a lease in seconds; None: there is no such lease here."""
    found = await leases.leases(gate, id - 1, 1, consistency="eventual")
    return found[0][1] // 1000 if found and found[0][0] == id else None


class Leases:
    """The handlers. `gate` has the calls of the node."""

    def __init__(self, gate: EngineBase) -> None:
        self.gate = gate

    async def grant(self, asked: Any) -> dict[str, Any]:
        if asked.TTL > MOST_S:
            raise Refused(OUT_OF_RANGE, "etcdserver: too large lease TTL")
        if asked.ID < 0:
            raise Refused(INVALID, "etcdserver: the ID of a lease is below 0: nothing was changed; "
                                   "choose another, or none")
        ttl = max(LEAST_S, asked.TTL)
        try:
            id = await leases.grant(self.gate, ttl * 1000, lease=asked.ID)
        except ConflictError:
            raise Refused(PRECONDITION, "etcdserver: lease already exists") from None
        return {"ID": id, "TTL": ttl}

    async def revoke(self, asked: Any) -> dict[str, Any]:
        if asked.ID <= 0 or not await leases.revoke(self.gate, asked.ID):
            raise no_lease()
        return {}

    async def keep_alive(self, asked: Any) -> dict[str, Any]:
        """Without a TTL the lease has ended."""
        if asked.ID > 0 and not await leases.renew(self.gate, [asked.ID]):
            ttl = await granted(self.gate, asked.ID)
            return {"ID": asked.ID, "TTL": ttl}
        return {"ID": asked.ID}

    async def time_to_live(self, asked: Any) -> dict[str, Any]:
        found = None
        if asked.ID > 0:
            found = await leases.lease(self.gate, asked.ID, consistency="linearizable")
        if found is None:
            return {"ID": asked.ID, "TTL": -1}
        id, ttl, left, keys = found
        return {"ID": id, "TTL": left // 1000, "grantedTTL": ttl // 1000,
                "keys": keys if asked.keys else []}

    async def all(self, _: Any) -> dict[str, Any]:
        ids: list[int] = []
        while True:
            found = await leases.leases(self.gate, ids[-1] if ids else 0, PAGE,
                                        consistency="linearizable")
            ids += [id for id, *_ in found]
            if len(found) < PAGE:
                return {"leases": [{"ID": id} for id in ids]}
