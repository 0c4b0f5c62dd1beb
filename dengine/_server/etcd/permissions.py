"""Authorization on the etcd port: the permissions that each message needs, and on which keys.

Permissions are the same as on the other ports (see dengine/_server/http/admission.py). Watching
needs the watch permission, which etcd does not distinguish from read.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dengine._core.http.access import UNRESTRICTED, Caller, Permission
from dengine._server.etcd.ranges import bounds
from dengine._server.http.admission import (
    require,
    require_any,
    require_keys,
    require_lease,
    require_lease_now,
)

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase

ANY_CALLER = ("MemberList", "Status", "Alarm")  # allowed for any known caller


async def authorize_message(engine: EngineBase, caller: Caller, message: str, request: Any) -> None:
    """Raise AccessError unless the caller may send this message."""
    if caller is UNRESTRICTED or message in ANY_CALLER:
        return
    if message == "Range":
        authorize_range(caller, Permission.READ, request)
    elif message == "Put":
        authorize_put(caller, request)
    elif message == "DeleteRange":
        authorize_delete(caller, request)
    elif message == "Txn":
        authorize_txn(caller, request)
    elif message in ("Lock", "Campaign"):
        require(caller, Permission.WRITE, request.name + b"/")
        require_lease(caller, Permission.WRITE, request.lease)
    elif message == "Unlock":
        require_keys(caller, Permission.WRITE, [request.key])
    elif message in ("Proclaim", "Resign"):
        if request.leader is not None:          # otherwise validation rejects it
            require_keys(caller, Permission.WRITE, [request.leader.key])
            if message == "Proclaim":
                require_lease(caller, Permission.WRITE, request.leader.lease)
    elif message == "Leader":
        require(caller, Permission.READ, request.name + b"/")
    elif message == "LeaseGrant":
        require_any(caller, Permission.WRITE)
    elif message == "LeaseKeepAlive":
        require_lease(caller, Permission.WRITE, request.ID)
    elif message in ("LeaseRevoke", "LeaseTimeToLive"):
        permission = Permission.WRITE if message == "LeaseRevoke" else Permission.READ
        await require_lease_now(engine, caller, permission, request.ID)
    elif message == "LeaseLeases":
        require(caller, Permission.READ)
    else:  # compaction, and any message added later
        require(caller, Permission.ADMIN)


def authorize_range(caller: Caller, permission: int, request: Any) -> None:
    if request.key or request.range_end:  # otherwise validation rejects it
        span = bounds(request.key or b"\0", request.range_end)
        require(caller, permission, b"", span.low, span.high)


def authorize_put(caller: Caller, request: Any) -> None:
    require_keys(caller, Permission.WRITE, [request.key])
    require_lease(caller, Permission.WRITE, request.lease)
    if request.prev_kv:
        require_keys(caller, Permission.READ, [request.key])


def authorize_delete(caller: Caller, request: Any) -> None:
    authorize_range(caller, Permission.WRITE, request)
    if request.prev_kv:
        authorize_range(caller, Permission.READ, request)


def authorize_txn(caller: Caller, request: Any) -> None:
    for compare in request.compare:
        authorize_range(caller, Permission.READ, compare)
    for each in [*request.success, *request.failure]:
        if each.request_range is not None:
            authorize_range(caller, Permission.READ, each.request_range)
        if each.request_put is not None:
            authorize_put(caller, each.request_put)
        if each.request_delete_range is not None:
            authorize_delete(caller, each.request_delete_range)
        if each.request_txn is not None:
            authorize_txn(caller, each.request_txn)


def authorize_watch(caller: Caller, create: Any) -> None:
    span = bounds(create.key or b"\0", create.range_end)
    require(caller, Permission.WATCH, b"", span.low, span.high)
