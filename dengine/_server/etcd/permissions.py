"""Who may do what over the gateway: the keys that each message touches, and what it does to them.

The rights are those of the other ports (dengine/_server/http/admission.py). To watch takes the right watch,
which etcd does not know apart from reading.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dengine._core.http.access import EVERYBODY, Holder, Right
from dengine._server.etcd.ranges import bounds
from dengine._server.http.admission import (
    permit,
    permit_keys,
    permit_lease,
    permit_lease_now,
    permit_some,
)

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase

FREE = ("MemberList", "Status")  # for whoever is known


async def permit_message(gate: EngineBase, holder: Holder, message: str, asked: Any) -> None:
    """Raises AccessError, unless he may ask this."""
    if holder is EVERYBODY or message in FREE:
        return
    if message == "Range":
        permit_range(holder, Right.READ, asked)
    elif message == "Put":
        permit_put(holder, asked)
    elif message == "DeleteRange":
        permit_deletion(holder, asked)
    elif message == "Txn":
        permit_txn(holder, asked)
    elif message == "Lock":
        permit(holder, Right.WRITE, asked.name + b"/")
        permit_lease(holder, Right.WRITE, asked.lease)
    elif message == "Unlock":
        permit_keys(holder, Right.WRITE, [asked.key])
    elif message == "LeaseGrant":
        permit_some(holder, Right.WRITE)
    elif message == "LeaseKeepAlive":
        permit_lease(holder, Right.WRITE, asked.ID)
    elif message in ("LeaseRevoke", "LeaseTimeToLive"):
        right = Right.WRITE if message == "LeaseRevoke" else Right.READ
        await permit_lease_now(gate, holder, right, asked.ID)
    elif message == "LeaseLeases":
        permit(holder, Right.READ)
    else:  # compaction, and what is to come
        permit(holder, Right.ADMIN)


def permit_range(holder: Holder, right: int, asked: Any) -> None:
    if asked.key or asked.range_end:  # else it is refused for that
        of = bounds(asked.key or b"\0", asked.range_end)
        permit(holder, right, b"", of.low, of.high)


def permit_put(holder: Holder, asked: Any) -> None:
    permit_keys(holder, Right.WRITE, [asked.key])
    permit_lease(holder, Right.WRITE, asked.lease)
    if asked.prev_kv:
        permit_keys(holder, Right.READ, [asked.key])


def permit_deletion(holder: Holder, asked: Any) -> None:
    permit_range(holder, Right.WRITE, asked)
    if asked.prev_kv:
        permit_range(holder, Right.READ, asked)


def permit_txn(holder: Holder, asked: Any) -> None:
    for compare in asked.compare:
        permit_range(holder, Right.READ, compare)
    for each in [*asked.success, *asked.failure]:
        if each.request_range is not None:
            permit_range(holder, Right.READ, each.request_range)
        if each.request_put is not None:
            permit_put(holder, each.request_put)
        if each.request_delete_range is not None:
            permit_deletion(holder, each.request_delete_range)
        if each.request_txn is not None:
            permit_txn(holder, each.request_txn)


def permit_watches(holder: Holder, requests: list[Any]) -> None:
    for request in requests:
        if request.create_request is not None:
            permit_range(holder, Right.WATCH, request.create_request)

