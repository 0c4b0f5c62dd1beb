"""How a connection begins, on a port that listens and to another node: through TLS where that is
spoken.

Decides whether it is encrypted, how long its handshake may take, and how
many may be under way. Without TLS the loop does all of it. It knows no requests and no frames.
"""
from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._node.resolver import connect
from dengine._system.logs import Seldom, counted
from dengine._system.tls_errors import meant

if TYPE_CHECKING:
    from dengine._security.tls import Identity

log = logging.getLogger("dengine.tls")

HANDSHAKE_S = 5.0  # a whole one takes some milliseconds and two round trips
LEAVE_S = 1.0  # for whoever is refused to hear of it
HANDSHAKES = 256  # under way at once; then the oldest one is given up
AT_ONCE = 64  # connections that are accepted before others have their turn
NO_FILES_S = 0.1  # until the next one is accepted, where this process may open no more
HELLO = b"\x16"  # the first byte of TLS
PLAIN = (b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/problem+json\r\n"
         b"Connection: close\r\nContent-Length: %d\r\n\r\n%b")
WRITE_HTTPS = (b'{"type":"urn:dengine:problem:bad_request","title":"Bad Request","status":400,'
               b'"code":"bad_request","detail":"This port speaks TLS. Nothing was changed. Write '
               b'https:// instead of http://."}')

Factory = Callable[[], asyncio.BaseProtocol]
T = TypeVar("T")


async def open_door(port: socket.socket, factory: Factory, identity: Identity | None = None, *,
                    peers: bool = False, backlog: int = 1024) -> Door | asyncio.Server:
    """Listens there. `peers`: other nodes come, who have to show a certificate."""
    loop = asyncio.get_running_loop()
    if identity is None:
        return await loop.create_server(factory, sock=port, backlog=backlog)
    return Door(loop, port, factory, identity, peers, backlog)


class Door:
    """A port with TLS."""

    def __init__(self, loop: asyncio.AbstractEventLoop, port: socket.socket, factory: Factory,
                 identity: Identity, peers: bool, backlog: int) -> None:
        self._loop, self._port, self._factory = loop, port, factory
        self._identity, self._peers = identity, peers
        self._seldom = Seldom()
        # Handshakes under way, the oldest first.
        self._coming: dict[asyncio.Task[None], socket.socket] = {}
        port.setblocking(False)
        port.listen(backlog)
        loop.add_reader(port, self._accept)

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        held = (self._port, *self._coming.values())
        return tuple(each for each in held if each.fileno() >= 0)

    def close(self) -> None:
        """Connections that have begun go on."""
        if self._port.fileno() >= 0:
            self._loop.remove_reader(self._port)
            self._port.close()
        for task in list(self._coming):
            task.cancel()

    def _accept(self) -> None:
        for _ in range(AT_ONCE):
            try:
                connection, address = self._port.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                self._loop.remove_reader(self._port)
                self._loop.call_later(NO_FILES_S, self._go_on)
                return
            task = self._loop.create_task(self._begin(connection, str(address[0])))
            self._coming[task] = connection
            task.add_done_callback(self._begun)
            if len(self._coming) > HANDSHAKES:
                next(iter(self._coming)).cancel()

    def _go_on(self) -> None:
        if self._port.fileno() >= 0:
            self._loop.add_reader(self._port, self._accept)

    def _begun(self, task: asyncio.Task[None]) -> None:
        self._coming.pop(task, None)

    async def _begin(self, connection: socket.socket, host: str) -> None:
        """Its protocol is made first: that is when its patience with the client begins."""
        protocol = self._factory()
        spare = None  # the loop closes the other one at once
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                connection.setblocking(False)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                context = await self._context(connection)
                if context is None and not self._identity.mixed:
                    self._refuse(connection, host)
                    protocol.connection_lost(None)
                    return
                spare = connection.dup()
                await self._loop.connect_accepted_socket(
                    lambda: protocol, connection, ssl=context,
                    ssl_handshake_timeout=None if context is None else HANDSHAKE_S)
        except (OSError, TimeoutError) as error:  # SSLError is one
            connection.close()
            protocol.connection_lost(error)
            if isinstance(error, ssl.SSLError):
                self._say(host, refused(error))
                if spare is not None:
                    await self._tell(spare, getattr(error, "alert", b""))
        except asyncio.CancelledError:
            connection.close()
            protocol.connection_lost(None)
        finally:
            if spare is not None:
                spare.close()

    async def _tell(self, connection: socket.socket, alert: bytes) -> None:
        """Why he is refused; what he has sent is read, else it would destroy that."""
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self._loop.sock_sendall(connection, alert)
                connection.shutdown(socket.SHUT_WR)
                while await self._loop.sock_recv(connection, 1 << 16):
                    pass

    async def _context(self, connection: socket.socket) -> ssl.SSLContext | None:
        """None: it is not encrypted."""
        readable = self._loop.create_future()
        self._loop.add_reader(connection, wake, readable)
        try:
            await readable
        finally:
            self._loop.remove_reader(connection)
        if connection.recv(1, socket.MSG_PEEK) not in (HELLO, b""):
            return None
        now = self._identity.now
        return now.peers if self._peers else now.clients

    def _refuse(self, connection: socket.socket, host: str) -> None:
        with suppress(OSError):
            if not self._peers:
                connection.recv(1 << 16)  # else the answer may be lost
                connection.send(PLAIN % (len(WRITE_HTTPS), WRITE_HTTPS))
                connection.shutdown(socket.SHUT_WR)
        connection.close()
        self._say(host, "it speaks no TLS")

    def _say(self, host: str, why: str) -> None:
        if times := self._seldom.due((host, why)):
            who = "a node" if self._peers else "a client"
            log.warning("%s", counted(f"{who} at {host} is refused: {why}", times))


def wake(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)


def refused(error: ssl.SSLError) -> str:
    """Why the certificate of whoever came does not count, or why he left."""
    why = getattr(error, "verify_message", "")
    reason = str(error.reason or error).replace("_", " ").lower()
    if why:
        return f"its certificate counts for nothing here, {why}"
    if "did not return a certificate" in reason:
        return "it shows no certificate"
    if "alert" in reason:
        return f"it does not trust the certificate of this node ({reason})"
    return meant(error)


# ----------------------------------------------------------------------------------- other nodes
async def dial(identity: Identity | None, host: str, port: int,
               begin: Callable[[socket.socket, dict[str, Any]], Awaitable[T]]) -> T:
    """What `begin` makes of a connection and of the arguments by which asyncio speaks TLS on it.
    Raises OSError, and UnicodeError for what is no name."""
    if identity is None:
        return await _begun(begin, await connect(host, port), {})
    how = {"ssl": identity.now.outgoing, "server_hostname": host}
    try:
        return await _begun(begin, await connect(host, port), how)
    except ssl.SSLError as error:
        if not identity.mixed or isinstance(error, ssl.SSLCertVerificationError):
            raise ConnectionError(meant(error, "tls.authority")) from None
    except ConnectionResetError:
        if not identity.mixed:
            raise
    return await _begun(begin, await connect(host, port), {})


async def _begun(begin: Callable[[socket.socket, dict[str, Any]], Awaitable[T]],
                 connection: socket.socket, how: dict[str, Any]) -> T:
    try:
        return await begin(connection, how)
    except BaseException:
        connection.close()
        raise
