"""What the clients ask of leases over HTTP, and what the answers are to them."""
from __future__ import annotations

import json
import os
from binascii import a2b_base64
from collections.abc import Collection
from typing import Any
from urllib.parse import quote, unquote_to_bytes

from dengine._model.types import Bytes, Item, as_bytes
from dengine._recipes.locks import Place
from dengine.client._commands.kv import Consistency, Request, check_policy
from dengine.client._connection import Answer
from dengine.errors import RequestError


def grant(ttl: float) -> Request[int]:
    """The id of a new lease."""
    return _post("/leases", {"ttl": ttl}, lambda said: int(said["id"]), once=True)


def renew(ids: Collection[int]) -> Request[list[int]]:
    """Those that have ended."""
    return _post("/leases/renew", {"ids": list(ids)}, lambda said: list(said["gone"]), once=False)


def revoke(id: int) -> Request[bool]:
    """Whether there was such a lease."""
    return Request("DELETE", f"/leases/{id}", f"Idempotency-Key: {os.urandom(16).hex()}\r\n", b"",
                   lambda answer: bool(json.loads(answer.body)["ended"]))


def look(id: int) -> Request[list[bytes] | None]:
    """The keys that are on it; None: there is no such lease."""
    def keys(answer: Answer) -> list[bytes] | None:
        said = json.loads(answer.body)
        return None if answer.status == 404 else [
            each.encode() if isinstance(each, str) else a2b_base64(each["base64"])
            for each in said["keys"]]

    return Request("GET", f"/leases/{id}", "", b"", keys)


def place(key: bytes, token: int) -> Request[Place]:
    """Where a waiter is in the queue of its lock."""
    def found(answer: Answer) -> Place:
        said = json.loads(answer.body)
        name = key[:-len("0123456789abcdef")]
        return Place(None if not said["queued"] else b"" if said["ahead"] is None
                     else name + unquote_to_bytes(said["ahead"]),
                     int(answer.headers[b"dengine-revision"]), bool(said["orphan"]))

    return Request("GET", f"/waiter?key={quote(key, safe='')}&token={token}", "", b"", found)


def page(start: int) -> Request[tuple[list[dict[str, Any]], int | None]]:
    """Leases from this id on, as the node tells them, and the id of the next page."""
    def found(answer: Answer) -> tuple[list[dict[str, Any]], int | None]:
        said = json.loads(answer.body)
        return said["leases"], said["next"]

    return Request("GET", f"/leases?start={start}", "", b"", found)


def item(key: Bytes, consistency: Consistency | None) -> Request[Item | None]:
    """All that is known of a key."""
    def found(answer: Answer) -> Item | None:
        said = json.loads(answer.body)
        if answer.status == 404:
            return None
        value = said.get("value")
        return Item(a2b_base64(said["value_base64"]) if value is None else value.encode(),
                    said["created"], said["revision"], said["version"], said["lease"],
                    said["remaining"])

    check_policy(consistency)
    name = as_bytes(key)
    if not name:
        raise RequestError("the key is empty: nothing was read; a key has 1 byte or more")
    path = f"/item/{quote(name, safe='')}" + (f"?consistency={consistency}" if consistency else "")
    return Request("GET", path, "", b"", found)


def _post(path: str, said: dict[str, Any], result: Any, *, once: bool) -> Request[Any]:
    """`once`: it is applied once, however often it is sent."""
    body = json.dumps(said).encode()
    headers = f"Content-Length: {len(body)}\r\n"
    if once:
        headers += f"Idempotency-Key: {os.urandom(16).hex()}\r\n"
    return Request("POST", path, headers, body, lambda answer: result(json.loads(answer.body)))
