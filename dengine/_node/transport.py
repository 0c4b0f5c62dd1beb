"""Accepts and dials connections, with TLS if it is configured.

The listener detects whether a connection uses TLS, and paces and limits the handshakes. It serves
plaintext ports too, as the standard loop's server leaves a connection open if it is closed just
after accepting it. uvloop's server takes a third of the work, but accepts only one connection in
each iteration of the loop, so there the listener accepts the others.

asyncio's own TLS server cannot reload certificates or limit handshakes, and it drops the TLS alert.
Without that alert, a rejected client could not know that its write was never read.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, TypedDict, TypeVar

from dengine._core.calls.pacing import Queue
from dengine._node.resolver import connect
from dengine._system.rate_limiter import LogRateLimiter
from dengine._system.tls_errors import explain_tls_error

if TYPE_CHECKING:
    from dengine._security.tls import Identity

log = logging.getLogger("dengine.tls")

HANDSHAKE_S = 5.0  # that a handshake may wait for its client; it takes two round trips
CROWDED_S = 2.0  # the same, at the limit of handshakes; a proxy that opens hundreds needs so long
SWEEP_S = 0.25  # between checks of both
ALERT_S = 1.0  # time allowed for delivering a TLS alert to a rejected client
MAX_HANDSHAKES = 256  # at once; further connections wait in the kernel's backlog
# Connections accepted per iteration. With more, a port that evicts its oldest silent connection
# (the health port, the Raft port) could do so before it has read the first bytes of that one.
ACCEPT_BATCH = 16
HANDSHAKE_COST_S = 0.001  # what a handshake counts for in its share of an iteration
NO_FILES_S = 0.1  # delay before accepting again after running out of file descriptors
HELLO = b"\x16"  # the first byte of a TLS handshake
PLAIN = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/problem+json\r\n"
    b"Connection: close\r\nContent-Length: %d\r\n\r\n%b"
)
USE_HTTPS = (
    b'{"type":"urn:dengine:problem:bad_request","title":"Bad Request","status":400,'
    b'"code":"bad_request","detail":"This port uses TLS. Use https:// instead of '
    b'http://."}'
)

Factory = Callable[[], asyncio.BaseProtocol]
T = TypeVar("T")


class TlsOptions(TypedDict, total=False):
    """The keyword arguments that make an asyncio connection use TLS. Empty for plaintext."""

    ssl: ssl.SSLContext
    server_hostname: str


class Handshake:
    """A connection that has been accepted, but does not belong to its protocol yet."""

    def __init__(self, connection: socket.socket, host: str) -> None:
        self.connection = connection
        self.host = host
        self.waits_for_client = False
        # The time spent waiting for the client. It is counted in sweeps, so that a blocked loop
        # adds little to it.
        self.waited_s = 0.0


async def listen(
    port: socket.socket,
    factory: Factory,
    identity: Identity | None = None,
    *,
    peers: bool = False,
    backlog: int = 1024,
    http2: bool = False,
) -> Listener:
    """Listen on `port`. If `peers` is true, it serves other nodes, which need a certificate. With
    `http2`, TLS also offers that protocol."""
    listener = Listener(port, factory, identity, peers, http2)
    await listener.start(backlog)
    return listener


class Listener:
    """Accepts connections on a port, with TLS if it has an identity."""

    def __init__(
        self,
        port: socket.socket,
        factory: Factory,
        identity: Identity | None,
        peers: bool,
        http2: bool,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._port = port
        self._factory = factory
        self._identity = identity
        self._peers = peers
        self._http2 = http2
        self._limiter = LogRateLimiter()
        self._handshakes: dict[asyncio.Task[None], Handshake] = {}
        # Each listener has its own queue, so that neither requests nor other ports hold up its
        # handshakes.
        self._turns = Queue()
        self._timer: asyncio.TimerHandle | None = None
        self._is_accepting = False  # whether this object's own reader accepts connections
        self._server: asyncio.AbstractServer | None = None  # set if uvloop accepts them instead

    async def start(self, backlog: int) -> None:
        port = self._port
        port.setblocking(False)
        # Accepted connections inherit this option from the listening socket.
        if port.family != socket.AF_UNIX:
            port.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        is_uvloop = isinstance(self._loop, getattr(sys.modules.get("uvloop"), "Loop", ()))
        if self._identity is None and is_uvloop:
            self._server = await self._loop.create_server(
                self._on_first, sock=port, backlog=backlog
            )
        else:
            port.listen(backlog)
            self._resume()

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        sockets = (self._port, *(each.connection for each in self._handshakes.values()))
        return tuple(each for each in sockets if each.fileno() >= 0)

    def close(self) -> None:
        """Stop accepting and abort pending handshakes. Established connections stay open."""
        self._pause()
        (self._server or self._port).close()
        if self._timer is not None:
            self._timer.cancel()
        for task in self._handshakes:
            task.cancel()

    def _has_room(self) -> bool:
        return len(self._handshakes) < MAX_HANDSHAKES and not self._turns.waiting

    def _pause(self) -> None:
        if self._is_accepting:
            self._is_accepting = False
            self._loop.remove_reader(self._port)

    def _resume(self) -> None:
        if self._has_room() and not (self._is_accepting or self._server or self._port.fileno() < 0):
            self._is_accepting = True
            self._loop.add_reader(self._port, self._accept)

    def _on_first(self) -> asyncio.BaseProtocol:
        protocol = self._factory()
        self._accept()
        return protocol

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            if not self._has_room():
                return self._pause()
            try:
                connection, address = self._port.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                break
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                self._loop.call_later(NO_FILES_S, self._resume)
                return self._pause()
            handshake = Handshake(connection, address[0] if isinstance(address, tuple) else "")
            task = self._loop.create_task(self._connect(handshake))
            self._handshakes[task] = handshake
            task.add_done_callback(self._on_handshake_done)
            if self._identity is not None and self._timer is None:
                self._timer = self._loop.call_later(SWEEP_S, self._sweep)
        return None

    def _sweep(self) -> None:
        """Abort the handshakes that have waited too long for their clients."""
        self._timer = self._loop.call_later(SWEEP_S, self._sweep) if self._handshakes else None
        limit_s = CROWDED_S if len(self._handshakes) >= MAX_HANDSHAKES else HANDSHAKE_S
        for task, handshake in self._handshakes.items():
            if handshake.waits_for_client:
                handshake.waited_s += SWEEP_S
                if handshake.waited_s > limit_s:
                    task.cancel()
                    self._log_refusal(handshake.host, "it did not complete its handshake in time")

    def _on_handshake_done(self, task: asyncio.Task[None]) -> None:
        handshake = self._handshakes.pop(task)
        # A task that is cancelled before it starts never runs, so its socket is closed here.
        if task.cancelled():
            handshake.connection.close()
        self._resume()

    async def _connect(self, handshake: Handshake) -> None:
        """Perform the handshake. The protocol is created first, so that its timeouts start now."""
        connection, protocol = handshake.connection, self._factory()
        # The loop closes the socket if the handshake fails, so the TLS alert is sent through a
        # duplicate.
        spare = None
        try:
            context = None
            if self._identity is not None:
                connection.setblocking(False)
                handshake.waits_for_client = True
                context = await self._context(connection, self._identity)
                handshake.waits_for_client = False
                if context is None and not self._identity.mixed:
                    self._refuse(connection, handshake.host)
                    protocol.connection_lost(None)
                    return
            if context is not None:
                await self._take_turn()
                handshake.waits_for_client = True
                spare = connection.dup()
            await self._loop.connect_accepted_socket(lambda: protocol, connection, ssl=context)
        except OSError as error:  # includes SSLError
            connection.close()
            protocol.connection_lost(error)
            if isinstance(error, ssl.SSLError):
                self._log_refusal(handshake.host, explain_refusal(error))
                if spare is not None:
                    await self._send_alert(spare, getattr(error, "alert", b""))
        except asyncio.CancelledError:
            connection.close()
            protocol.connection_lost(None)
        finally:
            if spare is not None:
                spare.close()

    async def _take_turn(self) -> None:
        """The loop computes a handshake out of our sight, so it is charged in advance."""
        if (turn := self._turns.turn()) is not None:
            await turn
            self._resume()
        self._turns.charge(HANDSHAKE_COST_S)

    async def _send_alert(self, connection: socket.socket, alert: bytes) -> None:
        """Send the TLS alert, then drain the input so that a reset does not discard the alert."""
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(ALERT_S):
                await self._loop.sock_sendall(connection, alert)
                connection.shutdown(socket.SHUT_WR)
                while await self._loop.sock_recv(connection, 1 << 16):
                    pass

    async def _context(
        self, connection: socket.socket, identity: Identity
    ) -> ssl.SSLContext | None:
        """Return the TLS context for the connection, or None if it is plaintext."""
        readable = self._loop.create_future()
        self._loop.add_reader(connection, wake, readable)
        try:
            await readable
        finally:
            self._loop.remove_reader(connection)
        if connection.recv(1, socket.MSG_PEEK) not in (HELLO, b""):
            return None
        contexts = identity.contexts
        if self._peers:
            return contexts.peers
        return contexts.http2 if self._http2 else contexts.clients

    def _refuse(self, connection: socket.socket, host: str) -> None:
        with suppress(OSError):
            if not self._peers:
                # Read the request first, since closing with unread input resets the connection.
                connection.recv(1 << 16)
                connection.send(PLAIN % (len(USE_HTTPS), USE_HTTPS))
                connection.shutdown(socket.SHUT_WR)
        connection.close()
        self._log_refusal(host, "it does not use TLS")

    def _log_refusal(self, host: str, why: str) -> None:
        who = "a node" if self._peers else "a client"
        self._limiter.warn(log, (host, why), f"refused {who} at {host}: {why}")


def wake(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)


def explain_refusal(error: ssl.SSLError) -> str:
    """Return why the handshake of an incoming connection failed."""
    why = getattr(error, "verify_message", "")
    code = error.reason or ""  # OpenSSL's name, such as TLSV1_ALERT_UNKNOWN_CA
    if why:
        return f"its certificate is not trusted: {why}"
    if code == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it sent no certificate"
    if "ALERT" in code:
        return f"it does not trust the certificate of this node ({code.replace('_', ' ').lower()})"
    return explain_tls_error(error)


# ----------------------------------------------------------------------------------- other nodes
async def dial(
    identity: Identity | None,
    host: str,
    port: int,
    begin: Callable[[socket.socket, TlsOptions], Awaitable[T]],
) -> T:
    """Connect and return `await begin(socket, tls_kwargs)`, where the kwargs are for asyncio.

    With `tls.mixed`, falls back to plaintext if the peer does not use TLS. Raises OSError, or
    UnicodeError for an invalid host name.
    """

    async def attempt(tls: TlsOptions) -> T:
        connection = await connect(host, port)
        try:
            return await begin(connection, tls)
        except BaseException:
            connection.close()
            raise

    if identity is None:
        return await attempt({})
    try:
        return await attempt({"ssl": identity.contexts.outgoing, "server_hostname": host})
    except ssl.SSLError as error:
        if not identity.mixed or isinstance(error, ssl.SSLCertVerificationError):
            raise ConnectionError(explain_tls_error(error, "tls.authority")) from None
    except ConnectionResetError:
        if not identity.mixed:
            raise
    return await attempt({})
