"""Routing, authentication and response framing for the etcd gateway.

Handlers take a decoded request message and return the fields of the response message. They do not
deal with JSON or HTTP.
"""
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import parse_qs

import msgspec

from dengine._core.calls import history
from dengine._core.http.response import Problem
from dengine._server.etcd.cluster import CLUSTER, SERVER, Members, Quorum
from dengine._server.etcd.errors import (
    INTERNAL,
    INVALID,
    PRECONDITION,
    UNAUTHENTICATED,
    UNAVAILABLE,
    UNIMPLEMENTED,
    UNKNOWN,
    EtcdError,
    to_etcd_error,
    translate_problem,
)
from dengine._server.etcd.kv import Keys, read_policy
from dengine._server.etcd.leases import Leases
from dengine._server.etcd.locks import Locks
from dengine._server.etcd.messages import (
    decode_message,
    encode_message,
    pieces,
    read,
    split_documents,
)
from dengine._server.etcd.permissions import authorize_message, authorize_watches
from dengine._server.etcd.watch import Watches
from dengine._server.http.handler import Request, Response, body_of, offload
from dengine._server.http.routes import run
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._core.http.access import Caller
    from dengine._core.http.server import ResponseWriter
    from dengine._server.http.admission import Admission
    from dengine._server.http.routes import Respond
    from dengine.config import Config

TEXT = "text/plain; charset=utf-8"
VERSIONS = ("/v3/", "/v3beta/")
MAX_DOCUMENTS = 1000                # JSON documents read from one body
BLOCKING_PATH = "/lock/lock"        # the path whose handler may block indefinitely
Handler = Callable[[Any], Awaitable[dict[str, Any]]]

logger = logging.getLogger("dengine.http")


class Call(NamedTuple):
    """A route: the name of its message pair, its handler, and whether it is a streaming call."""

    message: str
    handler: Handler
    streams: bool = False


