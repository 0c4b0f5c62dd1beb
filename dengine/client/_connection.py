"""A non-blocking HTTP/1.1 connection that carries one request at a time. The caller polls it.

It tracks whether the request was sent in full, which decides whether a write may have been applied,
and whether the connection can be reused. Responses are parsed by httptools.
"""

from __future__ import annotations

import os
import socket
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from errno import ENOTCONN
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import httptools

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._system import stdio
from dengine._system.clock import monotonic
from dengine._system.unix import address_of
from dengine.errors import ForkedError

if TYPE_CHECKING:
    from dengine.client._tls import TlsSocket

CHUNK_BYTES = 1 << 16  # bytes per read
MAX_IDLE_S = 10.0  # maximum idle time before reuse; nodes close connections after 15 s
# The kernel stops retransmitting unacknowledged data after this time, even if the socket was closed
# or this process is paused.
UNACKNOWLEDGED_MS = 10_000
TCP_MAXRT, TCP_RXT_CONNDROPTIME = 5, 0x80  # the options on Windows and macOS, in seconds
# A struct linger that is on, with a time of 0. Its fields are shorts on Windows, and else ints.
NO_LINGER = b"".join(n.to_bytes(2 if sys.platform == "win32" else 4, sys.byteorder) for n in (1, 0))
RAFT = b"not a dengine peer"  # a node's reply to HTTP on its Raft port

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

SocketAddress = tuple[Any, ...] | str  # an IP address and port, or the path of a Unix socket


class TransportError(Exception):
    """No response arrived. If `sent`, the whole request went out and may have been applied."""

    def __init__(self, why: str, *, sent: bool = False) -> None:
        super().__init__(why)
        self.sent = sent


class WrongPort(Exception):
    """The address is a node's Raft port. Nothing was changed."""


class Response(NamedTuple):
    status: int
    headers: dict[bytes, str]  # names in lower case
    body: bytes
    stream: ResponseStream | None = None  # the body of a streamed response


class Attempts:
    """Counts the attempts to send one request, and limits the retries of a write to a time window.

    A node that receives a retry after the window might treat it as a new write.
    """

    count = 0
    latest = float("inf")  # end of the window, in monotonic()

    def __init__(self, window_s: float | None) -> None:
        self.window_s = window_s

    def begin(self, now: float) -> None:
        self.count += 1
        if self.count == 1 and self.window_s is not None:
            self.latest = now + self.window_s


