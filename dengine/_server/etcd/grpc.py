"""etcd's gRPC API: routes calls to the operations, and authenticates them.

It uses libnghttp2 and a small codec instead of grpcio and protobuf. grpcio has its own sockets,
threads and TLS, so it could not share the port with JSON requests, or the node's bound on unsent
responses. The codec limits the depth and the number of elements while it decodes, because an
element of two bytes can take hundreds in memory.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from dengine._core.calls import tokens
from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._server import gate, node_api
from dengine._server.etcd import errors
from dengine._server.etcd.connections import UNCOUNTED_BYTES, Call, Server
from dengine._server.etcd.errors import EtcdError, to_etcd_error
from dengine._server.etcd.messages import MemberListCall
from dengine._server.etcd.operations import (
    Kind,
    Method,
    Operations,
    invalid_token,
    is_serializable,
)
from dengine._server.etcd.protobuf_encoding import CODECS, pieces
from dengine._server.etcd.ranges import has_filters
from dengine._server.etcd.relay import Relay
from dengine._server.etcd.watch import Watches, WatchStream
from dengine._server.gate.memory import NoRoom, response_memory
from dengine._server.http.admission import names_of
from dengine._server.http.handler import Request
from dengine.errors import UnavailableError

if TYPE_CHECKING:
    from dengine._server.etcd.messages import Request as EtcdRequest
    from dengine._server.etcd.messages import ResponseFields
    from dengine.config import Config

MAX_REPEATED = 1000  # requests of one stream that run together
# With slow disks, a lease could expire while its renewal waits for an earlier group.
OVERLAP_S, MAX_GROUPS = 0.5, 10
TOKENS_S = 0.25  # between checks for changed tokens
HEALTH_S = 1.0  # between checks for a client that watches the node's health
CHECK_HEALTH, WATCH_HEALTH = b"/grpc.health.v1.Health/Check", b"/grpc.health.v1.Health/Watch"
SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3
UNARY, BLOCKING = Kind.UNARY, Kind.BLOCKING  # looking up a member of an enum is slow
# What to use instead of the methods that are not implemented, by the start of their path.
ALTERNATIVES = {
    "/etcdserverpb.Auth/": "use `dengine token`",
    "/etcdserverpb.Cluster/": "use `dengine member`",
    "/etcdserverpb.Maintenance/Snapshot": "use `dengine backup`",
    "/etcdserverpb.Maintenance/MoveLeader": "use `dengine transfer`",
    "/etcdserverpb.Maintenance/Hash": "use `dengine check`",
    "/etcdserverpb.Maintenance/Defragment": "dengine needs no defragmentation",
}


class Grpc:
    """Handles the calls of the etcd port's gRPC connections. `http` serves other requests."""

    def __init__(
        self,
        operations: Operations,
        config: Config,
        max_connections: int,
        http: Callable[[], asyncio.Protocol],
        is_ready: Callable[[], bool],
    ) -> None:
        self.http = http
        self.is_ready = is_ready
        self.operations = operations
        self.memory = response_memory()
        self.methods = {method.grpc_path.encode(): method for method in operations.methods}
        self.watches = Watches(operations, config.etcd.max_streams)
        self.server = Server(self.handle, config, max_connections)
        self.check_tokens(None)

    async def handle(self, call: Call) -> None:
        stream = call.stream
        work = gate.begin(call, stream.path.decode("latin-1"))
        work.uncounted = UNCOUNTED_BYTES
        try:
            if (turn := work.turn(0)) is not None:
                await turn
            if stream.headers is not None:
                await Relay(call, self.http()).run()
            elif stream.oversized:
                raise errors.over_limit("its metadata exceeds http.max_header_bytes")
            elif method := self.methods.get(stream.path):
                call.method = method.grpc_path
                if method.kind is UNARY or method.kind is BLOCKING:
                    await self.unary(call, method)
                else:
                    try:
                        await self.streaming(call, method)
                    except UnavailableError:
                        if stream.requires_leader:
                            raise
                        raise errors.leader_unreachable() from None
            elif stream.path in (CHECK_HEALTH, WATCH_HEALTH):
                await self.health(call, watch=stream.path == WATCH_HEALTH)
            else:
                raise unimplemented(stream.path)
        except Exception as error:
            call.finish(to_etcd_error(error))
        else:
            call.finish()
        finally:
            work.release()

    async def unary(self, call: Call, method: Method) -> None:
        name = method.message
        caller = UNRESTRICTED
        request = await call.receive(method.request, required=True)
        if self.may_be_restricted(call):
            caller = await self.admit(call, method, stale=is_serializable(name, request))
        if method.kind is BLOCKING:
            call.mark_endless()
        # The most frequent calls take a fast path around the limits on concurrency and memory. They
        # fall back to `serve` if memory is short.
        if is_plain(name, request):
            with suppress(NoRoom):
                found = await self.operations.call(method, request, caller)
                if name == "Put" or not self.memory.is_scarce():
                    call.stream.write([CODECS[method.response].encode(found)])
                    return
                del found
        if name == "MemberList":
            tls = call.connection.transport.get_extra_info("sslcontext")
            request = MemberListCall(secure=tls is not None)
        await self.operations.serve(
            method,
            request,
            caller,
            self.credentials(call),
            lambda found: call.send(pieces(method.response, found)),
        )

    async def streaming(self, call: Call, method: Method) -> None:
        caller = UNRESTRICTED
        gate.current().is_stream = True
        call.mark_endless()
        call.stream.start()  # some clients wait for the headers
        if self.may_be_restricted(call):
            caller = await self.admit(call, method, stale=False)
        responses: AsyncGenerator[ResponseFields, None]
        if method.kind is Kind.WATCH:
            watches = WatchStream(
                self.watches, caller, partial(call.poll, "WatchRequest"), call.room
            )
            call.on_change = watches.wake
            responses = watches.responses()
        elif method.kind is Kind.OBSERVE:
            request = await call.receive(method.request, required=True)
            responses = await self.operations.observe(request, caller)
        else:
            responses = self.repeated(call, method, caller)
        async with aclosing(responses):
            async for found in responses:
                await call.send(pieces(method.response, found))
                # The response would otherwise stay in memory until the next one arrives.
                del found
                if method.kind is not Kind.WATCH:
                    await call.room()

    async def repeated(
        self, call: Call, method: Method, caller: Caller
    ) -> AsyncGenerator[ResponseFields, None]:
        """Respond to a stream of requests. Those that have arrived run together."""
        message = method.request

        async def run(requests: list[EtcdRequest]) -> list[ResponseFields | Exception]:
            responses: list[ResponseFields | Exception] = []
            try:
                async for found in self.operations.call_each(method, requests, caller):
                    responses.append(found)
            except Exception as error:
                responses.append(error)
            return responses

        running: deque[asyncio.Task[list[ResponseFields | Exception]]] = deque()
        try:
            while running or (first := await call.receive(message)) is not None:
                count = MAX_REPEATED - 1 if len(running) < MAX_GROUPS else 0
                requests = [] if running else [first]
                if requests := [*requests, *islice(iter(partial(call.poll, message), None), count)]:
                    running.append(asyncio.create_task(run(requests)))
                await asyncio.wait([running[0]], timeout=OVERLAP_S)
                for found in running.popleft().result() if running[0].done() else ():
                    if isinstance(found, Exception):
                        raise found
                    yield found
        finally:
            for task in running:
                task.cancel()

    async def health(self, call: Call, *, watch: bool) -> None:
        """Serve gRPC's standard health check. Like /ready, it needs no token."""
        call.method = "Health"
        sent = 0
        service = (await call.receive("HealthCheckRequest", required=True)).service
        if watch:
            gate.current().is_stream = True
            call.mark_endless()
        elif service:
            raise EtcdError(errors.NOT_FOUND, "unknown service")
        while True:
            status = SERVICE_UNKNOWN if service else SERVING if self.is_ready() else NOT_SERVING
            if status != sent:
                sent = status
                await call.send(pieces("HealthCheckResponse", {"status": status}))
            if not watch:
                return
            await asyncio.sleep(HEALTH_S)
            await gate.admit(gate.SMALL)

    # ---------------------------------------------------------------------------- authentication
    def may_be_restricted(self, call: Call) -> bool:
        """A connection's certificate is None until its first call has been admitted."""
        has_none = call.stream.authorization is None and call.connection.certificate == ()
        return self.operations.requires_token or not has_none

    async def admit(self, call: Call, method: Method, *, stale: bool) -> Caller:
        call.caller = await self.operations.admit(method, self.credentials(call), stale=stale)
        return call.caller

    def credentials(self, call: Call) -> Request:
        token = call.stream.authorization
        headers = {} if token is None else {"authorization": token.decode("latin-1")}
        return Request(
            "POST", "", "", headers, b"", current_caller=partial(self.current_caller, call)
        )

    def current_caller(self, call: Call) -> Caller:
        connection = call.connection
        if connection.certificate is None:
            connection.certificate = names_of(connection.transport)
        return self.operations.admission.guard.authenticate(
            call.stream.authorization, connection.certificate
        )

    def check_tokens(self, before: object) -> None:
        """End the endless calls whose token was changed or revoked."""
        if self.server.drained is not None:
            return
        records = tokens.records(node_api.driver_of(self.operations.engine))
        self.server.loop.call_later(TOKENS_S, self.check_tokens, records)
        if records is not before:
            for connection in self.server.open:
                for call in connection.calls:
                    if (
                        call.endless
                        and call.caller
                        and not call.caller.equals(self.current_caller(call))
                    ):
                        call.abort(invalid_token())


def is_plain(message: str, request: Any) -> bool:
    """Return whether this only writes one key, or only reads its current value."""
    if message == "Put":
        return not (request.prev_kv or request.ignore_value or request.ignore_lease)
    return message == "Range" and not (
        request.range_end or request.revision or has_filters(request)
    )


def unimplemented(path: bytes) -> EtcdError:
    name = path[:100].decode("ascii", "replace")
    advice = next(
        (f"; {text}" for start, text in ALTERNATIVES.items() if name.startswith(start)), ""
    )
    return EtcdError(errors.UNIMPLEMENTED, f"etcdserver: {name} is not implemented{advice}")
