"""A non-blocking HTTP/1.1 connection that carries one request at a time. The caller polls it.

It tracks whether the request was sent in full, which decides whether a write may have been applied,
and whether the connection can be reused. Responses are parsed by httptools.

The clients use no HTTP library, as they need three things that aiohttp and httpx do not offer
together:

- to know whether any of a request was sent, which separates "not applied" from "unknown";
- to be the only layer that retries (aiohttp repeats PUT and DELETE on a closed connection);
- to reset just the connection of an abandoned or cancelled request, so that the kernel cannot
  deliver it later.
"""

from __future__ import annotations

import os
import socket
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from errno import ENOTCONN
from functools import partial
from itertools import repeat
from operator import attrgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Generic, Protocol, Self, TypeVar

import httptools

from dengine import _later as later
from dengine._model.interrupts import ignoring
from dengine.client._network import reason
from dengine.errors import ForkedError

if TYPE_CHECKING:
    from dengine.client._auth import Credentials
    from dengine.client._cluster import Cluster
    from dengine.client._network import Network
    from dengine.client._resolver import SocketAddress
    from dengine.client._tls import TlsSocket

    class Host(Protocol):
        """What a connection needs of an Endpoint."""

        name: str
        credentials: Credentials
        cluster: Cluster
        secure: Callable[[socket.socket], TlsSocket] | None

    class Pool(Protocol):
        """What a connection and its stream need of an Address, which imports this module."""

        network: Network
        family: int
        address: SocketAddress
        url: str
        idle: list[Connection[Self]]
        busy: set[Connection[Self]]

        @property
        def endpoint(self) -> Host: ...
        def mark_failed(self) -> None: ...
        def release(self, connection: Connection[Self]) -> None: ...


A = TypeVar("A", bound="Pool", covariant=True)
CHUNK_BYTES = 1 << 16  # bytes per read
# A struct linger that is on, with a time of 0. Its fields are shorts on Windows, and else ints.
NO_LINGER = b"".join(n.to_bytes(2 if sys.platform == "win32" else 4, sys.byteorder) for n in (1, 0))
RAFT = b"not a dengine peer"  # a node's reply to HTTP on its Raft port
# Header names as nodes spell them. A proxy may change their case.
NAMES = b"""Cache-Control Content-Encoding Content-Length Content-Type Date Dengine-Cluster
    Dengine-Deadline Dengine-Revision ETag Idempotency-Key Location Retry-After Server
    Transfer-Encoding Vary X-Accel-Buffering""".split()
SPELLED = frozenset(NAMES)
SPELLING = {name.lower(): name for name in NAMES}

Head = tuple[int, bool, dict[bytes, bytes]]  # the status, whether to keep alive, and the headers

# The exceptions that decoding a malformed response can raise.
MALFORMED = (
    ValueError,
    TypeError,
    LookupError,
    AttributeError,
    ArithmeticError,
    RecursionError,
    StopIteration,
    AssertionError,
)


class TransportError(Exception):
    """No response arrived. If `sent`, the whole request went out and may have been applied."""

    def __init__(self, why: str, *, sent: bool = False) -> None:
        super().__init__(why)
        self.sent = sent


class WrongPort(TransportError):
    """The address is a node's Raft port. Nothing was changed."""


class Message(Protocol):
    """What a connection needs of a request."""

    @property
    def streamed(self) -> bool: ...
    def encode(self, host: str, headers: str, /) -> bytes: ...


class Response:
    __slots__ = ("body", "headers", "status", "stream")

    stream: ResponseStream  # the body, if the request is streamed and has succeeded

    def __init__(self, status: int, headers: dict[bytes, bytes], body: bytes = b"") -> None:
        self.status = status
        self.headers = headers
        self.body = body

    def header(self, name: bytes) -> str:
        return self.headers.get(name, b"").decode("latin-1").strip()