class Connection:
    """A socket to one address, and the request in flight on it."""

    request: bytes
    attempts: Attempts
    parser: httptools.HttpResponseParser
    unparsed = b""  # received before the request was handed to this object

    sock: socket.socket | TlsSocket

    def __init__(
        self,
        family: int,
        address: SocketAddress,
        idle: list[Connection],
        secure: Callable[[socket.socket], TlsSocket] | None = None,
    ) -> None:
        """Start connecting, or raise TransportError. `idle` is its pool, and `secure` adds TLS."""
        self.idle = idle
        self.process = os.getpid()
        self.used = monotonic()
        try:
            stdio.hold()
            sock = self.sock = socket.socket(family, socket.SOCK_STREAM)
        except OSError as error:  # no IPv6 here, or too many open files
            pass_interrupt(error)
            raise TransportError(error.strerror or str(error)) from None
        self.fd = sock.fileno()
        try:
            sock.setblocking(False)
            if secure is not None:
                self.sock = secure(sock)
            if isinstance(address, str):
                connect_unix(sock, address)
            else:
                connect_tcp(sock, address)
        except BaseException as error:
            sock.close()
            pass_interrupt(error)
            if isinstance(error, OSError):
                raise TransportError(reason(error)) from None
            raise

    def start(self, request: bytes, attempts: Attempts, *, streamed: bool = False) -> None:
        """Begin a request. If `streamed`, a successful response is returned after its headers."""
        self.request, self.attempts, self.streamed = request, attempts, streamed
        self.sent = 0
        self.started = self.last_activity = monotonic()
        self.parser = httptools.HttpResponseParser(self)
        self.headers: dict[bytes, str] = {}
        self.body: list[bytes] = []
        self.has_headers = self.complete = self.keep_alive = False

    def resume(self, started: float, sent: int, received: bytes) -> None:
        """After `start`, account for what has been sent and received directly on the socket."""
        self.started = self.last_activity = started
        self.sent, self.unparsed = sent, received
        if sent:
            self.attempts.begin(started)

    @property
    def fully_sent(self) -> bool:
        """Whether the whole request has been sent."""
        return self.sent == len(self.request)

    @property
    def waits_to_send(self) -> bool:
        """Whether to poll for writability as well as readability."""
        return not (self.fully_sent or getattr(self.sock, "reads", False))

    def advance(self) -> Response | None:
        """Send and receive what is possible now, and return the response once it is complete.

        Raises TransportError or WrongPort.
        """
        broken = None
        if not self.fully_sent:
            try:
                self.send()
            except BlockingIOError:  # still connecting, or the send buffer is full
                pass
            except OSError as error:
                pass_interrupt(error)
                if not self.sent or getattr(error, "unread", False):
                    raise self.transport_error(error.strerror, error) from None
                broken = error  # the server may have responded early and closed
            if self.fully_sent or not self.sent:
                return None  # too early for a response
        self.receive(broken)
        if not (self.complete or self.is_streaming):
            return None
        coding = self.headers.get(b"content-encoding", "identity").strip().lower()
        if coding not in ("identity", ""):
            raise self.transport_error(
                f"a proxy compressed the response ({coding}); disable its compression"
            )
        return Response(
            self.parser.get_status_code(),
            self.headers,
            b"" if self.is_streaming else self.take_body(),
        )

    @property
    def is_streaming(self) -> bool:
        """Whether the response is successful and its body is being streamed."""
        return self.streamed and self.has_headers and self.parser.get_status_code() < 300

    def read_chunk(self) -> bytes | None:
        """Return the next chunk of the body: None if there is none yet, b"" at the end.

        Reads are bounded, so a slow consumer applies backpressure. Raises TransportError.
        """
        part = self.take_body()
        while not part and not self.complete:
            if not self.read(None):
                return None
            part = self.take_body()
        return part

    def take_body(self) -> bytes:
        body, self.body = self.body, []
        return b"".join(body)

    def send(self) -> None:
        now = monotonic()
        if now > self.attempts.latest and (not self.sent or self.attempts.count > 1):
            raise TransportError("the retry could not be sent in time")
        try:
            count = self.sock.send(memoryview(self.request)[self.sent :])
        except OSError as error:
            if not self.sent and (isinstance(error, ConnectionError) or error.errno == ENOTCONN):
                self.check_connecting(error)
            raise
        if not self.sent:
            self.attempts.begin(now)
        self.sent += count
        self.last_activity = now

    def check_connecting(self, error: OSError) -> None:
        """Raise what `send` raises on Linux while a socket connects, or after that has failed.

        Windows and macOS only report that it is not connected.
        """
        if code := self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, describe(code)) from None
        if error.errno == ENOTCONN:
            raise BlockingIOError from None

    def receive(self, broken: OSError | None) -> None:
        while not (self.complete or self.is_streaming) and self.read(broken):
            pass

    def read(self, broken: OSError | None) -> bool:
        """Read and parse one chunk. Return False if nothing is available."""
        try:
            data, self.unparsed = self.unparsed or self.sock.recv(CHUNK_BYTES), b""
        except BlockingIOError:
            if broken is not None:
                raise self.transport_error(broken.strerror) from None
            return False
        except OSError as error:
            pass_interrupt(error)
            raise self.transport_error(error.strerror, error) from None
        self.last_activity = monotonic()
        if not data:
            if not self.has_headers or {b"content-length", b"transfer-encoding"} & {*self.headers}:
                when = "mid-response" if self.has_headers else "without a response"
                raise self.transport_error(
                    broken.strerror if broken else f"the server closed the connection {when}"
                )
            self.complete = True  # the body ends with the connection
            return True
        try:
            self.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if isinstance(error, httptools.HttpParserCallbackError) and error.__context__:
                raise error.__context__ from None  # raised by a callback or a signal handler
            if RAFT in data:
                raise WrongPort from None
            raise self.transport_error("the response is not HTTP") from None
        return True

    def transport_error(self, why: str | None, error: OSError | None = None) -> TransportError:
        return TransportError(
            why or "connection lost", sent=self.fully_sent and not getattr(error, "unread", False)
        )

    # -------------------------------------------------------------------------- httptools callbacks
    def on_message_begin(self) -> None:
        if self.complete:
            raise self.transport_error("the server sent two responses to one request")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.has_headers = self.parser.get_status_code() >= 200

    def on_body(self, part: bytes) -> None:
        self.body.append(part)

    def on_message_complete(self) -> None:
        self.complete, self.keep_alive = self.has_headers, self.parser.should_keep_alive()
        if not self.has_headers:  # a 1xx response; the final one follows
            self.headers.clear()

    # ------------------------------------------------------------------------------------ cleanup
    def abort(self) -> None:
        """Reset the connection, so that the kernel discards whatever it has not delivered."""
        if self.process == os.getpid():  # after a fork, the parent still uses the socket
            with ignoring(OSError):
                self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        self.sock.close()
        self.clear()

    def clear(self) -> None:
        """Drop the buffers, and the parser, which forms a reference cycle with this object."""
        self.request = b""
        self.body = []
        self.__dict__.pop("parser", None)


