"""Accepts and dials connections, with TLS if it is configured.

The listener detects whether a connection uses TLS, and limits the duration and the number of
concurrent handshakes. Without TLS, uvloop's own server is used, but not that of the standard event
loop, which leaves a connection open if it is closed just after accepting it.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, TypedDict, TypeVar

import uvloop

from dengine._node.resolver import connect
from dengine._system.logs import LogRateLimiter, with_count
from dengine._system.pacing import charge, pace_small
from dengine._system.tls_errors import explain_tls_error

if TYPE_CHECKING:
    from dengine._security.tls import Identity

log = logging.getLogger("dengine.tls")

HANDSHAKE_S = 5.0  # timeout; a handshake normally takes two round trips and a few milliseconds
ALERT_S = 1.0  # time allowed for delivering a TLS alert to a rejected client
MAX_HANDSHAKES = 256  # maximum concurrent handshakes; beyond that, the oldest is aborted
ACCEPT_BATCH = 4  # connections accepted per loop iteration
HANDSHAKE_COST_S = 0.002  # what a handshake counts for in the budget of an iteration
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


async def listen(
    port: socket.socket,
    factory: Factory,
    identity: Identity | None = None,
    *,
    peers: bool = False,
    backlog: int = 1024,
    http2: bool = False,
) -> Listener | asyncio.Server:
    """Listen on `port`. If `peers` is true, it serves other nodes, which need a certificate. With
    `http2`, TLS also offers that protocol."""
    loop = asyncio.get_running_loop()
    is_uvloop = isinstance(loop, uvloop.Loop)
    if identity is None and is_uvloop:
        return await loop.create_server(factory, sock=port, backlog=backlog)
    return Listener(loop, port, factory, identity, peers, backlog, http2)


class Listener:
    """Accepts connections on a port, with TLS if it has an identity."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        port: socket.socket,
        factory: Factory,
        identity: Identity | None,
        peers: bool,
        backlog: int,
        http2: bool = False,
    ) -> None:
        self._loop = loop
        self._port = port
        self._factory = factory
        self._identity = identity
        self._peers = peers
        self._http2 = http2
        self._limiter = LogRateLimiter()
        # Handshakes in progress, oldest first.
        self._handshakes: dict[asyncio.Task[None], socket.socket] = {}
        port.setblocking(False)
        port.listen(backlog)
        loop.add_reader(port, self._accept)

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        sockets = (self._port, *self._handshakes.values())
        return tuple(each for each in sockets if each.fileno() >= 0)

    def close(self) -> None:
        """Stop accepting and abort pending handshakes. Established connections stay open."""
        if self._port.fileno() >= 0:
            self._loop.remove_reader(self._port)
            self._port.close()
        for task in list(self._handshakes):
            task.cancel()

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            try:
                connection, address = self._port.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                self._loop.remove_reader(self._port)
                self._loop.call_later(NO_FILES_S, self._resume_accepting)
                return
            task = self._loop.create_task(self._handshake(connection, str(address[0])))
            self._handshakes[task] = connection
            task.add_done_callback(self._on_handshake_done)
            if len(self._handshakes) > MAX_HANDSHAKES:
                next(iter(self._handshakes)).cancel()

    def _resume_accepting(self) -> None:
        if self._port.fileno() >= 0:
            self._loop.add_reader(self._port, self._accept)

    def _on_handshake_done(self, task: asyncio.Task[None]) -> None:
        connection = self._handshakes.pop(task)
        if task.cancelled():  # before it started
            connection.close()

    async def _handshake(self, connection: socket.socket, host: str) -> None:
        """Perform the handshake. The protocol is created first, so that its timeouts start now."""
        protocol = self._factory()
        spare = None  # for sending the alert, as the loop closes the original on failure
        try:
            # Without TLS, nothing waits for the client, and only a blocked loop could time out.
            async with asyncio.timeout(None if self._identity is None else HANDSHAKE_S):
                connection.setblocking(False)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                context = None
                if self._identity is not None:
                    context = await self._context(connection, self._identity)
                    if context is None and not self._identity.mixed:
                        self._refuse(connection, host)
                        protocol.connection_lost(None)
                        return
                    if not self._peers:
                        await pace_small()
                        charge(HANDSHAKE_COST_S)
                    spare = connection.dup()
                await self._loop.connect_accepted_socket(
                    lambda: protocol,
                    connection,
                    ssl=context,
                    ssl_handshake_timeout=None if context is None else HANDSHAKE_S,
                )
        except (OSError, TimeoutError) as error:  # includes SSLError
            connection.close()
            protocol.connection_lost(error)
            if isinstance(error, ssl.SSLError):
                self._log_refusal(host, explain_refusal(error))
                if spare is not None:
                    await self._send_alert(spare, getattr(error, "alert", b""))
        except asyncio.CancelledError:
            connection.close()
            protocol.connection_lost(None)
        finally:
            if spare is not None:
                spare.close()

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
                connection.recv(1 << 16)  # unread input would reset the connection
                connection.send(PLAIN % (len(USE_HTTPS), USE_HTTPS))
                connection.shutdown(socket.SHUT_WR)
        connection.close()
        self._log_refusal(host, "it does not use TLS")

    def _log_refusal(self, host: str, why: str) -> None:
        if times := self._limiter.due((host, why)):
            who = "a node" if self._peers else "a client"
            log.warning("%s", with_count(f"refused {who} at {host}: {why}", times))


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
    if identity is None:
        return await _begin_or_close(begin, await connect(host, port), {})
    tls: TlsOptions = {"ssl": identity.contexts.outgoing, "server_hostname": host}
    try:
        return await _begin_or_close(begin, await connect(host, port), tls)
    except ssl.SSLError as error:
        if not identity.mixed or isinstance(error, ssl.SSLCertVerificationError):
            raise ConnectionError(explain_tls_error(error, "tls.authority")) from None
    except ConnectionResetError:
        if not identity.mixed:
            raise
    return await _begin_or_close(begin, await connect(host, port), {})


async def _begin_or_close(
    begin: Callable[[socket.socket, TlsOptions], Awaitable[T]],
    connection: socket.socket,
    tls: TlsOptions,
) -> T:
    try:
        return await begin(connection, tls)
    except BaseException:
        connection.close()
        raise
