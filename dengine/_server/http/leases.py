"""/leases: grant, renew, inspect and revoke leases. /item/KEY: a key with its metadata."""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Any, TypedDict
from urllib.parse import unquote_to_bytes

import msgspec

from dengine._core.calls import leases
from dengine._core.calls.engine import LocalEngine
from dengine._core.http.access import Caller, Permission
from dengine._core.http.body import without_bom
from dengine._model.arguments import check_ttl
from dengine._model.types import Consistency
from dengine._security.permissions import authorize
from dengine._server import gate, node_api
from dengine._server.http.handler import (
    Request,
    Response,
    abbreviated,
    consistency,
    idempotency_key,
    number,
    problem_response,
    text_of,
)
from dengine._server.lease_permissions import forbidden_lease, renew_leases, revoke_lease
from dengine.errors import RequestError

PAGE = 1000  # leases per response if no limit is given
MAX_PAGE = 10_000
LEASE_BYTES = 64  # about what a lease takes in a page, or a key in a lease


class BinaryKey(TypedDict):
    """A key that is not UTF-8."""

    base64: str


class LeaseInfo(msgspec.Struct):
    """A lease and its keys. Times are in seconds; a key that is not UTF-8 is {"base64": ...}."""

    id: int
    ttl: float
    remaining: float
    keys: list[str | BinaryKey]


class LeaseSummary(msgspec.Struct):
    """A lease and the number of its keys. Times are in seconds."""

    id: int
    ttl: float
    remaining: float
    count: int


class LeasePage(msgspec.Struct):
    """Leases in order of ID. `next` is the `start` of the next page, or null on the last one."""

    leases: list[LeaseSummary]
    next: int | None


class Renewal(msgspec.Struct):
    """The number of leases renewed, and the IDs that no longer exist or are not permitted."""

    renewed: int
    gone: list[int]


class Revocation(msgspec.Struct):
    """Whether the lease existed."""

    ended: bool


class Leases:
    """Handlers for /leases and /item. They raise dengine errors; see `with_problems`."""

    def __init__(self, engine: LocalEngine) -> None:
        self.engine = engine

    async def grant(self, request: Request) -> Response:
        request.parameters()
        ttl = check_ttl(fields(request, "ttl")["ttl"])
        id = await leases.grant(
            self.engine, round(ttl * 1000), idempotency=idempotency_key(request)
        )
        return self.respond(LeaseInfo(id, ttl, ttl, []))

    async def renew(self, request: Request) -> Response:
        """Renew leases. This is always safe to retry, so Idempotency-Key is ignored."""
        request.parameters()
        ids = fields(request, "ids")["ids"]
        if not isinstance(ids, list) or not all(ids := [*map(lease_id, ids)]):
            raise RequestError(
                'ids must be a list of lease IDs; send {"ids": [N, …]} with the '
                "IDs returned by POST /leases"
            )
        # Clients renew all their leases at once, so one forbidden lease must not fail the others.
        gone, denied = await renew_leases(self.engine, request.caller, ids)
        if denied and len(denied) == len(ids):
            raise forbidden_lease(request.caller, Permission.WRITE, denied[0])
        gone += denied
        return self.respond(Renewal(len(ids) - len(gone), gone))

    async def get(self, request: Request) -> Response:
        params = request.raw_parameters("consistency")
        found = await read_lease(self.engine, request.caller, id_of(request), consistency(params))
        if found is None:
            return missing("lease", self.engine)
        id, ttl, left, keys = found
        return self.respond(LeaseInfo(id, seconds(ttl), seconds(left), [text(key) for key in keys]))

    async def revoke(self, request: Request) -> Response:
        request.parameters()
        ended = await revoke_lease(
            self.engine, request.caller, id_of(request), idempotency_key(request)
        )
        return self.respond(Revocation(ended))

    async def all(self, request: Request) -> Response:
        params = {
            name: value
            for name, value in request.raw_parameters("start", "limit", "consistency").items()
            if value
        }
        start = number("start", params, 2**63 - 1) or 1
        limit = number("limit", params, MAX_PAGE)
        limit = PAGE if limit is None else limit
        await gate.read(self.engine, consistency(params), lambda _: limit * LEASE_BYTES)
        found = await leases.leases(self.engine, start - 1, limit + 1, consistency="eventual")
        summaries = [
            LeaseSummary(id, seconds(ttl), seconds(left), count) for id, ttl, left, count in found
        ]
        next_id = summaries[limit].id if len(summaries) > limit else None
        return self.respond(LeasePage(summaries[:limit], next_id))

    async def item(self, request: Request) -> Response:
        params = request.raw_parameters("consistency")
        key = unquote_to_bytes(request.path.removeprefix("/item/"))
        if not key:
            raise RequestError("key must not be empty; use /item/KEY")
        authorize(request.caller, "get", key)
        await gate.row(self.engine, consistency(params), key)
        found = await leases.item(self.engine, key, consistency="eventual")
        if found is None:
            return missing("key", self.engine)
        value, created, changed, version, lease, left = found
        return self.respond(
            {
                **text_of("key", key),
                **text_of("value", value),
                "revision": changed,
                "created": created,
                "version": version,
                "lease": lease,
                "remaining": None if left is None else seconds(left),
            }
        )

    def respond(self, value: object) -> Response:
        return Response(msgspec.json.encode(value), headers=revision(self.engine))


