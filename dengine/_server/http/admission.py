"""Admits requests to Python handlers: identifies the caller, and applies the route's rule.

Compiled code (_core/http/access.pyx) does the same for single keys. Tokens are looked up in
dengine/_security/tokens.py. A node that requires no token still checks one that it is shown.

A node calls a token invalid only once a leader has confirmed the records and its own log holds all
that it has applied. After a restart, it may not know that the last entries of that log are
committed. Until it does, it treats the tokens that they change as unknown.

A restart therefore does not undo a revocation. Another entry follows each change of a token, so
that the change does not stay among those last entries. Saving the commit index instead would need
syncs between applying a change and acting on it.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from dengine._core.calls import tokens
from dengine._core.http.access import UNRESTRICTED, Caller, Guard, Permission
from dengine._core.http.response import Problem
from dengine._model.names import ADMIN_TOKEN_FILE
from dengine._model.outcomes import OUTCOMES
from dengine._security.callers import (
    ANONYMOUS,
    OPERATOR,
    UNKNOWN_CERTIFICATE,
    find_caller,
    is_known,
    parse_authorization,
)
from dengine._security.permissions import forbidden
from dengine._security.tokens import OPERATOR_NAME, decode_record, hashed, is_marker, token_error
from dengine._server import gate, node_api
from dengine._server.http.handler import (
    PUTS_PATH,
    Handler,
    Request,
    Response,
    error_response,
    problem_response,
)
from dengine._server.http.respond import respond
from dengine._server.http.txn import is_eventual_txn
from dengine._system.unpatched import monotonic
from dengine.errors import AccessError, Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.server import ResponseWriter
    from dengine._security.tls import PeerCertificate

BARRIER_S = 1.0  # timeout of the read that refreshes the token records
POLL_S = 0.002  # between looks at the log while it is being written
OPERATING = Permission.ADMIN | Permission.BACKUP  # to change the cluster, or to copy it


class Rule(NamedTuple):
    """What a route needs: a token with `permission`, on all keys unless its handler authorizes them
    `by_key` (dengine/_security/permissions.py)."""

    permission: int
    by_key: bool = False
    public: bool = False

    def check(self, caller: Caller) -> None:
        """Raise AccessError unless this known caller meets the rule."""
        if self.permission and not caller.may_all(self.permission, b"", None):
            if not caller.permissions & self.permission:
                raise forbidden(caller, self.permission)
            if not self.by_key:
                raise forbidden(caller, self.permission, "all keys")


PUBLIC, ANY_TOKEN = Rule(0, public=True), Rule(0)
BY_OPERATION = Rule(0, by_key=True)  # the handler authorizes the operations in the request


class Change(NamedTuple):
    """A change of a token in the log, with the certificate that it binds the token to, if any."""

    entry: int
    name: str
    certificate: str


class Admission:
    """A node's access control. `operator_hash` is the hash of its operator token, and `eventual` is
    whether reads default to eventual consistency."""

    def __init__(
        self, engine: LocalEngine, operator_hash: bytes, *, required: bool, eventual: bool
    ) -> None:
        self.engine = engine
        self.operator_hash = operator_hash
        self.required = required
        self.eventual = eventual
        # This tells whether a request calls a query of a state machine.
        self.is_query: Callable[[Request], bool] = lambda _: False
        self.has_confirmed = False  # since the start
        self.unapplied = [
            Change(index, name.decode(), decode_record(record).certificate)
            for index, name, record in tokens.unapplied(node_api.driver_of(engine))
            if not is_marker(name.decode())
        ]
        self.guard = Guard(
            node_api.driver_of(engine), required, self.find_caller, names_of, self.on_unknown
        )

    def find_caller(
        self, records: dict[bytes, bytes], authorization: bytes | None, certificate: tuple[str, ...]
    ) -> Caller:
        token = parse_authorization(authorization or b"")
        if not self.required and token_error(token):  # the header may be meant for a proxy
            authorization = None
        elif hmac.compare_digest(self.operator_hash, hashed(token)):
            return OPERATOR
        caller = find_caller(records, authorization, certificate)
        if authorization is not None:
            return ANONYMOUS if self.may_have_changed(caller, ()) else caller
        if not certificate:
            return ANONYMOUS if self.required else UNRESTRICTED
        if self.may_have_changed(caller, certificate):
            return UNKNOWN_CERTIFICATE
        if caller is ANONYMOUS:
            return UNKNOWN_CERTIFICATE if self.required or self.lacks_records() else UNRESTRICTED
        return caller

    def may_have_changed(self, caller: Caller, certificate: tuple[str, ...]) -> bool:
        """Return whether this node may have applied a change for the caller before its restart, and
        has yet to apply it again."""
        return not self.has_confirmed and any(
            change.entry > tokens.applied(node_api.driver_of(self.engine))
            for change in self.unapplied
            if change.name == caller.name or change.certificate in certificate
        )

    def lacks_records(self) -> bool:
        return not self.has_confirmed and tokens.is_empty(node_api.driver_of(self.engine))

    def protect(self, rule: Rule, handler: Handler, stale: bool) -> Handler:
        """Wrap the handler with its route's rule. For `stale`, see `identify`."""
        if rule.public:
            return handler
        admit = partial(self.admit, rule, handler, stale)
        if self.required:
            return admit
        return lambda request: (handler if request.caller is UNRESTRICTED else admit)(request)

    async def admit(
        self, rule: Rule, handler: Handler, stale: bool, request: Request
    ) -> Response | Problem:
        is_unchecked = request.caller is UNKNOWN_CERTIFICATE and self.lacks_records()
        if is_unchecked and stale and rule == ANY_TOKEN and not self.required:
            # The request is served, because an operator must see why the node has no data.
            response = handler(request)
            return await response if isawaitable(response) else response
        may_be_stale = stale or self.is_stale_read(request)
        # POST /puts never waits for a leader. If the tokens may be stale, its handler refuses every
        # put.
        may_be_stale |= request.path == PUTS_PATH
        if not (may_be_stale or self.guard.is_current) and request.caller.name:
            may_be_stale = await is_eventual_txn(request)
        caller = await self.identify(request, rule, stale=may_be_stale)
        if caller is None:
            return unconfirmed(request) if rule.permission & OPERATING else no_leader(request)
        if not is_known(caller):
            return unknown(request, caller)
        try:
            rule.check(caller)
        except AccessError as error:
            return error_response(error, "forbidden")
        gate.current().watch_caller(caller, request.current_caller)
        try:
            response = handler(replace(request, caller=caller))
            return await response if isawaitable(response) else response
        except gate.CallerChanged:
            return await self.admit(rule, handler, stale, request)

    async def identify(self, request: Request, rule: Rule, *, stale: bool) -> Caller | None:
        """Return the caller, who may be unknown, or None if the node cannot tell because it has no
        leader. With `stale`, the local token records are good enough, even though they may miss
        recent revocations. To operate the cluster, they never are."""
        if rule.permission & OPERATING and request.current_caller().name not in ("", OPERATOR_NAME):
            if not await self.confirm(None):
                return None
        elif not (self.guard.is_current or stale or await self.confirm()):
            return None
        caller = request.current_caller()
        token = token_of(request) or ""
        if caller is UNKNOWN_CERTIFICATE or (
            caller is ANONYMOUS and not (token_error(token) or is_operator(token))
        ):
            return await self.check_again(request.current_caller)
        return caller

    async def check_again(self, current_caller: Callable[[], Caller]) -> Caller | None:
        """Authenticate a caller whose token may be new. Return None if this node cannot tell, or
        could forget a refusal in a crash."""
        if not await self.confirm():
            return None
        caller, driver = current_caller(), node_api.driver_of(self.engine)
        index, ends = tokens.applied(driver), monotonic() + BARRIER_S
        while not (is_known(caller) or tokens.is_stored(driver, index)):
            if monotonic() > ends:
                return None
            await asyncio.sleep(POLL_S)
        return caller

    def is_stale_read(self, request: Request) -> bool:
        """Return whether the request is a read with eventual consistency."""
        if request.method not in ("GET", "HEAD") and not self.is_query(request):
            return False
        given = [part for part in request.query.split("&") if part.startswith("consistency=")]
        return given == ["consistency=eventual"] if given else self.eventual

    async def confirm(self, seconds: float | None = BARRIER_S) -> bool:
        """Refresh the token records with a linearizable read. Return whether it succeeded."""
        epoch = self.guard.epoch
        try:
            async with asyncio.timeout(seconds):
                await node_api.pin(self.engine, "linearizable")
        except (Error, TimeoutError):
            return False
        self.guard.confirm(epoch)
        self.has_confirmed = True
        return True

    async def on_unknown(self, writer: ResponseWriter) -> None:
        """Respond to a single-key request whose token was unknown here when it arrived."""

        async def handler(request: Request) -> Response | Problem:
            caller = await self.identify(request, ANY_TOKEN, stale=True)
            if caller is None:
                return no_leader(request)
            return retry_now(request) if is_known(caller) else unknown(request, caller)

        headers = (
            {}
            if writer.authorization is None
            else {"authorization": writer.authorization.decode("latin-1")}
        )
        request = Request("", "", "", headers, b"", writer.caller, writer.current_caller)
        await respond(handler, request, writer)


