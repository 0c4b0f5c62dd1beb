"""One HTTP request on one connection, which never waits: whoever asks polls, over several at once.

Decides when a request has been sent whole, when its answer is complete, and whether the connection
can be used again. Knows nothing of keys, values or nodes. httptools parses.
"""
from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import httptools

from dengine._system import stdio
from dengine.errors import ForkedError

if TYPE_CHECKING:
    from dengine.client._tls import Secure

PIECE = 1 << 16  # bytes read at once
KEEP_S = 10.0  # a connection that was idle for longer is not used again: nodes close it after 15 s
# What was sent and never arrived is given up by the kernel after this time, also where it was asked
# to close the connection, or where this process was stopped.
UNACKNOWLEDGED_MS = 10_000
RAFT = b"not a dengine peer"  # what a node says to HTTP on the port where it expects other nodes

# What decoding a response raises if it has not the form that a node sends.
MALFORMED = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError,
             StopIteration, AssertionError)


class Lost(Exception):
    """There is no answer. `sent`: all of the request was, so that it may have been obeyed."""

    def __init__(self, why: str, *, sent: bool = False) -> None:
        super().__init__(why)
        self.sent = sent


class WrongPort(Exception):
    """A node listens there, but for other nodes: nothing was changed."""


class Answer(NamedTuple):
    status: int
    headers: dict[bytes, str]  # names in small letters
    body: bytes
    rest: Rest | None = None  # of a result that is streamed: its body


class Copies:
    """How often one request was begun to be sent. Those of a write are sent within `repeat_s` after
    the first, or not at all: who gets one later may take it for a new write."""

    count = 0
    latest = float("inf")  # as time.monotonic()

    def __init__(self, repeat_s: float | None) -> None:
        self.repeat_s = repeat_s

    def begin(self, now: float) -> None:
        self.count += 1
        if self.count == 1 and self.repeat_s is not None:
            self.latest = now + self.repeat_s


class Connection:
    """A socket to one address, and the request that is under way on it."""

    request: bytes
    copies: Copies
    parser: httptools.HttpResponseParser

    sock: socket.socket | Secure

    def __init__(self, family: int, address: tuple[Any, ...], idle: list[Connection],
                 secure: Callable[[socket.socket], Secure] | None = None) -> None:
        """Raises Lost. `idle`: where it goes when it has nothing to do; `secure` adds TLS."""
        self.idle = idle
        self.process = os.getpid()
        self.used = time.monotonic()
        try:
            stdio.hold()
            sock = self.sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        except OSError as error:  # no IPv6 here, or too many open files
            raise Lost(error.strerror or str(error)) from None
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with suppress(OSError):  # not every kernel has it
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
            if secure is not None:
                self.sock = secure(sock)
            sock.connect(address)
        except BlockingIOError:
            pass
        except OSError as error:
            self.sock.close()
            raise Lost(error.strerror or str(error)) from None

    def old(self) -> bool:
        """The other side closes it soon, or has done so."""
        return time.monotonic() - self.used > KEEP_S

    def usable(self) -> bool:
        """It is not old, and the other side has not taken leave of it."""
        if self.old():
            return False
        waiting = select.poll()
        waiting.register(self.sock, select.POLLIN)
        return not waiting.poll(0)

    def ask(self, request: bytes, copies: Copies, *, streamed: bool = False) -> None:
        """`streamed`: a result is an answer as soon as its head is there; `part` has the rest."""
        self.request, self.copies, self.streamed = request, copies, streamed
        self.sent = 0
        self.begun = self.moved = time.monotonic()  # the latter: when bytes last went either way
        self.parser = httptools.HttpResponseParser(self)
        self.headers: dict[bytes, str] = {}
        self.body: list[bytes] = []
        self.headed = self.complete = self.lasting = False

    @property
    def whole(self) -> bool:
        """All of the request was sent."""
        return self.sent == len(self.request)

    @property
    def waits_to_send(self) -> bool:
        """For its socket to take more, too; else only for what the other side says."""
        return not (self.whole or getattr(self.sock, "reads", False))

    def go_on(self) -> Answer | None:
        """As far as it gets now; the answer once it is complete. Raises Lost and WrongPort."""
        broken = None
        if not self.whole:
            try:
                self.send()
            except BlockingIOError:  # it is not yet connected, or has taken as much as it can
                pass
            except OSError as error:
                if not self.sent or getattr(error, "unread", False):
                    raise self.lost(error.strerror, error) from None
                broken = error  # perhaps it was refused before all was sent
            if self.whole or not self.sent:
                return None  # an answer takes its time
        self.receive(broken)
        if not (self.complete or self.flows):
            return None
        coding = self.headers.get(b"content-encoding", "identity").strip().lower()
        if coding not in ("identity", ""):
            raise self.lost(f"a proxy has compressed the response ({coding}): turn that off")
        return Answer(self.parser.get_status_code(), self.headers,
                      b"" if self.flows else self.taken())

    @property
    def flows(self) -> bool:
        """The body that comes is a result, which is streamed."""
        return self.streamed and self.headed and self.parser.get_status_code() < 300

    def part(self) -> bytes | None:
        """What came of the body since; at most PIECE is read, so that the sender waits for whoever
        is slow. None: nothing yet; b"" at its end. Raises Lost."""
        part = self.taken()
        while not part and not self.complete:
            if not self.read(None):
                return None
            part = self.taken()
        return part

    def taken(self) -> bytes:
        body, self.body = self.body, []
        return b"".join(body)

    def send(self) -> None:
        now = time.monotonic()
        if now > self.copies.latest and (not self.sent or self.copies.count > 1):
            raise Lost("it could not be sent in time: a copy was sent before")
        count = self.sock.send(memoryview(self.request)[self.sent:])
        if not self.sent:
            self.copies.begin(now)
        self.sent += count
        self.moved = now

    def receive(self, broken: OSError | None) -> None:
        while not (self.complete or self.flows) and self.read(broken):
            pass

    def read(self, broken: OSError | None) -> bool:
        """A piece, if one is there."""
        try:
            data = self.sock.recv(PIECE)
        except BlockingIOError:
            if broken is not None:
                raise self.lost(broken.strerror) from None
            return False
        except OSError as error:
            raise self.lost(error.strerror, error) from None
        self.moved = time.monotonic()
        if not data:
            if not self.headed or {b"content-length", b"transfer-encoding"} & {*self.headers}:
                raise self.lost(broken.strerror if broken else "it closed the connection "
                                + ("within its answer" if self.headed else "without an answer"))
            self.complete = True  # its end is that of the connection
            return True
        try:
            self.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if isinstance(error, httptools.HttpParserCallbackError) and error.__context__:
                raise error.__context__ from None  # of a signal handler, such as Ctrl-C
            if RAFT in data:
                raise WrongPort from None
            raise self.lost("what it answers is not HTTP") from None
        return True

    def lost(self, why: str | None, error: OSError | None = None) -> Lost:
        return Lost(why or "the connection broke",
                    sent=self.whole and not getattr(error, "unread", False))

    # ------------------------------------------------------------------------- what httptools calls
    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.headed = self.parser.get_status_code() >= 200

    def on_body(self, part: bytes) -> None:
        self.body.append(part)

    def on_message_complete(self) -> None:
        self.complete, self.lasting = self.headed, self.parser.should_keep_alive()
        if not self.headed:  # 103, say: the answer is still to come
            self.headers.clear()

    # --------------------------------------------------------------------------------- afterwards
    def release(self, idle: list[Connection]) -> None:
        """Keeps it for the next request, if that is possible and nobody closed all meanwhile."""
        lasting = self.idle is idle and self.whole and self.lasting
        self.forget()
        if lasting:
            self.used = time.monotonic()
            idle.append(self)
        else:
            self.sock.close()

    def give_up(self) -> None:
        """What has not yet arrived never will: the kernel forgets it, and resets the connection."""
        if self.process == os.getpid():  # else the parent still uses the socket
            with suppress(OSError):
                self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        self.sock.close()
        self.forget()

    def forget(self) -> None:
        """What may be large. The parser refers to this object, which would live on with it."""
        self.request = b""
        self.body = []
        self.__dict__.pop("parser", None)


