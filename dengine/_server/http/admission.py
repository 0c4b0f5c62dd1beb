"""Who may use which path of the HTTP ports, and which keys: what handlers ask before they answer.

Requests for single keys are looked at by compiled code (_core/http/access), by the same rules. Who
somebody is, dengine/_security/tokens.py knows. Without access control whoever reaches a port may do all.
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

ANYBODY, KNOWN = 0, -1  # beside the rights: no token is needed; any token will do
# By path, or by what is above it. The handlers of the application port look at the keys that are
# asked for; what is not here needs the right admin on the health port, and a token on the others.
NEEDS = {
    "/primary": ANYBODY, "/replica": ANYBODY, "/ready": ANYBODY, "/health": ANYBODY,
    "/openapi.json": ANYBODY, "/version": ANYBODY, "/v3/auth/authenticate": ANYBODY,
    "/": KNOWN, "/page/": KNOWN, "/metrics": KNOWN, "/admin/members": KNOWN, "/admin/status": KNOWN,
    "/limits": KNOWN, "/admin/snapshot": Right.BACKUP,
}  # fmt: skip
BARRIER_S = 1.0  # for a token that this node may not know yet
WRITES = ("put", "delete", "delete_range", "add")  # steps of a transaction; the others read


class Admission:
    """Of one node. `gate` has its reads, `own` is the hash of its operator's token. `eventual`: so
    it reads where a request does not say it."""

    def __init__(self, gate: Gate, own: bytes, *, eventual: bool = False) -> None:
        self.gate = gate
        self.own = own
        self.eventual = eventual
        self.guard = Guard(gate.driver, self.holder_of, names_of, self.refuse)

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
        """The handler for those only who may use this path."""
        needed = self.needed(path, otherwise)

        async def admit(request: Request) -> Answer | Problem:
            if needed != ANYBODY:
                # On the health port an operator has to see a node that has no leader.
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
        """Returns who asks, for any port: a Holder without a name if the cluster does not know him,
        and None if this node cannot tell, as it has no leader. `stale`: the request may be answered
        by the tokens that this node knows, even if some were revoked since."""
        if not (self.guard.sure or stale or await self.confirm()):
            return None
        holder = request.who()
        token = token_of(request)
        if holder.name or token is None or fault_in(token) or is_operator(token):
            return holder
        return request.who() if await self.confirm() else None      # the token may be a new one

    def reads_old(self, request: Request) -> bool:
        """What this node has, whatever the others know by now."""
        if request.method not in ("GET", "HEAD"):
            return False
        said = [part for part in request.query.split("&") if part.startswith("consistency=")]
        return said == ["consistency=eventual"] if said else self.eventual

    async def confirm(self) -> bool:
        """Has this node heard of all changes of tokens? It may have been cut off."""
        doubts = self.guard.doubts
        try:
            async with asyncio.timeout(BARRIER_S):
                await self.gate.pin(consistency="linearizable")
        except (Error, TimeoutError):
            return False
        self.guard.confirm(doubts)
        return True

    async def refuse(self, reply: Reply) -> None:
        """Answers a request for a key whose token this node did not know when it came."""
        async def answer(request: Request) -> Answer | Problem:
            holder = await self.identify(request, stale=True)
            if holder is None:
                return no_leader(request)
            return heard_late(request) if holder.name else unknown(request)

        said = {} if reply.authorization is None else {
            "authorization": reply.authorization.decode("latin-1")}
        await respond(answer, Request("", "", "", said, b"", reply.holder, reply.who), reply)


def token_of(request: Request) -> str | None:
    said = request.headers.get("authorization")
    return None if said is None else token_in(said.encode("latin-1"))


def is_operator(token: str) -> bool:
    """Returns whether it is from the admin.token of a node, and so unknown to all others."""
    return token.startswith(f"{OWN}.")


def unknown(request: Request) -> Answer | Problem:
    """Returns the 401 for somebody whom the cluster does not know."""
    token = token_of(request)
    if token is None:
        return Problem.NO_TOKEN
    if fault := fault_in(token):
        return unauthorized(fault)
    if is_operator(token):
        return unauthorized(
            "this is the admin.token of another node, or from before a restart: such a token is "
            "valid only on its own node. `dengine token new NAME --admin` makes one for all nodes")
    return unauthorized(f"the nodes do not know the token {token.partition('.')[0]}, or not with "
                        "this secret: it was revoked, or belongs to another cluster")


def no_leader(request: Request) -> Problem:
    """For whoever is to ask again, or another node."""
    return Problem.NO_LEADER if request.method in ("GET", "HEAD") else Problem.PROPOSED_NOTHING


def heard_late(request: Request) -> Answer:
    """It is known by now: there is nothing to wait for."""
    row = OUTCOMES[no_leader(request).name]
    return refusal(f"{row.detail('this node heard of the token only now')}.", row.code, row.http,
                   {"Retry-After": "0"})


def unauthorized(why: str) -> Answer:
    row = OUTCOMES["NO_TOKEN"]
    name, value = row.headers.strip().split(": ", 1)
    return refusal(f"{row.detail(why)}.", row.code, row.http, {name: value})


def names_of(transport: asyncio.BaseTransport) -> tuple[str, ...]:
    """What the certificate of a client calls its owner."""
    said: Mapping[str, Any] = transport.get_extra_info("peercert") or {}
    common = [value for part in said.get("subject", ()) for name, value in part
              if name == "commonName"]
    names = [*common, *(name for _, name in said.get("subjectAltName", ()))]
    return tuple(dict.fromkeys(name for name in names if name))


# --------------------------------------------------------------------------------- what is asked
def permit(holder: Holder, right: int, prefix: bytes = b"", start: bytes = b"",
           end: bytes | None = b"") -> None:
    """Raises AccessError, unless he may do this to all keys of the range."""
    low, high = max(prefix, start), behind(prefix)
    if end and (high is None or end < high):
        high = end
    if not holder.may_all(right, low, high):
        end_text = "the end" if high is None else quoted(high)
        raise forbidden(holder, right, f"the keys from {quoted(low)} to {end_text}"
                        if low or high else "all keys")


def permit_keys(holder: Holder, right: int, keys: Iterable[bytes]) -> None:
    """Raises AccessError, unless he may do this to each of them."""
    for key in keys:
        if not holder.may(right, key):
            raise forbidden(holder, right, quoted(key))


def permit_some(holder: Holder, right: int) -> None:
    """Raises AccessError, unless he may do this to any key."""
    if not holder.rights & (right | Right.ADMIN):
        raise forbidden(holder, right)


def permit_lease(holder: Holder, right: int, id: int) -> None:
    """Raises AccessError, unless he may do this to every key on the lease. To renew a lease, to end
    it and to put a key on it take WRITE."""
    permit_some(holder, right)
    if 0 < id < 2**63 and not holder.may_lease(right, id):
        raise forbidden_lease(holder, right, id)


async def permit_lease_now(gate: Gate, holder: Holder, right: int, id: int) -> None:
    """Like `permit_lease`, but first waits for the keys that other nodes have put on the lease."""
    permit_some(holder, right)
    if not holder.may_all(right, b"", None):
        await gate.pin(consistency="linearizable")
        permit_lease(holder, right, id)


def permit_steps(holder: Holder, compare: Any, then: Any, otherwise: Any) -> None:
    """Raises AccessError, unless he may do all that a transaction says, whatever comes of it. The
    transaction is known to be a valid one."""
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
            if name == "add":  # it gives the number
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
    """Does not name the keys of the lease: the caller may not know them."""
    return forbidden(holder, right, f"the keys of lease {id}")


def forbidden(holder: Holder, right: int, what: str = "") -> AccessError:
    error = failure("FORBIDDEN", what=holder.lacks(right, what))
    assert isinstance(error, AccessError)
    return error