class Gateway:
    """Finds request handlers for the gateway's HttpServer."""

    translate = staticmethod(translate_problem)             # for the HttpServer

    def __init__(self, engine: EngineBase, node: Any, config: Config, max_watches: int,
                 admission: Admission | None = None) -> None:
        self.engine = engine
        self.node = node
        self.max_watches = max_watches
        self.admission = admission
        self.ids = int(node.status()["cluster_id"], 16), config.cluster.node_id
        quorum = Quorum(engine)
        self.watches = Watches(engine, quorum, self.header)
        keys, leases = Keys(engine, config.limits), Leases(engine)
        locks = Locks(engine, quorum, config.limits)
        members = Members(node, config)
        self.calls = {
            "kv/range": Call("Range", keys.range),
            "kv/put": Call("Put", keys.put),
            "kv/deleterange": Call("DeleteRange", keys.delete),
            "kv/txn": Call("Txn", keys.txn),
            "kv/compaction": Call("Compaction", keys.compact),
            "lease/grant": Call("LeaseGrant", leases.grant),
            "lease/keepalive": Call("LeaseKeepAlive", leases.keep_alive, streams=True),
            "lock/lock": Call("Lock", locks.lock),
            "lock/unlock": Call("Unlock", locks.unlock),
            "cluster/member/list": Call("MemberList", members.all),
            "maintenance/status": Call("Status", members.status),
            **{f"{route}lease/{name}": call for route in ("", "kv/") for name, call in {
                "revoke": Call("LeaseRevoke", leases.revoke),
                "timetolive": Call("LeaseTimeToLive", leases.time_to_live),
                "leases": Call("LeaseLeases", leases.all)}.items()},
        }

    def find(self, method: bytes, target: bytes,
             fields: list[tuple[bytes, bytes]]) -> Respond:
        path, _, query = target.decode("latin-1").partition("?")
        respond = partial(run, self.handler(method.decode(), path), method.decode(), path, query,
                          fields)
        return partial(while_connected, respond) if path.endswith(BLOCKING_PATH) else respond

    def handler(self, method: str, path: str) -> Callable[[Request], Any]:
        """Return the handler for this method and path."""
        if path in ("/version", "/health"):
            if method not in ("GET", "HEAD"):
                return plain("Method Not Allowed", 405)
            return self.version if path == "/version" else self.health
        route = next((path.removeprefix(each) for each in VERSIONS if path.startswith(each)), None)
        if route is None:
            return plain("404 page not found", 404)
        if route.startswith("auth/"):
            call: Callable[[Request], Any] = partial(self.login, route.removeprefix("auth/"))
        elif route == "watch":
            call = self.authenticated(self.watch)
        elif route in self.calls:
            call = self.authenticated(partial(self.handle, self.calls[route]))
        else:
            return plain("Not Found", 404)
        return call if method == "POST" else plain("Method Not Allowed", 405)

    # ---------------------------------------------------------------------------- authentication
    def authenticated(self, call: Callable[[Request], Awaitable[Response | Problem]],
                      ) -> Callable[[Request], Awaitable[Response | Problem]]:
        """Wrap a handler so that it requires a known caller."""
        async def admitted(request: Request) -> Response | Problem:
            if self.admission is None:
                return await call(request)
            stale = not self.admission.guard.is_current and await is_serializable(request)
            caller = await self.admission.identify(request, stale=stale)
            if caller is None:
                return EtcdError(UNAVAILABLE, "etcdserver: no leader").response()
            if caller.name:
                return await call(replace(request, caller=caller))
            if "authorization" not in request.headers:
                return EtcdError(INVALID, "etcdserver: user name is empty").response()
            return EtcdError(UNAUTHENTICATED, "etcdserver: invalid auth token").response()

        return admitted

    async def login(self, path: str, request: Request) -> Response:
        """Handle /v3/auth. Tokens are the same as on the other ports, and valid until revoked."""
        if self.admission is None:
            return no_access_control(request)
        if path != "authenticate":
            return EtcdError(UNIMPLEMENTED, "etcdserver: the auth API is not supported; manage "
                             "permissions with `dengine token`").response()
        try:
            message = await offload(len(request.body), read, "AuthenticateRequest", request.body)
        except EtcdError as error:
            return error.response()
        except Error as error:
            return to_etcd_error(error).response()
        password = message.password
        token = password if "." in password else f"{message.name}.{password}"
        data = token.encode(errors="replace")
        if not self.admission.guard.authenticate(data, ()).name:
            await self.admission.confirm()      # the token may not have replicated here yet
        if not self.admission.guard.authenticate(data, ()).name:
            return EtcdError(INVALID, "etcdserver: authentication failed, invalid user ID or "
                             "password").response()
        return Response(encode_message("AuthenticateResponse",
                                       {"header": self.header(), "token": token}))

    def header(self, revision: int | None = None) -> dict[str, int]:
        """Return a response header. `revision` defaults to the store's current one."""
        now, term, *_ = history.position(self.engine)
        return {"cluster_id": self.ids[0], "member_id": self.ids[1],
                "revision": (now if revision is None else revision) + 1, "raft_term": term}

    # ---------------------------------------------------------------------------------- handlers
    async def handle(self, call: Call, request: Request) -> Response:
        try:
            if call.streams:
                return Response(await self.call_streaming(call, request))
            message = await offload(len(request.body), read, f"{call.message}Request", request.body)
            return Response(body_of(await self.call_unary(call, message, request.caller)))
        except EtcdError as error:
            return error.response()
        except Error as error:
            return to_etcd_error(error).response()
        except Exception:
            logger.exception("%s: the request handler failed", request.path)
            return EtcdError(INTERNAL, "etcdserver: internal error, see the node's log; the "
                             "request may or may not have been applied").response()

    async def call_unary(self, call: Call, message: Any, caller: Caller) -> Iterator[bytes]:
        await authorize_message(self.engine, caller, call.message, message)
        found = await call.handler(message)
        found["header"] = self.header() | found.get("header", {})
        return pieces(f"{call.message}Response", found)

    async def call_streaming(self, call: Call, request: Request) -> bytes:
        """Return one response line per document in the body, stopping at the first invalid one."""
        lines: list[bytes] = []
        for data in await parse_stream(partial(split_documents, limit=MAX_DOCUMENTS), request):
            try:
                message = decode_message(f"{call.message}Request", data)
            except EtcdError as error:
                if not lines:
                    raise EtcdError(UNKNOWN, error.message) from None
                break
            result = await self.call_unary(call, message, request.caller)
            lines.append(b'{"result":%b}\n' % b"".join(result))
        return b"".join(lines)

    async def watch(self, request: Request) -> Response | Problem:
        try:
            requests = await parse_stream(
                lambda body: [decode_message("WatchRequest", each)
                              for each in split_documents(body, MAX_DOCUMENTS)], request)
            authorize_watches(request.caller, requests)
            # A watch without a start revision must begin after every acknowledged write.
            await self.engine.pin(consistency="linearizable")
            wanted = max(1, sum(each.create_request is not None for each in requests))
            if self.engine.driver.core.watchers.count + wanted > self.max_watches:
                return Problem.TOO_MANY_WATCHES
            stream = self.watches.begin(requests)
        except EtcdError as error:
            return error.response()
        except Error as error:
            return to_etcd_error(error).response()
        return Response(stream, endless=True, headers={"X-Accel-Buffering": "no"})

    async def version(self, _: Request) -> Response:
        return Response(msgspec.json.encode({"etcdserver": SERVER, "etcdcluster": CLUSTER}))

    async def health(self, request: Request) -> Response:
        """Report whether a linearizable read succeeds, or a local one with ?serializable=true."""
        local = parse_qs(request.query).get("serializable") == ["true"]
        try:
            await self.engine.pin(consistency="eventual" if local else "linearizable")
        except Error:
            return Response(b'{"health":"false"}', status=503, code="unhealthy")
        return Response(b'{"health":"true"}')


