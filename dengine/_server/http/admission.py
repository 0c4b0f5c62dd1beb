"""Access control for Python handlers: the permissions needed for each path and key.

Compiled code (_core/http/access.pyx) applies the same rules to single-key requests. Tokens are
looked up in dengine/_security/tokens.py. With access control off, every request is allowed.
"""
from __future__ import annotations

import asyncio
import hmac
from collections.abc import Iterable, Mapping
from dataclasses import replace
from inspect import isawaitable
from typing import TYPE_CHECKING, Any

from dengine._core.http.access import Guard, Holder, Right, behind, quoted
from dengine._core.http.response import Problem
from dengine._model.outcomes import OUTCOMES, failure
from dengine._security.tokens import OPERATOR, OWN, fault_in, hashed, holder_of, token_in
from dengine._server.http.handler import Answer, Handler, Request, refusal, refused
from dengine._server.http.respond import respond
from dengine.errors import AccessError, Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate
    from dengine._core.http.server import Reply

ANYBODY, KNOWN = 0, -1  # in addition to the permissions: no token needed; any valid token
# By path or parent path. Other paths need the admin permission on the health port, and a valid
# token on the other ports, whose handlers then check the keys involved.
NEEDS = {
    "/primary": ANYBODY, "/replica": ANYBODY, "/ready": ANYBODY, "/health": ANYBODY,
    "/openapi.json": ANYBODY, "/version": ANYBODY, "/v3/auth/authenticate": ANYBODY,
    "/": KNOWN, "/page/": KNOWN, "/metrics": KNOWN, "/admin/members": KNOWN, "/admin/status": KNOWN,
    "/limits": KNOWN, "/admin/snapshot": Right.BACKUP,
}  # fmt: skip
BARRIER_S = 1.0  # timeout of the read that refreshes the token records
WRITES = ("put", "delete", "delete_range", "add")  # transaction operations; the others are reads


class Admission:
    """A node's access control. `operator_hash` is the hash of its operator token, and `eventual` is
    whether reads default to eventual consistency."""

    def __init__(self, gate: Gate, own: bytes, *, eventual: bool = False) -> None:
        self.gate = gate
        self.own = own
        self.eventual = eventual
        self.guard = Guard(gate.turn, self.holder_of, names_of, self.on_unknown)

    def holder_of(self, records: dict[bytes, bytes], authorization: bytes | None,
                  certificate: tuple[str, ...]) -> Holder:
        if authorization is not None and hmac.compare_digest(
                self.own, hashed(token_in(authorization))):
            return OPERATOR
        return holder_of(records, authorization, certificate)

    def needed(self, path: str, otherwise: int) -> int:
        return NEEDS.get(path, NEEDS.get(path[:path.rfind("/") + 1], otherwise)
                         if path.count("/") > 1 else otherwise)

    def before(self, path: str, handler: Handler, otherwise: int) -> Handler:
        """Wrap the handler with the check that this path requires."""
        needed = self.needed(path, otherwise)

        async def admit(request: Request) -> Answer | Problem:
            if needed != ANYBODY:
                # On the health port, an operator must be able to inspect a node without a leader.
                holder = await self.identify(
                    request, stale=otherwise == Right.ADMIN or self.reads_old(request))
                if holder is None:
                    return no_leader(request)
                if not holder.name:
                    return unknown(request)
                request = replace(request, holder=holder)
            if needed > 0 and not request.holder.may_all(needed, b"", None):
                return refused(forbidden(request.holder, needed), "forbidden")
            answer = handler(request)
            if isawaitable(answer):
                answer = await answer
            return answer

        return admit

    async def identify(self, request: Request, *, stale: bool) -> Holder | None:
        """Return the caller, whose name is empty if it is unknown, or None if the node cannot tell
        because it has no leader. With `stale`, the local token records are good enough, even though
        they may miss recent revocations."""
        if not (self.guard.sure or stale or await self.confirm()):
            return None
        holder = request.who()
        token = token_of(request)
        if holder.name or token is None or fault_in(token) or is_operator(token):
            return holder
        return request.who() if await self.confirm() else None      # the token may be new

    def reads_old(self, request: Request) -> bool:
        """Return whether the request is a read with eventual consistency."""
        if request.method not in ("GET", "HEAD"):
            return False
        given = [part for part in request.query.split("&") if part.startswith("consistency=")]
        return given == ["consistency=eventual"] if given else self.eventual

    async def confirm(self) -> bool:
        """Refresh the token records with a linearizable read. Return whether it succeeded."""
        doubts = self.guard.doubts
        try:
            async with asyncio.timeout(BARRIER_S):
                await self.gate.pin(consistency="linearizable")
        except (Error, TimeoutError):
            return False
        self.guard.confirm(doubts)
        return True

    async def on_unknown(self, reply: Reply) -> None:
        """Respond to a single-key request whose token was unknown here when it arrived."""
        async def handler(request: Request) -> Answer | Problem:
            holder = await self.identify(request, stale=True)
            if holder is None:
                return no_leader(request)
            return heard_late(request) if holder.name else unknown(request)

        headers = {} if reply.authorization is None else {
            "authorization": reply.authorization.decode("latin-1")}
        await respond(handler, Request("", "", "", headers, b"", reply.holder, reply.who), reply)


def token_of(request: Request) -> str | None:
    header = request.headers.get("authorization")
    return None if header is None else token_in(header.encode("latin-1"))