def token_of(request: Request) -> str | None:
    header = request.headers.get("authorization")
    return None if header is None else parse_authorization(header.encode("latin-1"))


def is_operator(token: str) -> bool:
    """Return whether this is some node's admin.token, which other nodes do not accept."""
    return token.startswith(f"{OPERATOR_NAME}.")


def unknown(request: Request, caller: Caller) -> Response | Problem:
    """Return the 401 response for an unknown caller."""
    if caller is UNKNOWN_CERTIFICATE:
        return unauthorized(
            "this client certificate has no token, or its token was revoked; it gets one with "
            "`dengine token new NAME --for-certificate NAME`"
        )
    token = token_of(request)
    if token is None:
        return Problem.NO_TOKEN
    if fault := token_error(token):
        return unauthorized(fault)
    if is_operator(token):
        return unauthorized(
            "this admin.token is from another node or from before a restart; it is valid only on "
            "its own node, so use an --admin token for the whole cluster"
        )
    return unauthorized(
        f"unknown token {token.partition('.')[0]} or wrong secret: it was revoked, "
        "or belongs to another cluster"
    )


def no_leader(request: Request) -> Problem:
    """Return the problem that tells the client to retry, here or on another node."""
    return Problem.NO_LEADER if request.method in ("GET", "HEAD") else Problem.PROPOSED_NOTHING