class Connection(Generic[A]):
    """A socket to one address, and the request in flight on it."""

    sock: socket.socket | TlsSocket
    response: Response | None  # once its headers have arrived
    # The owner of the request sets these times, on its network's clock.
    started = last_activity = 0.0

    def __init__(self, address: A) -> None:
        """Start connecting to an Address, which has the pool. Raises TransportError."""
        self.address = address
        self.idle = address.idle  # its pool; closing the address replaces that list
        self.process = os.getpid()
        self.headers: dict[bytes, bytes] = {}
        self.body: list[bytes] = []
        self.events: list[Head | None] = []  # from the parser; None is the end of a message
        self.parser = httptools.HttpResponseParser(self.callbacks())
        try:
            sock = self.sock = address.network.connect(address.family, address.address)
        except OSError as error:
            raise TransportError(reason(error)) from None
        self.fd = sock.fileno()
        self.is_readable = address.network.poller(self.fd)
        if (secure := address.endpoint.secure) is not None:
            try:
                self.sock = secure(sock)
            except BaseException:
                sock.close()
                raise

    def start(self, request: Message, now: float) -> None:
        """Begin a request, which `advance` sends."""
        endpoint = self.address.endpoint
        headers = endpoint.credentials.header + endpoint.cluster.header
        self.request = request.encode(endpoint.name, headers)
        self.streamed = request.streamed
        self.started = self.last_activity = now
        self.sent = 0  # bytes
        self.response = None
        self.fully_sent = self.complete = False

    @property
    def waits_to_send(self) -> bool:
        """Whether to poll for writability as well as readability."""
        return not (self.fully_sent or getattr(self.sock, "reads", False))

    @property
    def has_begun(self) -> bool:
        """Whether any part of the request may have left, also as ciphertext."""
        return bool(self.sent or getattr(self.sock, "pending_bytes", 0))

    def advance(self) -> Response | None:
        """Send and receive what is possible now. Raises TransportError.

        Return the response once it is complete, or can be streamed. The caller then calls `finish`.
        """
        broken = ""
        if not self.fully_sent:
            request = self.request
            sent = self.sent
            try:
                self.sent += self.sock.send(memoryview(request)[sent:] if sent else request)
            except BlockingIOError:  # still connecting, or the send buffer is full
                pass
            except OSError as error:
                broken = reason(error)  # the server may have responded early and closed
                if not sent or getattr(error, "unread", False):
                    self.check_connecting(error)
            self.fully_sent = self.sent == len(request)
            if self.fully_sent or not self.sent:
                return None  # too early for a response
        while not self.complete:
            if self.streamed and self.response and self.response.status < 300:
                break
            if not self.read(broken):
                return None
        return self.response

    def finish(self, response: Response) -> None:
        """Complete the response, and pass the connection to its pool or to a stream."""
        if self.streamed and response.status < 300:
            # The connection keeps a copy without the stream, because it must not keep an abandoned
            # stream alive.
            self.response = Response(response.status, response.headers)
            response.stream = ResponseStream(self)
        else:
            response.body = b"".join(self.body)
            self.address.release(self)

    def take_body(self) -> bytes:
        body = b"".join(self.body)
        self.body.clear()
        return body

    def check_connecting(self, error: OSError) -> None:
        """Raise TransportError for a request that the server has not read, unless it may yet.

        Windows and macOS report only that a socket is not connected, also while it connects.
        """
        if isinstance(error, ConnectionError) or error.errno == ENOTCONN:
            if code := self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                error = OSError(code, describe(code))
            elif error.errno == ENOTCONN:
                return
        raise TransportError(reason(error)) from None

    def read(self, broken: str) -> bool:
        """Read and parse a chunk. Return False if there is none. `broken` is why sending failed."""
        try:
            data = self.sock.recv(CHUNK_BYTES)
        except BlockingIOError:
            if broken:
                raise self.transport_error(broken) from None
            return False
        except OSError as error:
            raise self.transport_error(reason(error), error) from None
        if not data:
            framing = {b"Content-Length", b"Transfer-Encoding"}
            if not self.response or framing & self.response.headers.keys():
                when = "mid-response" if self.response else "without a response"
                raise self.transport_error(broken or f"the server closed the connection {when}")
            self.complete = True  # the body ends with the connection
            self.keep_alive = False
            return True
        try:
            self.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            if RAFT in data:
                raise WrongPort("the Raft port of a node") from None
            raise self.transport_error("the response is not HTTP") from None
        for head in self.events:
            if head is None:
                self.complete = self.response is not None
            else:
                self.on_head(*head)
        self.events.clear()
        return True

    def transport_error(self, why: str, error: OSError | None = None) -> TransportError:
        return TransportError(why, sent=self.fully_sent and not getattr(error, "unread", False))

    # ------------------------------------------------------------------------------------ parsing
    def callbacks(self) -> SimpleNamespace:
        """Return callbacks for httptools that only record what it has parsed.

        They run no Python code, and so no signal handler. Httptools passes on a callback's
        exception only as the `__context__` of its own, which Python replaces in an `except` block.
        """
        parser = map(attrgetter("parser"), repeat(self))
        heads = zip(
            map(httptools.HttpResponseParser.get_status_code, parser),
            map(httptools.HttpResponseParser.should_keep_alive, parser),
            map(dict.copy, repeat(self.headers)),
            strict=False,
        )
        return SimpleNamespace(
            on_message_begin=self.headers.clear,
            on_header=self.headers.__setitem__,
            on_headers_complete=map(self.events.append, heads).__next__,
            on_body=self.body.append,
            on_message_complete=partial(self.events.append, None),
        )

    def on_head(self, status: int, keep_alive: bool, headers: dict[bytes, bytes]) -> None:
        if self.response is not None:
            raise self.transport_error("the server sent two responses to one request")
        if status < 200:  # the final response follows
            return
        self.keep_alive = keep_alive
        if not SPELLED.issuperset(headers):
            headers = {SPELLING.get(name.lower(), name): value for name, value in headers.items()}
        self.response = response = Response(status, headers)
        if b"Dengine-Cluster" in headers and (status < 400 or status in (404, 412)):
            self.address.endpoint.cluster.learn(response.header(b"Dengine-Cluster"))
        if b"Content-Encoding" in headers and (
            coding := response.header(b"Content-Encoding").lower()
        ) not in ("identity", ""):
            raise self.transport_error(
                f"a proxy compressed the response ({coding}); disable its compression"
            )

    # ------------------------------------------------------------------------------------ cleanup
    def abort(self) -> None:
        """Reset the connection, so that the kernel discards whatever it has not delivered."""
        if self.process == os.getpid():  # after a fork, the parent still uses the socket
            with ignoring(OSError):
                self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        self.close()

    def close(self) -> None:
        self.address.busy.discard(self)
        self.sock.close()
        self.request = b""
        self.body.clear()
        with suppress(AttributeError):
            # The parser forms a reference cycle with this object.
            del self.parser


