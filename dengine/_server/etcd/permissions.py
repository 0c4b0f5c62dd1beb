"""The operations and keys that each etcd request stands for, so that it is authorized like those
on the other ports (dengine/_security/permissions.py). Leases are authorized where they are used.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dengine._core.http.access import Caller
from dengine._security.permissions import authorize
from dengine._server.etcd.ranges import bounds

if TYPE_CHECKING:
    from dengine._server.etcd.messages import (
        CampaignRequest,
        Compare,
        DeleteRangeRequest,
        LockRequest,
        ProclaimRequest,
        PutRequest,
        RangeRequest,
        ResignRequest,
        TxnRequest,
        WatchCreateRequest,
    )


def authorize_range(
    caller: Caller, request: RangeRequest | DeleteRangeRequest | Compare, operation: str = "items"
) -> None:
    # A request without a key needs no check, because validation rejects it.
    if request.key or request.range_end:
        span = bounds(request.key or b"\0", request.range_end)
        authorize(caller, operation, start=span.low, end=span.high)


def authorize_put(caller: Caller, request: PutRequest) -> None:
    authorize(caller, "put", request.key)
    if request.prev_kv:
        authorize(caller, "get", request.key)


def authorize_delete(caller: Caller, request: DeleteRangeRequest) -> None:
    authorize_range(caller, request, "delete_range")
    if request.prev_kv:
        authorize_range(caller, request)


def authorize_txn(caller: Caller, request: TxnRequest) -> None:
    for compare in request.compare:
        authorize_range(caller, compare, "compare")
    for each in [*request.success, *request.failure]:
        if each.request_range is not None:
            authorize_range(caller, each.request_range)
        if each.request_put is not None:
            authorize_put(caller, each.request_put)
        if each.request_delete_range is not None:
            authorize_delete(caller, each.request_delete_range)
        if each.request_txn is not None:
            authorize_txn(caller, each.request_txn)


def authorize_lock(caller: Caller, request: LockRequest | CampaignRequest) -> None:
    authorize(caller, "lock", prefix=request.name + b"/")


def authorize_leader(caller: Caller, request: ProclaimRequest | ResignRequest) -> None:
    # A request without a leader needs no check, because validation rejects it.
    if request.leader is not None:
        authorize(caller, "lock", request.leader.key)


def authorize_watch(caller: Caller, create: WatchCreateRequest) -> None:
    span = bounds(create.key or b"\0", create.range_end)
    authorize(caller, "watch", start=span.low, end=span.high)


# These are the permission checks, by message, for the routes whose rule does not check the keys.
CHECKS: dict[str, Callable[[Caller, Any], None]] = {
    "Range": authorize_range,
    "Put": authorize_put,
    "DeleteRange": authorize_delete,
    "Txn": authorize_txn,
    "Lock": authorize_lock,
    "Campaign": authorize_lock,
    "Proclaim": authorize_leader,
    "Resign": authorize_leader,
    "Unlock": lambda caller, request: authorize(caller, "lock", request.key),
    "Leader": lambda caller, request: authorize(caller, "items", prefix=request.name + b"/"),
    **dict.fromkeys(("LeaseGrant", "LeaseRevoke", "LeaseTimeToLive"), lambda caller, request: None),
}