async def while_connected(respond: Respond, writer: ResponseWriter) -> None:
    """Run a handler, cancelling it if the client disconnects or the server stops."""
    if not writer.cancel_on_disconnect():
        writer.send_problem(Problem.HAS_STOPPED)
        return
    try:
        await respond(writer)
    except asyncio.CancelledError:
        if not writer.stopping:
            raise
        writer.send_problem(Problem.HAS_STOPPED)


async def is_serializable(request: Request) -> bool:
    """Return whether the request is a serializable read, which needs no leader."""
    with suppress(EtcdError, Error):
        if request.path.endswith("/kv/range"):
            message = await offload(len(request.body), read, "RangeRequest", request.body)
            return bool(message.serializable)
        if request.path.endswith("/kv/txn"):
            message = await offload(len(request.body), read, "TxnRequest", request.body)
            return read_policy(message) == "eventual"
    return False


async def parse_stream(parse: Callable[[bytes], Any], request: Request) -> Any:
    """Parse the body of a streaming call, for which etcd reports parse errors as UNKNOWN."""
    try:
        return await offload(len(request.body), parse, request.body)
    except EtcdError as error:
        raise EtcdError(UNKNOWN, error.message) from None


def plain(text: str, status: int) -> Callable[[Request], Response]:
    return lambda _: Response(text.encode() + b"\n", TEXT, status, f"etcd_{status}")


def no_access_control(request: Request) -> Response:
    """Respond as etcd does when authentication is disabled."""
    if request.path.endswith(("/enable", "/disable")):
        return EtcdError(INVALID, "etcdserver: access control is off on this node and cannot be "
                         "changed through this API").response()
    return EtcdError(PRECONDITION, "etcdserver: authentication is not enabled").response()
