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

from dengine._core.http.access import Caller, Guard, Permission, prefix_end, quoted
from dengine._core.http.response import Problem
from dengine._model.outcomes import OUTCOMES, failure
from dengine._security.callers import OPERATOR, find_caller, parse_authorization
from dengine._security.tokens import OPERATOR_NAME, hashed, token_error
from dengine._server.http.handler import (
    Handler,
    Request,
    Response,
    error_response,
    problem_response,
)
from dengine._server.http.respond import respond
from dengine.errors import AccessError, Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.http.server import ResponseWriter

PUBLIC, ANY_TOKEN = 0, -1  # in addition to the permissions: no token needed; any valid token
# By path or parent path. Other paths need the admin permission on the health port, and a valid
# token on the other ports, whose handlers then check the keys involved.
REQUIRED = {
    "/primary": PUBLIC, "/replica": PUBLIC, "/ready": PUBLIC, "/health": PUBLIC,
    "/openapi.json": PUBLIC, "/version": PUBLIC, "/v3/auth/authenticate": PUBLIC,
    "/": ANY_TOKEN, "/page/": ANY_TOKEN, "/metrics": ANY_TOKEN, "/admin/members": ANY_TOKEN,
    "/admin/status": ANY_TOKEN, "/limits": ANY_TOKEN, "/admin/snapshot": Permission.BACKUP,
}  # fmt: skip
BARRIER_S = 1.0  # timeout of the read that refreshes the token records
WRITES = ("put", "delete", "delete_range", "add", "touch")  # other transaction operations read


class Admission:
    """A node's access control. `operator_hash` is the hash of its operator token, and `eventual` is
    whether reads default to eventual consistency."""

    def __init__(self, engine: EngineBase, operator_hash: bytes, *, eventual: bool = False) -> None:
        self.engine = engine
        self.operator_hash = operator_hash
        self.eventual = eventual
        self.guard = Guard(engine.driver, self.find_caller, names_of, self.on_unknown)

    def find_caller(self, records: dict[bytes, bytes], authorization: bytes | None,
                    certificate: tuple[str, ...]) -> Caller:
        if authorization is not None and hmac.compare_digest(
                self.operator_hash, hashed(parse_authorization(authorization))):
            return OPERATOR
        return find_caller(records, authorization, certificate)

    def required(self, path: str, default: int) -> int:
        return REQUIRED.get(path, REQUIRED.get(path[:path.rfind("/") + 1], default)
                            if path.count("/") > 1 else default)

    def protect(self, path: str, handler: Handler, default: int) -> Handler:
        """Wrap the handler with the check that this path requires."""
        required = self.required(path, default)

        async def admit(request: Request) -> Response | Problem:
            if required != PUBLIC:
                # On the health port, an operator must be able to inspect a node without a leader.
                caller = await self.identify(
                    request, stale=default == Permission.ADMIN or self.is_stale_read(request))
                if caller is None:
                    return no_leader(request)
                if not caller.name:
                    return unknown(request)
                request = replace(request, caller=caller)
            if required > 0 and not request.caller.may_all(required, b"", None):
                return error_response(forbidden(request.caller, required), "forbidden")
            response = handler(request)
            if isawaitable(response):
                response = await response
            return response

        return admit

    async def identify(self, request: Request, *, stale: bool) -> Caller | None:
        """Return the caller, whose name is empty if it is unknown, or None if the node cannot tell
        because it has no leader. With `stale`, the local token records are good enough, even though
        they may miss recent revocations."""
        if not (self.guard.is_current or stale or await self.confirm()):
            return None
        caller = request.current_caller()
        token = token_of(request)
        if caller.name or token is None or token_error(token) or is_operator(token):
            return caller
        return request.current_caller() if await self.confirm() else None  # the token may be new

    def is_stale_read(self, request: Request) -> bool:
        """Return whether the request is a read with eventual consistency."""
        if request.method not in ("GET", "HEAD"):
            return False
        given = [part for part in request.query.split("&") if part.startswith("consistency=")]
        return given == ["consistency=eventual"] if given else self.eventual

    async def confirm(self) -> bool:
        """Refresh the token records with a linearizable read. Return whether it succeeded."""
        epoch = self.guard.epoch
        try:
            async with asyncio.timeout(BARRIER_S):
                await self.engine.pin(consistency="linearizable")
        except (Error, TimeoutError):
            return False
        self.guard.confirm(epoch)
        return True

    async def on_unknown(self, writer: ResponseWriter) -> None:
        """Respond to a single-key request whose token was unknown here when it arrived."""
        async def handler(request: Request) -> Response | Problem:
            caller = await self.identify(request, stale=True)
            if caller is None:
                return no_leader(request)
            return retry_now(request) if caller.name else unknown(request)

        headers = {} if writer.authorization is None else {
            "authorization": writer.authorization.decode("latin-1")}
        request = Request("", "", "", headers, b"", writer.caller, writer.current_caller)
        await respond(handler, request, writer)


def token_of(request: Request) -> str | None:
    header = request.headers.get("authorization")
    return None if header is None else parse_authorization(header.encode("latin-1"))


def is_operator(token: str) -> bool:
    """Return whether this is some node's admin.token, which other nodes do not accept."""
    return token.startswith(f"{OPERATOR_NAME}.")