async def read_lease(
    engine: LocalEngine, caller: Caller, id: int, consistency: Consistency | None
) -> tuple[int, int, int, list[bytes]] | None:
    """Return what `leases.lease` does, or raise AccessError."""
    await node_api.pin(engine, consistency)
    summaries = await leases.leases(engine, id - 1, 1, consistency="eventual")
    await gate.admit(sum(count * LEASE_BYTES for each, _, _, count in summaries if each == id))
    found = await leases.lease(engine, id, consistency="eventual")
    if found is not None:
        _, _, _, keys = found
        if not all(caller.may(Permission.READ, key) for key in keys):
            raise forbidden_lease(caller, Permission.READ, id)
    return found


def revision(engine: LocalEngine) -> dict[str, str]:
    """Return the Dengine-Revision header, by which clients recognize a node's response."""
    return {"Dengine-Revision": str(node_api.revision(engine))}


def missing(what: str, engine: LocalEngine) -> Response:
    return problem_response(f"There is no such {what}.", f"{what}_not_found", 404, revision(engine))


def id_of(request: Request) -> int:
    name = request.path.rpartition("/")[2]
    if not re.fullmatch("[0-9]{1,19}", name) or not 0 < int(name) < 2**63:
        raise RequestError(
            f"invalid lease ID {abbreviated(name.encode())}; use the ID returned by POST /leases"
        )
    return int(name)


def lease_id(value: object) -> int:
    """Return the lease ID that a JSON value stands for, or 0. In JSON, 3.0 is the number 3."""
    id = int(value) if type(value) is float and value.is_integer() else value
    return id if type(id) is int and 0 < id < 2**63 else 0


def fields(request: Request, *names: str, **defaults: object) -> dict[str, Any]:
    """Parse the body as a JSON object with exactly these fields, or raise RequestError."""
    names += (*defaults,)
    expected = "{" + ", ".join(f'"{name}": …' for name in names) + "}"
    try:
        body = msgspec.json.decode(without_bom(request.body))
    except (ValueError, RecursionError) as error:
        raise RequestError(f"the body is not valid JSON: {error}; send {expected}") from None
    if not isinstance(body, dict) or {*defaults, *body} != {*names}:
        raise RequestError(f"the body must be {expected}, with no other fields")
    return defaults | body


def seconds(ms: int) -> float:
    return ms // 1000 if ms % 1000 == 0 else ms / 1000


def text(key: bytes) -> str | BinaryKey:
    """Return the key as a string if it is UTF-8, else as an object with its base64."""
    try:
        return key.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(key).decode()}
