"""etcd's JSON gateway: routes HTTP requests to the operations, and frames their responses."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import parse_qs

import msgspec

from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._core.http.response import Problem
from dengine._server import gate, node_api
from dengine._server.etcd import errors, operations
from dengine._server.etcd.cluster import CLUSTER, SERVER
from dengine._server.etcd.errors import HTTP_STATUS, EtcdError, to_etcd_error
from dengine._server.etcd.json_encoding import (
    decode_message,
    encode_message,
    pieces,
    read,
    split_documents,
)
from dengine._server.etcd.messages import MemberListCall
from dengine._server.etcd.operations import Kind, Method, Operations
from dengine._server.etcd.permissions import authorize_watch
from dengine._server.etcd.ranges import BATCH_BYTES
from dengine._server.etcd.watch import Watches, WatchStream
from dengine._server.gate import incidents
from dengine._server.gate.memory import response_memory
from dengine._server.http.handler import AbortResponse, Request, Response, body_of, offload
from dengine._server.http.routes import run
from dengine._server.route_table import ETCD, protected
from dengine.errors import ClosedError, Error

if TYPE_CHECKING:
    from dengine._core.http.server import ResponseWriter
    from dengine._server.etcd.messages import ResponseFields, WatchRequest
    from dengine._server.http.handler import Handler
    from dengine._server.http.routes import Respond, Table

T = TypeVar("T")
TEXT = "text/plain; charset=utf-8"
VERSIONS = ("/v3/", "/v3beta/")
MAX_DOCUMENTS = 1000  # JSON documents read from one body
ALSO_UNDER_KV = ("lease/revoke", "lease/timetolive", "lease/leases")


class Gateway:
    """Finds request handlers for the etcd port's HttpServer."""

    def __init__(self, operations: Operations, max_watches: int) -> None:
        self.engine = operations.engine
        self.operations = operations
        self.watches = Watches(operations, max_watches)
        self.calls = {method.json_path: method for method in operations.methods}
        self.calls |= {f"kv/{path}": self.calls[path] for path in ALSO_UNDER_KV}
        pages: Table = {"/version": {"GET": self.version}, "/health": {"GET": self.health}}
        self.pages = protected(ETCD, pages, operations.admission)
        self.blocking = tuple(
            f"/{path}" for path, method in self.calls.items() if method.kind is Kind.BLOCKING
        )

    def find(self, method: bytes, target: bytes, fields: list[tuple[bytes, bytes]]) -> Respond:
        path, _, query = target.decode("latin-1").partition("?")
        respond = partial(
            run, self.handler(method.decode(), path), method.decode(), path, query, fields
        )
        return partial(while_connected, respond) if path.endswith(self.blocking) else respond

    def handler(self, method: str, path: str) -> Handler:
        """Return the handler for this method and path."""
        if path in self.pages:
            if method not in ("GET", "HEAD"):
                return plain("Method Not Allowed", 405)
            return self.pages[path]["GET"]
        route = next((path.removeprefix(each) for each in VERSIONS if path.startswith(each)), None)
        if route is None:
            return plain("404 page not found", 404)
        if route.startswith("auth/") and route not in self.calls:
            call: Handler = self.no_auth_api
        elif route in self.calls:
            call = partial(self.handle, self.calls[route])
        else:
            return plain("Not Found", 404)
        return call if method == "POST" else plain("Method Not Allowed", 405)

    def no_auth_api(self, request: Request) -> Response:
        if self.operations.requires_token:
            return error_response(
                EtcdError(
                    errors.UNIMPLEMENTED,
                    "etcdserver: the auth API is not supported; manage "
                    "permissions with `dengine token`",
                )
            )
        if request.path.endswith(("/enable", "/disable")):
            return error_response(
                EtcdError(
                    errors.INVALID,
                    "etcdserver: access control is off on this node and cannot be "
                    "changed through this API",
                )
            )
        return error_response(operations.authentication_is_off())

    async def handle(self, method: Method, request: Request) -> Response | Problem:
        try:
            caller = UNRESTRICTED
            if request.caller is not UNRESTRICTED:
                is_current = self.operations.admission.guard.is_current
                stale = not is_current and await is_serializable(request)
                caller = await self.operations.admit(method, request, stale=stale)
            if method.kind is Kind.WATCH:
                return await self.watch(request, caller)
            if method.kind is Kind.REPEATED:
                return Response(await self.call_repeatedly(method, request, caller))
            message = await offload(len(request.body), read, method.request, request.body)
            if method.message == "MemberList":
                message = MemberListCall(request.secure)
            if method.kind is Kind.OBSERVE:
                # The headers are sent first, because the stream has no message until there is a
                # leader.
                return stream(
                    "LeaderResponse",
                    await self.operations.observe(message, caller),
                    head_first=True,
                )
            return await self.operations.serve(
                method,
                message,
                caller,
                request,
                partial(encoded, method.response),
            )
        except Exception as error:
            return error_response(to_etcd_error(error))

    async def call_repeatedly(self, method: Method, request: Request, caller: Caller) -> bytes:
        """Return one response line per document in the body, stopping at the first invalid one."""
        requests = []
        for data in await parse_stream(lambda data: data, request):
            try:
                requests.append(decode_message(method.request, data))
            except EtcdError as error:
                if not requests:
                    raise EtcdError(errors.UNKNOWN, error.message) from None
                break
        return b"".join(
            [
                line(method.response, found)
                async for found in self.operations.call_each(method, requests, caller)
            ]
        )

    async def watch(self, request: Request, caller: Caller) -> Response | Problem:
        requests: list[WatchRequest] = await parse_stream(
            partial(decode_message, "WatchRequest"), request
        )
        creates = [each.create_request for each in requests if each.create_request is not None]
        for create in creates:
            authorize_watch(caller, create)
        if self.watches.count + max(1, len(creates)) > self.watches.limit:
            return Problem.TOO_MANY_WATCHES
        await node_api.pin(self.engine, "linearizable")  # without a leader, fail with 503
        watches = WatchStream(self.watches, caller, partial(next, iter(requests), None))
        return stream("WatchResponse", watches.responses())

    async def version(self, _: Request) -> Response:
        return Response(msgspec.json.encode({"etcdserver": SERVER, "etcdcluster": CLUSTER}))

    async def health(self, request: Request) -> Response:
        """Report whether a linearizable read succeeds, or a local one with ?serializable=true."""
        local = parse_qs(request.query).get("serializable") == ["true"]
        try:
            await node_api.pin(self.engine, "eventual" if local else "linearizable")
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
    name = {"range": "Range", "txn": "Txn"}.get(request.path.rpartition("/kv/")[2])
    with suppress(EtcdError, Error):
        return name is not None and operations.is_serializable(
            name, await offload(len(request.body), read, f"{name}Request", request.body)
        )
    return False


