"""gRPC connections and their calls: flow control, limits and timeouts.

This module does not know the methods. It runs a handler as a task for each call, and cancels it
when the client resets the stream or disconnects.

Memory: a client may send only a small window beyond what its call has read. Requests are also
limited in total, and responses by ../gate/memory.py. A connection is not read while its client
is not reading.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass
from functools import partial
from string import punctuation
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import quote

from dengine._core.calls.pacing import Queue
from dengine._core.http.http2 import (
    CompressedError,
    OversizedError,
    ProtocolError,
    Session,
    Stream,
    Usage,
)
from dengine._core.http.tasks import Task, Tasks
from dengine._server import gate
from dengine._server.etcd import errors
from dengine._server.etcd.errors import EtcdError
from dengine._server.etcd.protobuf_encoding import PIECE_BYTES, decode
from dengine._server.gate import incidents
from dengine._server.gate.memory import response_memory
from dengine._server.transports import has_unacked_bytes

if TYPE_CHECKING:
    from dengine._core.http.access import Caller
    from dengine.config import Config

SLICE = 16 << 10  # bytes of input processed at once
WRITE_BYTES = 256 << 10  # bytes of output written at once
# A request or response up to this size is not counted against the memory limits. The size is lower
# than that for a connection, because there can be many more calls than connections.
UNCOUNTED_BYTES = 4096
IDLE_TIMEOUTS = 20  # a connection without calls is closed after this many idle timeouts
SWEEP_S = 1.0  # between checks of the timeouts, unless they are shorter
TLS_CLOSE_S = 0.1  # during a shutdown, between checks of the connections that are closing
NO_INPUT = memoryview(b"")
UNESCAPED = " " + punctuation.replace("%", "")  # characters that grpc-message need not escape
WAKES = 256  # handlers cancelled per iteration of the loop
CANCELLED = EtcdError(errors.CANCELLED, "context canceled")
EXPIRED = EtcdError(errors.DEADLINE, "context deadline exceeded")
TIMEOUT = re.compile(rb"(\d{1,8})([HMSmun])")  # the format of grpc-timeout
UNITS_S = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}

logger = logging.getLogger("dengine.http")


@dataclass(slots=True, eq=False, repr=False)
class Call:
    """One call, as its handler sees it."""

    server: Server
    connection: Connection
    stream: Stream
    task: Task | None = None
    timer: asyncio.TimerHandle | None = None  # for the client's deadline
    finished: bool = False
    endless: bool = False
    method: str = "unknown"  # for metrics; set by the handler, like the next two
    caller: Caller | None = None
    on_change: Callable[[], None] | None = None
    waiter: asyncio.Future[None] | None = None
    held: int = 0  # bytes of the decoded request, in usage.received
    receiving: int = 0  # the sweep since which a request has been incomplete, or 0
    stalled: int = 0  # sweeps for which `stream.sent` stayed at `sent`
    sent: int = 0

    def origin(self) -> incidents.Origin:
        token = "" if self.caller is None else self.caller.name
        method = "a call" if self.method == "unknown" else self.method
        return incidents.Origin(method, token, incidents.address_of(self.connection.transport))

    def poll(self, message: str, *, required: bool = False) -> Any:
        """Return the next request, or None. A `required` request must arrive in time."""
        stream, usage = self.stream, self.server.usage
        try:
            data = stream.read(self.server.max_message_bytes)
        except OversizedError:
            raise errors.too_large("") from None
        except CompressedError:
            raise EtcdError(errors.UNIMPLEMENTED, "grpc: compression is not supported") from None
        if data is None:
            if required or stream.unread:
                if stream.ended:
                    raise EtcdError(errors.INTERNAL, "grpc: the request is incomplete")
                self.receiving = self.receiving or self.server.sweeps
            self.hold(0)
            # Reading may have opened the flow-control window, which a flush reports to the client.
            self.connection.mark()
            return None
        request, size = decode(message, data)
        self.hold(size)
        self.receiving = 0
        # Most requests are small, and this test spares them the call of `note_size`.
        if len(data) > UNCOUNTED_BYTES:
            incidents.note_size(len(data))
        if size > UNCOUNTED_BYTES and usage.received - size > self.server.max_received:
            raise errors.too_many_requests()
        return request

    def hold(self, size: int) -> None:
        self.server.usage.received += size - self.held
        self.held = size

    async def receive(self, message: str, *, required: bool = False) -> Any:
        """Wait for the next request. Return None if the client has sent its last one."""
        while True:
            if (turn := gate.current().turn(self.stream.unread)) is not None:
                await turn
            request = self.poll(message, required=required)
            if request is not None or self.stream.ended:
                return request
            await self.changed()

    async def send(self, pieces: Iterator[bytes]) -> None:
        """Encode and send a response. It is built as a whole, because its length comes first."""
        work = gate.current()
        parts = []
        size = 0
        try:
            for piece in pieces:
                parts.append(piece)
                size += len(piece)
                if not work.is_stream:
                    work.reserve(size)
                    if len(piece) >= PIECE_BYTES:
                        await gate.step()
            self.stream.write(parts)
            if not self.endless:
                incidents.note_size(size)
        except OversizedError:
            raise EtcdError(errors.EXHAUSTED, "grpc: the response exceeds 4 GiB") from None
        finally:
            self.connection.mark()

    async def room(self) -> None:
        """Wait until a stream may produce more responses."""
        while self.stream.unsent > PIECE_BYTES:
            await self.changed()
        await gate.admit(gate.SMALL)

    def mark_endless(self) -> None:
        """Have the call end when the server stops or the client's deadline passes. Other calls end
        within seconds anyway."""
        if self.server.drained is not None:
            raise stopped()
        if self.stream.timeout is not None and not self.finished:
            if not (match := TIMEOUT.fullmatch(self.stream.timeout)):
                raise EtcdError(errors.INTERNAL, "grpc: malformed grpc-timeout")
            amount, unit = match.groups()
            self.timer = self.server.loop.call_later(
                int(amount) * UNITS_S[unit], self.abort, EXPIRED
            )
        self.endless = True
        self.connection.mark()

    def changed(self) -> asyncio.Future[None]:
        self.waiter = self.server.loop.create_future()
        return self.waiter

    def finish(self, error: EtcdError | None = None) -> None:
        """Send the status, unless the call already has one. The handler must do this last."""
        if self.finished:
            return
        self.finished = True
        self.task = None
        if self.timer is not None:
            self.timer.cancel()
        if error is None:
            self.stream.finish()
        else:
            if error.limit:
                incidents.note_refusal(error.limit, self.origin())
            self.stream.finish(error.code, quote(error.message, UNESCAPED).encode())
        if self.stream.headers is None:
            self.server.counts[self.method, error.code if error else 0] += 1
        self.connection.mark()

    def abort(self, error: EtcdError) -> None:
        """Cancel the handler, unless it has finished, and end the call with this error."""
        if self.task is not None:
            self.server.aborted.append(self.task)
            self.finish(error)

    def notify(self) -> None:
        """Handle new input, or that all responses have been sent."""
        if (
            self.stream.unread > UNCOUNTED_BYTES
            and self.server.usage.received > self.server.max_received
        ):
            self.abort(errors.too_many_requests())
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)
        if self.on_change is not None:
            self.on_change()

    def close(self) -> None:
        if not self.finished:
            self.abort(CANCELLED)
        self.hold(0)
        self.stream.call = self.on_change = None

    def sweep(self) -> None:
        stream, server = self.stream, self.server
        if self.receiving and server.sweeps - self.receiving > server.request_sweeps:
            self.abort(
                EtcdError(errors.UNAVAILABLE, "etcdserver: the request did not arrive in time")
            )
        self.stalled = self.stalled + 1 if stream.unsent and stream.sent == self.sent else 0
        self.sent = stream.sent
        if self.stalled > server.idle_sweeps and not self.may_stall():
            self.stalled = 0
            stream.reset()
            self.connection.mark()

    def may_stall(self) -> bool:
        """Return whether to wait for a client that is not reading. Many cannot resume a watch."""
        return not self.finished and not response_memory().is_scarce()


class Connection(asyncio.Protocol):
    """One client's HTTP/2 connection."""

    def __init__(self, server: Server, transport: asyncio.BaseTransport) -> None:
        self.server = server
        self.transport = cast(asyncio.Transport, transport)
        self.session = Session(server.usage, server.max_calls // 2, server.max_header_bytes)
        self.calls: set[Call] = set()
        self.certificate: tuple[str, ...] | None = None  # the client's names, once needed
        self.input = NO_INPUT  # received, but not yet processed
        self.reading = True
        self.paused = False  # the client is not reading
        self.dirty = False  # in server.dirty
        self.since = server.sweeps  # the sweep at which it last had a call, or was last paused

    def data_received(self, data: bytes) -> None:
        if len(data) <= SLICE and not (self.input or self.paused) and self.server.share.has_time():
            self.feed(data)
            if self.session.is_quiet:
                return
        else:
            self.input = memoryview(bytes(self.input) + data)
            self.set_reading(False)
        self.mark()

    def connection_lost(self, error: Exception | None) -> None:
        self.input = NO_INPUT
        self.session.close()
        self.dispatch()
        self.server.forget(self)

    def pause_writing(self) -> None:
        self.paused = True
        self.since = self.server.sweeps

    def resume_writing(self) -> None:
        self.paused = False
        self.mark()

    def mark(self) -> None:
        """Have `flush` called soon."""
        if not self.dirty:
            self.dirty = True
            server = self.server
            server.dirty.append(self)
            if not server.flushing:
                server.flushing = True
                server.loop.call_soon(server.flush)

    def flush(self) -> None:
        """Process postponed input, and write the frames that are ready."""
        self.dirty = False
        while self.input and not self.paused:
            data = bytes(self.input[:SLICE])
            self.input = self.input[SLICE:] or NO_INPUT
            self.feed(data)
            if not self.server.share.has_time():
                break
        if self.transport.is_closing():
            return
        if not self.paused:
            if output := self.session.output(WRITE_BYTES):
                self.transport.write(output)
                self.dispatch()
            if len(output) >= WRITE_BYTES or self.input:
                self.mark()
            elif self.session.ended:
                self.transport.close()
                return
        if self.paused or not self.reading:
            self.set_reading(not self.input and not self.paused)

    def set_reading(self, reading: bool) -> None:
        if reading != self.reading and not self.transport.is_closing():
            self.reading = reading
            if reading:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def feed(self, data: bytes) -> None:
        try:
            self.session.receive(data)
        except ProtocolError:
            self.abort()
        self.dispatch()

    def abort(self) -> None:
        self.input = NO_INPUT
        self.session.close()
        self.transport.abort()

    def dispatch(self) -> None:
        """Start, wake or cancel the calls whose streams have changed."""
        server = self.server
        for stream in self.session.changes():
            call = stream.call
            if call is None and not stream.closed:
                call = stream.call = Call(server, self, stream)
                self.calls.add(call)
                server.calls += 1
                if server.drained is not None:
                    call.finish(stopped())
                elif server.calls + len(server.aborted) > server.max_calls:
                    call.finish(errors.too_many_requests())
                else:
                    call.task = server.tasks.create_task(server.handler(call))
            elif call is not None and stream.closed:
                call.close()
                self.calls.remove(call)
                server.calls -= 1
                if not self.paused:
                    self.since = server.sweeps
            elif call is not None:
                call.notify()

    def shut_down(self) -> None:
        """End the endless calls, and close the connection once the others are complete."""
        self.session.shut_down()
        for call in self.calls:
            if call.endless:
                call.abort(stopped())
        self.mark()

    def sweep(self) -> None:
        waited = self.server.sweeps - self.since
        timeout = self.server.idle_sweeps
        if self.paused:
            if waited > timeout and not any(call.may_stall() for call in self.calls):
                self.abort()
        elif waited > (IDLE_TIMEOUTS + 1) * timeout and not self.calls:
            self.abort()
        elif waited == IDLE_TIMEOUTS * timeout and not self.calls:
            self.shut_down()
        for call in self.calls:
            call.sweep()


class Server:
    """The connections of one port, and the limits that they share."""

    def __init__(
        self,
        handler: Callable[[Call], Coroutine[None, None, None]],
        config: Config,
        max_connections: int,
    ) -> None:
        self.handler = handler
        self.loop = asyncio.get_running_loop()
        # This limits how much of each iteration of the loop the frames of all connections take.
        self.share = Queue()
        self.tasks = Tasks(self.loop)
        http = config.http
        self.max_connections = max_connections
        self.max_calls = config.etcd.max_streams
        self.max_header_bytes = http.max_header_bytes
        self.max_message_bytes = http.max_body_bytes
        self.max_received = max(config.limits.waiting_bytes, 2 * http.max_body_bytes)
        self.sweep_s = max(
            0.01, min(SWEEP_S, http.header_timeout_ms / 8000, http.idle_timeout_ms / 8000)
        )
        self.request_sweeps = round(http.header_timeout_ms / 1000 / self.sweep_s) + 1
        self.idle_sweeps = round(http.idle_timeout_ms / 1000 / self.sweep_s) + 1
        self.sweeps = 1
        self.timer: asyncio.TimerHandle | None = None
        self.usage = Usage()
        response_memory().buffered = partial(getattr, self.usage, "unsent")
        self.aborted: deque[Task] = deque()  # handlers to be cancelled
        self.open: set[Connection] = set()
        self.dirty: deque[Connection] = deque()
        self.flushing = False  # a call of `flush` is scheduled
        self.calls = 0
        self.counts: dict[tuple[str, int], int] = defaultdict(int)  # by method and status code
        self.drained: asyncio.Future[None] | None = None

    def accept(self, transport: asyncio.BaseTransport) -> Connection | None:
        """Return the protocol for a new connection, or None if there are too many."""
        if len(self.open) >= self.max_connections or self.drained is not None:
            return None
        connection = Connection(self, transport)
        self.open.add(connection)
        if self.timer is None:
            self.timer = self.loop.call_later(self.sweep_s, self.sweep)
        return connection

    def forget(self, connection: Connection) -> None:
        self.open.discard(connection)
        # The next flush cancels the connection's handlers.
        connection.mark()
        if not self.open and self.drained is not None and not self.drained.done():
            self.drained.set_result(None)

    def flush(self) -> None:
        """Flush the connections in turn, until the loop has other work to do."""
        for turn in range(len(self.dirty)):
            connection = self.dirty.popleft()
            try:
                connection.flush()
            except Exception as error:
                # A closed transport raises RuntimeError, which is no internal error either.
                if not isinstance(error, (ProtocolError, RuntimeError)):
                    logger.exception("internal error on a gRPC connection; closing it")
                connection.abort()
            if turn % 16 == 15 and not self.share.has_time():
                break
        for _ in range(min(WAKES, len(self.aborted))):
            self.aborted.popleft().cancel()
        self.flushing = bool(self.dirty or self.aborted)
        if self.flushing:
            self.loop.call_soon(self.flush)

    def sweep(self) -> None:
        self.sweeps += 1
        self.timer = self.loop.call_later(self.sweep_s, self.sweep) if self.open else None
        for connection in list(self.open):
            connection.sweep()

    def drain(self) -> asyncio.Future[None]:
        """Accept no more calls. The future resolves when all connections are closed."""
        if self.drained is None:
            self.drained = self.loop.create_future()
            for connection in self.open:
                connection.shut_down()
            if not self.open:
                self.drained.set_result(None)
            self.end_tls()
        return self.drained

    def end_tls(self) -> None:
        """Do not let a shutdown wait for the close_notify of a client that does not react."""
        for connection in list(self.open):
            if connection.transport.is_closing() and not has_unacked_bytes(connection.transport):
                connection.abort()
        if self.open:
            self.loop.call_later(TLS_CLOSE_S, self.end_tls)

    def close(self) -> None:
        self.drain()
        for connection in list(self.open):
            connection.abort()
            connection.dispatch()
        # The handlers are cancelled all at once, because the loop is about to stop.
        while self.aborted:
            self.aborted.popleft().cancel()


def stopped() -> EtcdError:
    return EtcdError(errors.UNAVAILABLE, "etcdserver: server stopped")