def unknown(request: Request) -> Response | Problem:
    """Return the 401 response for an unknown caller."""
    token = token_of(request)
    if token is None:
        return Problem.NO_TOKEN
    if fault := token_error(token):
        return unauthorized(fault)
    if is_operator(token):
        return unauthorized(
            "this admin.token is from another node or from before a restart; it is valid only on "
            "its own node, so use an --admin token for the whole cluster")
    return unauthorized(f"unknown token {token.partition('.')[0]} or wrong secret: it was revoked, "
                        "or belongs to another cluster")


def no_leader(request: Request) -> Problem:
    """Return the problem that tells the client to retry, here or on another node."""
    return Problem.NO_LEADER if request.method in ("GET", "HEAD") else Problem.PROPOSED_NOTHING


def retry_now(request: Request) -> Response:
    """Ask for an immediate retry, because the token has now replicated to this node."""
    row = OUTCOMES[no_leader(request).name]
    return problem_response(f"{row.detail('the token has only just reached this node')}.",
                            row.code, row.http, {"Retry-After": "0"})


def unauthorized(why: str) -> Response:
    row = OUTCOMES["NO_TOKEN"]
    name, value = row.headers.strip().split(": ", 1)
    return problem_response(f"{row.detail(why)}.", row.code, row.http, {name: value})


def names_of(transport: asyncio.BaseTransport) -> tuple[str, ...]:
    """Return the common names and alternative names in the client's certificate."""
    certificate: Mapping[str, Any] = transport.get_extra_info("peercert") or {}
    common = [value for part in certificate.get("subject", ()) for name, value in part
              if name == "commonName"]
    names = [*common, *(name for _, name in certificate.get("subjectAltName", ()))]
    return tuple(dict.fromkeys(name for name in names if name))


# ----------------------------------------------------------------------------- permission checks
def require(caller: Caller, permission: int, prefix: bytes = b"", start: bytes = b"",
            end: bytes | None = b"") -> None:
    """Raise AccessError unless the caller has the permission on the whole range."""
    low, high = max(prefix, start), prefix_end(prefix)
    if end and (high is None or end < high):
        high = end
    if not caller.may_all(permission, low, high):
        end_text = "the end" if high is None else quoted(high)
        raise forbidden(caller, permission, f"the keys from {quoted(low)} to {end_text}"
                        if low or high else "all keys")


def require_keys(caller: Caller, permission: int, keys: Iterable[bytes]) -> None:
    """Raise AccessError unless the caller has the permission on each of the keys."""
    for key in keys:
        if not caller.may(permission, key):
            raise forbidden(caller, permission, quoted(key))


def require_any(caller: Caller, permission: int) -> None:
    """Raise AccessError unless the caller has the permission on at least some keys."""
    if not caller.permissions & (permission | Permission.ADMIN):
        raise forbidden(caller, permission)


def require_lease(caller: Caller, permission: int, id: int) -> None:
    """Raise AccessError unless the caller has the permission on every key attached to the lease.
    Renewing a lease, revoking it and attaching a key to it need WRITE."""
    require_any(caller, permission)
    if 0 < id < 2**63 and not caller.may_lease(permission, id):
        raise forbidden_lease(caller, permission, id)


async def require_lease_now(engine: EngineBase, caller: Caller, permission: int, id: int) -> None:
    """Like `require_lease`, but first catch up on keys attached through other nodes."""
    require_any(caller, permission)
    if not caller.may_all(permission, b"", None):
        await engine.pin(consistency="linearizable")
        require_lease(caller, permission, id)


def authorize_txn(caller: Caller, compare: Any, then: Any, otherwise: Any) -> None:
    """Raise AccessError unless the caller may run every comparison and both branches. The
    transaction must already have been validated."""
    if caller.permissions & Permission.ADMIN:
        return
    for each in compare or ():
        authorize_operation(caller, Permission.READ, each)
    for operation in [*(then or ()), *(otherwise or ())]:
        (name, fields), = operation.items()
        if name == "txn":
            authorize_txn(caller, *(fields.get(part) for part in ("compare", "then", "otherwise")))
        else:
            authorize_operation(caller, Permission.WRITE if name in WRITES else Permission.READ,
                                fields)
            if name == "add":  # returns the resulting value
                authorize_operation(caller, Permission.READ, fields)
            if fields.get("lease") is not None:
                require_lease(caller, Permission.WRITE, fields["lease"])


def authorize_operation(caller: Caller, permission: int, fields: Mapping[str, Any]) -> None:
    bounds = {name: value.encode() if isinstance(value, str) else bytes(value)
              for name in ("key", "prefix", "start", "end")
              if (value := fields.get(name)) is not None}
    if "key" in bounds:
        require_keys(caller, permission, [bounds["key"]])
    else:
        require(caller, permission, **bounds)


def forbidden_lease(caller: Caller, permission: int, id: int) -> AccessError:
    """Return the error for a lease, without naming its keys, which the caller may not see."""
    return forbidden(caller, permission, f"the keys of lease {id}")


def forbidden(caller: Caller, permission: int, what: str = "") -> AccessError:
    error = failure("FORBIDDEN", what=caller.denial_message(permission, what))
    assert isinstance(error, AccessError)
    return error