def connect_tcp(sock: socket.socket, address: tuple[Any, ...]) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with ignoring(OSError):  # not every kernel has it
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        elif option := {"win32": TCP_MAXRT, "darwin": TCP_RXT_CONNDROPTIME}.get(sys.platform):
            sock.setsockopt(socket.IPPROTO_TCP, option, UNACKNOWLEDGED_MS // 1000)
    with suppress(BlockingIOError):  # in progress
        sock.connect(address)


def connect_unix(sock: socket.socket, path: str) -> None:
    """Connect at once or raise OSError. On Linux, the directory's path may have any length."""
    try:
        with address_of(path) as address:
            sock.connect(address)
    except BlockingIOError:  # unlike with TCP, the kernel does not keep trying
        raise OSError("too many connections are waiting to be accepted") from None


class Pool(Protocol):
    """The pool that a connection belongs to."""

    failed: float  # time of its last failure

    def mark_failed(self) -> None: ...
    def release(self, connection: Connection) -> None: ...
    def abort(self, connection: Connection) -> None: ...


class ResponseStream:
    """A streamed response body. It owns its connection, and aborts it if garbage collected."""

    connection: Connection | None = None

    def __init__(self, pool: Pool, connection: Connection) -> None:
        self.pool, self.connection = pool, connection
        # Unlike `__del__`, which would swallow Ctrl-C, this runs only for an abandoned stream.
        self.finalizer = weakref.finalize(self, pool.abort, connection)
        self.finalizer.atexit = False

    def read_chunk(self) -> bytes | None:
        """Return the next chunk: None if there is none yet, b"" at the end."""
        if self.connection is None:
            return b""
        if self.connection.process != os.getpid():
            raise ForkedError("this response belongs to the parent process; repeat the request")
        part = self.connection.read_chunk()
        if part == b"":
            connection, self.connection = self.connection, None
            self.finalizer.detach()
            self.pool.release(connection)
        return part

    def has_ended(self) -> bool:
        """Return whether the last chunk has been read. The connection may stay open."""
        return self.connection is None or self.connection.complete

    def fileno(self) -> int:
        """Return the descriptor to poll, or -1 after the end."""
        return -1 if self.connection is None else self.connection.sock.fileno()

    def wake(self) -> None:
        """Shut the socket down to wake another thread that is waiting on it."""
        if self.connection is not None:
            with ignoring(OSError):  # it is no longer connected
                self.connection.sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self.connection is not None:
            self.connection = None
            self.finalizer()


ENDED = ResponseStream.__new__(ResponseStream)  # what remains of a body that came with its headers


class Lookup:
    """Resolves a host name in a thread, so that a slow DNS server cannot outlast a timeout."""

    found: list[tuple[int, tuple[Any, ...]]] | str = "the host name was not resolved"
    done = notify = -1  # the ends of a socket pair

    def __init__(self, host: str, port: int) -> None:
        """Start the lookup, or raise TransportError."""
        import threading

        self.host, self.port = host, port
        try:
            stdio.hold()
            self.done, self.notify = (end.detach() for end in socket.socketpair())
            threading.Thread(target=self.resolve, name="dengine-name", daemon=True).start()
        except (OSError, RuntimeError) as error:  # too many files or threads
            pass_interrupt(error)
            raise TransportError(f"cannot start resolving {host}: {reason(error)}") from None

    def __del__(self) -> None:
        if self.done >= 0:
            socket.close(self.done)
            socket.close(self.notify)

    def subscribe(self) -> int:
        """Return a new descriptor that is readable once the lookup is done. Raises TransportError.

        Each waiter needs its own, because an event loop has one callback per descriptor.
        """
        try:
            return socket.dup(self.done)
        except OSError as error:
            pass_interrupt(error)
            raise TransportError(f"cannot resolve {self.host}: {reason(error)}") from None

    def resolve(self) -> None:
        try:
            self.found = addresses_of(self.host, self.port)
        except (OSError, UnicodeError) as error:
            self.found = f"cannot resolve {self.host}: {reason(error)}"
        notify = socket.socket(fileno=self.notify)
        try:
            notify.shutdown(socket.SHUT_WR)
        finally:
            notify.detach()


def addresses_of(host: str, port: int, flags: int = 0) -> list[tuple[int, tuple[Any, ...]]]:
    """Return the (family, address) pairs of a host, without duplicates."""
    name = host.encode()  # passing a str would import the idna codec
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((int(family), address) for family, _, _, _, address in found))


def describe(code: int) -> str:
    """Return the message for a socket's error code."""
    if sys.platform == "win32":  # os.strerror does not know those of Winsock
        from ctypes import FormatError

        return FormatError(code).rstrip(".")
    return os.strerror(code)


def reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)