def unconfirmed(request: Request) -> Response:
    row = OUTCOMES[no_leader(request).name]
    return problem_response(
        "No leader confirmed that the token is still valid. Nothing was changed. Retry, or use "
        f"the {ADMIN_TOKEN_FILE} in this node's data directory, which needs no leader.",
        row.code,
        row.http,
        {"Retry-After": str(row.wait_s)},
    )


def retry_now(request: Request) -> Response:
    """Ask for an immediate retry, because the token has now replicated to this node."""
    row = OUTCOMES[no_leader(request).name]
    return problem_response(
        f"{row.detail('the token has only just reached this node')}.",
        row.code,
        row.http,
        {"Retry-After": "0"},
    )


def unauthorized(why: str) -> Response:
    row = OUTCOMES["NO_TOKEN"]
    name, value = row.headers.strip().split(": ", 1)
    return problem_response(f"{row.detail(why)}.", row.code, row.http, {name: value})


def names_of(transport: asyncio.BaseTransport) -> tuple[str, ...]:
    """Return the common names and alternative names in the client's certificate."""
    certificate: PeerCertificate | None = transport.get_extra_info("peercert")
    if not certificate:
        return ()
    common = [
        value
        for part in certificate.get("subject", ())
        for name, value in part
        if name == "commonName"
    ]
    names = [*common, *(name for _, name in certificate.get("subjectAltName", ()))]
    return tuple(dict.fromkeys(name for name in names if name))