def is_operator(token: str) -> bool:
    """Return whether this is some node's admin.token, which other nodes do not accept."""
    return token.startswith(f"{OWN}.")


def unknown(request: Request) -> Answer | Problem:
    """Return the 401 response for an unknown caller."""
    token = token_of(request)
    if token is None:
        return Problem.NO_TOKEN
    if fault := fault_in(token):
        return unauthorized(fault)
    if is_operator(token):
        return unauthorized(
            "this admin.token is from another node or from before a restart; it is valid only on "
            "its own node. Create a cluster-wide token with `dengine token new NAME --admin`")
    return unauthorized(f"unknown token {token.partition('.')[0]} or wrong secret: it was revoked, "
                        "or belongs to another cluster")


def no_leader(request: Request) -> Problem:
    """Return the problem that tells the client to retry, here or on another node."""
    return Problem.NO_LEADER if request.method in ("GET", "HEAD") else Problem.PROPOSED_NOTHING


def heard_late(request: Request) -> Answer:
    """Ask for an immediate retry, because the token has now replicated to this node."""
    row = OUTCOMES[no_leader(request).name]
    return refusal(f"{row.detail('the token has only just reached this node')}.", row.code, row.http,
                   {"Retry-After": "0"})


def unauthorized(why: str) -> Answer:
    row = OUTCOMES["NO_TOKEN"]
    name, value = row.headers.strip().split(": ", 1)
    return refusal(f"{row.detail(why)}.", row.code, row.http, {name: value})


def names_of(transport: asyncio.BaseTransport) -> tuple[str, ...]:
    """Return the common names and alternative names in the client's certificate."""
    certificate: Mapping[str, Any] = transport.get_extra_info("peercert") or {}
    common = [value for part in certificate.get("subject", ()) for name, value in part
              if name == "commonName"]
    names = [*common, *(name for _, name in certificate.get("subjectAltName", ()))]
    return tuple(dict.fromkeys(name for name in names if name))


# ----------------------------------------------------------------------------- permission checks
def permit(holder: Holder, right: int, prefix: bytes = b"", start: bytes = b"",
           end: bytes | None = b"") -> None:
    """Raise AccessError unless the caller has the permission on the whole range."""
    low, high = max(prefix, start), behind(prefix)
    if end and (high is None or end < high):
        high = end
    if not holder.may_all(right, low, high):
        end_text = "the end" if high is None else quoted(high)
        raise forbidden(holder, right, f"the keys from {quoted(low)} to {end_text}"
                        if low or high else "all keys")


def permit_keys(holder: Holder, right: int, keys: Iterable[bytes]) -> None:
    """Raise AccessError unless the caller has the permission on each of the keys."""
    for key in keys:
        if not holder.may(right, key):
            raise forbidden(holder, right, quoted(key))


def permit_some(holder: Holder, right: int) -> None:
    """Raise AccessError unless the caller has the permission on at least some keys."""
    if not holder.rights & (right | Right.ADMIN):
        raise forbidden(holder, right)


def permit_lease(holder: Holder, right: int, id: int) -> None:
    """Raise AccessError unless the caller has the permission on every key attached to the lease.
    Renewing a lease, revoking it and attaching a key to it need WRITE."""
    permit_some(holder, right)
    if 0 < id < 2**63 and not holder.may_lease(right, id):
        raise forbidden_lease(holder, right, id)


async def permit_lease_now(gate: Gate, holder: Holder, right: int, id: int) -> None:
    """Like `require_lease`, but first catch up on keys attached through other nodes."""
    permit_some(holder, right)
    if not holder.may_all(right, b"", None):
        await gate.pin(consistency="linearizable")
        permit_lease(holder, right, id)


def permit_steps(holder: Holder, compare: Any, then: Any, otherwise: Any) -> None:
    """Raise AccessError unless the caller may run every comparison and both branches. The
    transaction must already have been validated."""
    if holder.rights & Right.ADMIN:
        return
    for each in compare or ():
        permit_step(holder, Right.READ, each)
    for step in [*(then or ()), *(otherwise or ())]:
        (name, fields), = step.items()
        if name == "txn":
            permit_steps(holder, *(fields.get(part) for part in ("compare", "then", "otherwise")))
        else:
            permit_step(holder, Right.WRITE if name in WRITES else Right.READ, fields)
            if name == "add":  # returns the resulting value
                permit_step(holder, Right.READ, fields)
            if fields.get("lease") is not None:
                permit_lease(holder, Right.WRITE, fields["lease"])


def permit_step(holder: Holder, right: int, fields: Mapping[str, Any]) -> None:
    said = {name: value.encode() if isinstance(value, str) else bytes(value)
            for name in ("key", "prefix", "start", "end")
            if (value := fields.get(name)) is not None}
    if "key" in said:
        permit_keys(holder, right, [said["key"]])
    else:
        permit(holder, right, **said)


def forbidden_lease(holder: Holder, right: int, id: int) -> AccessError:
    """Return the error for a lease, without naming its keys, which the caller may not see."""
    return forbidden(holder, right, f"the keys of lease {id}")


def forbidden(holder: Holder, right: int, what: str = "") -> AccessError:
    error = failure("FORBIDDEN", what=holder.lacks(right, what))
    assert isinstance(error, AccessError)
    return error
