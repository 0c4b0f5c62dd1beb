"""Requests for leases, lock queues and key metadata."""

from __future__ import annotations

import json
from binascii import a2b_base64
from collections.abc import Collection
from typing import Any
from urllib.parse import unquote_to_bytes

from dengine._api.backend import QueuePosition
from dengine._model.arguments import check_consistency, check_key
from dengine._model.types import Bytes, Consistency, Item
from dengine.client._commands.kv import Request, escaped, idempotency_header, member
from dengine.client._commands.ranges import bytes_in
from dengine.client._connection import Response

PATIENT = "Prefer: wait=6\r\n"


def grant(ttl: float) -> Request[int]:
    """Create a lease. The result is its id."""
    body = json.dumps({"ttl": ttl}).encode()
    return Request("POST", "/leases", idempotency_header(), body, member("id", int))


def renew(ids: Collection[int]) -> Request[list[int]]:
    """Renew leases. The result lists those that no longer exist.

    A proxy that gave up on a slow renewal would waste the lease's time, so it is asked to wait. The
    retry loop sends another attempt beside a silent one.
    """
    body = json.dumps({"ids": list(ids)}).encode()
    return Request("POST", "/leases/renew", PATIENT, body, member("gone", list))


def revoke(id: int, header: str = "") -> Request[bool]:
    """Revoke a lease. The result is whether it existed, but not after a retry without a key.

    By default there is no Idempotency-Key: a repetition is harmless, and the table may be full.
    """
    return Request("DELETE", f"/leases/{id}", header, b"", member("ended", bool))


def keys_of(id: int) -> Request[list[bytes] | None]:
    """List the keys of a lease. The result is None if the lease does not exist."""

    def keys(response: Response) -> list[bytes] | None:
        data = json.loads(response.body)
        if response.status == 404:
            return None
        return [
            each.encode() if isinstance(each, str) else a2b_base64(each["base64"])
            for each in data["keys"]
        ]

    return Request("GET", f"/leases/{id}?consistency=linearizable", "", b"", keys)


def join_lock(key: bytes, value: str, ttl: float, header: str) -> Request[tuple[int, bool]]:
    """Create a lock's key and the lease that it names. The result is that of `_join_lock`.

    Without an Idempotency-Key in `header`, a delayed attempt could take the lock after its release.
    """

    def joined(response: Response) -> tuple[int, bool]:
        data = json.loads(response.body.decode())
        return int(data["token"]), bool(data["first"])

    path = f"/waiter?key={escaped(key)}&ttl={ttl:.3f}"
    return Request("POST", path, header, value.encode(), joined)


def lock_position(key: bytes, token: int) -> Request[QueuePosition]:
    """Read a waiter's position in the queue of its lock."""

    def found(response: Response) -> QueuePosition:
        data = json.loads(response.body)
        if not data["queued"]:
            ahead = None
        elif data["ahead"] is None:
            ahead = b""
        else:
            # The node sends only the end of the key ahead, which replaces our lease's ID in ours.
            ahead = key[: -len("0123456789abcdef")] + unquote_to_bytes(data["ahead"])
        return QueuePosition(
            ahead, int(response.headers[b"Dengine-Revision"]), bool(data["orphan"])
        )

    return Request("GET", f"/waiter?key={escaped(key)}&token={token}", "", b"", found)


def page(start: int) -> Request[tuple[list[dict[str, Any]], int | None]]:
    """List leases from the id `start`. The result includes the start of the next page."""

    def found(response: Response) -> tuple[list[dict[str, Any]], int | None]:
        data = json.loads(response.body)
        return data["leases"], data["next"]

    return Request("GET", f"/leases?start={start}", "", b"", found)


def item(key: Bytes, consistency: Consistency | None) -> Request[Item | None]:
    """Read a key's value and metadata."""

    def found(response: Response) -> Item | None:
        data = json.loads(response.body)
        if response.status == 404:
            return None
        return Item(
            bytes_in(data, "value"),
            data["created"],
            data["revision"],
            data["version"],
            data["lease"],
            data["remaining"],
        )

    check_consistency(consistency)
    name = check_key(key)
    path = f"/item/{escaped(name)}" + (f"?consistency={consistency}" if consistency else "")
    return Request("GET", path, "", b"", found, is_eventual=consistency == "eventual")