class ResponseStream:
    """A streamed response body. It owns its connection, and aborts it if garbage collected."""

    connection: Connection[Pool] | None = None
    rest = b""  # the unread part of a body that came with its headers

    def __init__(self, connection: Connection[Pool]) -> None:
        self.address = connection.address
        if connection.complete:
            self.rest = connection.take_body()
            self.address.release(connection)
            return
        self.connection = connection
        # Unlike `__del__`, which would swallow Ctrl-C, this runs only for an abandoned stream.
        self.finalizer = weakref.finalize(self, connection.abort)
        self.finalizer.atexit = False

    def read_chunk(self) -> bytes | None:
        """Return the next chunk: None if there is none yet, b"" at the end.

        Reads are bounded, so a slow consumer applies backpressure. Raises TransportError.
        """
        if (connection := self.connection) is None:
            part, self.rest = self.rest, b""
            return part
        if connection.process != os.getpid():
            raise ForkedError("this response belongs to the parent process; repeat the request")
        while not connection.body and not connection.complete:
            if not connection.read(""):
                return None
        if not (part := connection.take_body()):
            self.connection = None
            self.finalizer.detach()
            self.address.release(connection)
        return part

    def has_ended(self) -> bool:
        """Return whether the last chunk has been read. The connection may stay open."""
        return self.connection is None or self.connection.complete

    def fileno(self) -> int:
        """Return the descriptor to poll, or -1 after the end."""
        return -1 if self.connection is None else self.connection.sock.fileno()

    def wake(self) -> None:
        """Shut the socket down to wake another thread that is waiting on it."""
        if (connection := self.connection) is not None:
            with ignoring(OSError):  # it is no longer connected
                connection.sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self.connection is not None:
            self.connection = None
            self.finalizer()


def describe(code: int) -> str:
    """Return the message for a socket's error code."""
    if sys.platform == "win32":  # os.strerror does not know those of Winsock
        return later.ctypes.FormatError(code).rstrip(".")
    return os.strerror(code)