class Owner(Protocol):
    """Of connections that have nothing to do."""

    failed: float  # when it last did not answer as it should

    def release(self, connection: Connection) -> None: ...
    def give_up(self, connection: Connection) -> None: ...


class Rest:
    """The body of an answer that is read by and by, from a connection that nobody else uses
    meanwhile. One that is forgotten gives its connection up."""

    def __init__(self, owner: Owner, connection: Connection) -> None:
        self.owner = owner
        self.connection: Connection | None = connection

    def part(self) -> bytes | None:
        """None: nothing is there yet; b"": that was all. Raises Lost."""
        if self.connection is None:
            return b""
        if self.connection.process != os.getpid():
            raise ForkedError("this response is read by the parent of this process: ask again here")
        part = self.connection.part()
        if part == b"":
            self.owner.release(self.connection)
            self.connection = None
        return part

    def fileno(self) -> int:
        """To wait for more; -1 after the end."""
        return -1 if self.connection is None else self.connection.sock.fileno()

    def wake(self) -> None:
        """Lets another thread that waits for more see that there is none."""
        if self.connection is not None:
            self.connection.sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            self.owner.give_up(connection)

    def __del__(self) -> None:
        self.close()


class Lookup:
    """The addresses of a name. A thread of its own asks for them: a name server that is silent
    holds up nobody who has a time-out. Its `fileno` is readable, for all who wait, once it is done.
    """

    found: list[tuple[int, tuple[Any, ...]]] | str = "its name was not looked up"
    done = -1

    def __init__(self, host: str, port: int) -> None:
        """Raises Lost."""
        import threading

        self.host, self.port = host, port
        try:
            self.done = os.eventfd(0, os.EFD_CLOEXEC)
            threading.Thread(target=self.look_up, name="dengine-name", daemon=True).start()
        except (OSError, RuntimeError) as error:  # too many files or threads
            raise Lost(f"the name {host} was not looked up: {reason(error)}") from None

    def __del__(self) -> None:
        if self.done >= 0:
            os.close(self.done)

    def fileno(self) -> int:
        return self.done

    def look_up(self) -> None:
        try:
            self.found = addresses_of(self.host, self.port)
        except (OSError, UnicodeError) as error:
            self.found = f"the name {self.host} has no address: {reason(error)}"
        os.eventfd_write(self.done, 1)


def addresses_of(host: str, port: int, flags: int = 0) -> list[tuple[int, tuple[Any, ...]]]:
    """Family and address of each."""
    name = host.encode()  # as text, Python would load its tables of all alphabets for it
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((int(family), address) for family, _, _, _, address in found))


def reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)