async def parse_stream(decode: Callable[[object], T], request: Request) -> list[T]:
    """Parse the body of a streaming call, for which etcd reports parse errors as UNKNOWN."""
    try:
        found = await offload(
            len(request.body),
            lambda: [decode(each) for each in split_documents(request.body, MAX_DOCUMENTS + 1)],
        )
    except EtcdError as error:
        raise EtcdError(errors.UNKNOWN, error.message) from None
    if len(found) > MAX_DOCUMENTS:
        raise errors.over_limit(f"a body can have at most {MAX_DOCUMENTS:,} requests")
    return found


# -------------------------------------------------------------------------------------- responses
async def encoded(message: str, fields: ResponseFields) -> Response:
    """Return a unary response. A long one is encoded as the client reads, a batch at a time."""
    body = body_of(source := pieces(message, fields))
    if isinstance(body, bytes):
        return Response(body)
    gate.current().reserve(BATCH_BYTES)
    return Response(while_pinned(body, source.close) if message == "RangeResponse" else body)


async def while_pinned(
    body: AsyncGenerator[bytes, None], unpin: Callable[[], object]
) -> AsyncGenerator[bytes, None]:
    """Yield a body that is read from a pin. Abort it if the node needs that memory back."""
    pins = response_memory().pins
    pins.add(unpin)
    try:
        async with aclosing(body):
            async for piece in body:
                yield piece
        if unpin not in pins.open:
            raise AbortResponse
    finally:
        pins.discard(unpin)


def line(message: str, fields: ResponseFields) -> bytes:
    return b'{"result":%b}\n' % encode_message(message, fields)


def stream(
    message: str, responses: AsyncGenerator[ResponseFields, None], head_first: bool = False
) -> Response:
    """Return an endless response with one JSON document per chunk."""

    async def lines() -> AsyncGenerator[bytes, None]:
        try:
            async with aclosing(responses):
                async for fields in responses:
                    yield line(message, fields)
                    # The message would otherwise stay in memory until the next one arrives.
                    del fields
        except ClosedError:  # the client will retry on another node
            return
        except (EtcdError, Error) as error:
            failure = to_etcd_error(error)
            status = HTTPStatus(HTTP_STATUS[failure.code])
            yield (
                msgspec.json.encode(
                    {
                        "error": {
                            "grpc_code": failure.code,
                            "http_code": status.value,
                            "message": failure.message,
                            "http_status": status.phrase,
                        }
                    }
                )
                + b"\n"
            )

    return Response(
        lines(), endless=True, head_first=head_first, headers={"X-Accel-Buffering": "no"}
    )


def plain(text: str, status: int) -> Callable[[Request], Response]:
    return lambda _: Response(text.encode() + b"\n", TEXT, status, f"etcd_{status}")


def error_response(error: EtcdError) -> Response:
    incidents.note_refusal(error.limit)
    return Response(error_body(error), status=HTTP_STATUS[error.code], code=f"etcd_{error.code}")


def error_body(error: EtcdError) -> bytes:
    """Return the JSON for an error. Some client versions read `error` and others `message`."""
    fields = {"error": error.message, "message": error.message, "code": error.code}
    return msgspec.json.encode(fields | {"detail": error.detail} if error.detail else fields)


def translate_problem(status: int, detail: str) -> tuple[int, bytes]:
    """Return the etcd-style status and body for a request that the HTTP server rejects."""
    code = {
        401: errors.UNAUTHENTICATED,
        403: errors.DENIED,
        408: errors.UNAVAILABLE,
        503: errors.UNAVAILABLE,
    }.get(status, errors.INVALID)
    what = "request is too large: " if status == 413 else ""
    message = f"etcdserver: {what}{detail[:1].lower()}{detail[1:]}"
    return HTTP_STATUS[code], error_body(EtcdError(code, message))
