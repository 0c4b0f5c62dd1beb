"""/leases: to make, renew, look at and end leases; /item/KEY: all that is known of a key.

It decides what the JSON of both says. When a lease is renewed is its holder's.
"""
from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote_to_bytes

import msgspec

from dengine._core.calls import leases
from dengine._core.calls.engine import Gate
from dengine._core.http.access import Right
from dengine._core.http.response import Problem
from dengine._recipes.leases import check_ttl
from dengine._server.http.admission import (
    forbidden_lease,
    permit,
    permit_keys,
    permit_lease_now,
    permit_some,
)
from dengine._server.http.handler import Answer, Request, once, refusal, refused
from dengine._server.http.ranges import consistency, number, shown, text_of
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._server.http.routes import Table

PAGE = 1000                 # leases of one answer, if no limit is given
MOST = 10_000
Handle = Callable[[Request], Awaitable[Answer]]


class Leases:
    """The handlers."""

    def __init__(self, gate: Gate) -> None:
        self.gate = gate

    def routes(self) -> Table:
        return {
            "/leases": {"GET": answered(self.all), "POST": answered(self.make)},
            "/leases/renew": {"POST": answered(self.renew), "*": only_post},
            "/leases/": {"GET": answered(self.look), "DELETE": answered(self.end)},
            "/item/": {"GET": answered(self.item)},
        }

    async def make(self, request: Request) -> Answer:
        request.parameters()
        permit_some(request.holder, Right.WRITE)
        ttl = check_ttl(fields(request, "ttl")["ttl"])
        id = await leases.grant(self.gate, round(ttl * 1000), once=once(request))
        return self.told({"id": id, "ttl": ttl, "remaining": ttl, "keys": []})

    async def renew(self, request: Request) -> Answer:
        """No write: it may be sent again, and its Idempotency-Key is not looked at."""
        request.parameters()
        permit_some(request.holder, Right.WRITE)
        ids = fields(request, "ids")["ids"]
        if isinstance(ids, list):               # in JSON, 3.0 is the number 3
            ids = [int(id) if type(id) is float and id.is_integer() else id for id in ids]
        if not isinstance(ids, list) or not all(
                type(id) is int and 0 < id < 2**63 for id in ids):
            raise RequestError("ids is no list of ids of leases: none was renewed; send "
                               '{"ids": [N, …]}, with the numbers that POST /leases gave')
        # A client renews all its leases at once: one that it may not renew must not cost the rest.
        own = ids
        foreign: list[int] = []
        if not request.holder.may_all(Right.WRITE, b"", None):
            own = []
            for id in ids:
                (own if request.holder.may_lease(Right.WRITE, id) else foreign).append(id)
        if foreign and not own:
            raise forbidden_lease(request.holder, Right.WRITE, foreign[0])
        gone = await leases.renew(self.gate, own) + foreign
        return self.told({"renewed": len(ids) - len(gone), "gone": gone})

    async def look(self, request: Request) -> Answer:
        said = {name: value for name, value in request.raw_parameters("consistency").items()}
        permit_some(request.holder, Right.READ)
        found = await leases.lease(self.gate, id_of(request), consistency=consistency(said))
        if found is None:
            return missing("lease", self.gate)
        id, ttl, left, keys = found
        if not all(request.holder.may(Right.READ, key) for key in keys):
            raise forbidden_lease(request.holder, Right.READ, id)
        return self.told({"id": id, "ttl": seconds(ttl), "remaining": seconds(left),
                          "keys": [text(key) for key in keys]})

    async def end(self, request: Request) -> Answer:
        request.parameters()
        await permit_lease_now(self.gate, request.holder, Right.WRITE, id_of(request))
        ended = await leases.revoke(self.gate, id_of(request), once=once(request))
        return self.told({"ended": ended})

    async def all(self, request: Request) -> Answer:
        said = {name: value for name, value in request.raw_parameters(
            "start", "limit", "consistency").items() if value}
        permit(request.holder, Right.READ)
        start = number("start", said, 2**63 - 1) or 1
        limit = number("limit", said, MOST)
        limit = PAGE if limit is None else limit
        found = await leases.leases(self.gate, start - 1, limit + 1, consistency=consistency(said))
        return self.told({
            "leases": [{"id": id, "ttl": seconds(ttl), "remaining": seconds(left), "count": count}
                       for id, ttl, left, count in found[:limit]],
            "next": found[limit][0] if len(found) > limit else None})

    async def item(self, request: Request) -> Answer:
        said = request.raw_parameters("consistency")
        key = unquote_to_bytes(request.path.removeprefix("/item/"))
        if not key:
            raise RequestError("the key is empty: nothing was read; name one, /item/KEY")
        permit_keys(request.holder, Right.READ, [key])
        found = await leases.item(self.gate, key, consistency=consistency(said))
        if found is None:
            return missing("key", self.gate)
        value, created, changed, version, lease, left = found
        return self.told({**text_of("key", key), **text_of("value", value), "revision": changed,
                          "created": created, "version": version, "lease": lease,
                          "remaining": None if left is None else seconds(left)})

    def told(self, what: dict[str, Any]) -> Answer:
        return Answer(msgspec.json.encode(what), headers=revision(self.gate))


def only_post(_: Request) -> Answer:
    return refusal("This path takes POST. Nothing was changed. Use that.", "method_not_allowed",
                   405, {"Allow": "POST"})


def revision(gate: Gate) -> dict[str, str]:
    """The header by which clients know an answer of a node."""
    return {"Dengine-Revision": str(gate.driver.core.kv.revision)}


def missing(what: str, gate: Gate) -> Answer:
    return refusal(f"There is no such {what}.", f"{what}_not_found", 404, revision(gate))


def answered(handle: Handle) -> Handle:
    """With the problem that each error is."""
    async def run(request: Request) -> Answer | Problem:
        try:
            return await handle(request)
        except Error as error:
            return refused(error, "bad_lease")

    return run  # type: ignore[return-value]


def id_of(request: Request) -> int:
    name = request.path.rpartition("/")[2]
    if not re.fullmatch("[0-9]{1,19}", name) or not 0 < int(name) < 2**63:
        raise RequestError(f"{shown(name.encode())} is no id of a lease: nothing was changed; use "
                           "the number that POST /leases gave")
    return int(name)


def fields(request: Request, *names: str) -> dict[str, Any]:
    """Of a JSON object that has just these."""
    wanted = "{" + ", ".join(f'"{name}": …' for name in names) + "}"
    try:
        said = msgspec.json.decode(request.body)
    except (ValueError, RecursionError) as error:
        raise RequestError(f"the body is no JSON, {error}: nothing was changed; send {wanted}"
                           ) from None
    if not isinstance(said, dict) or {*said} != {*names}:
        raise RequestError(f"the body is not {wanted}: nothing was changed; send that, and nothing "
                           "else")
    return said


def seconds(ms: int) -> float:
    return ms // 1000 if ms % 1000 == 0 else ms / 1000


def text(key: bytes) -> str | dict[str, str]:
    """As text where it is UTF-8."""
    try:
        return key.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(key).decode()}
