"""Endpoints: whether they use TLS, the addresses of their hosts, and a pool for each address.

The client alone decides whether an address without a scheme means TLS. If the server's response had
a say, anyone on the network could ask for the token in plaintext.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from dengine.client._auth import Credentials
from dengine.client._cluster import Cluster
from dengine.client._connection import Connection
from dengine.client._network import Lookup, Network
from dengine.client._resolver import Resolved, SocketAddress, addresses_of, resolve
from dengine.client._urls import has_scheme, is_socket, parts_of, socket_path_of

if TYPE_CHECKING:
    from dengine.client._tls import TlsSocket

MAX_IDLE_S = 10.0  # maximum idle time before reuse; nodes close connections after 15 s
HAND_OVER_S = 0.1  # maximum idle time of a connection that may never be established
CURRENT_S = 1.0  # how long a lookup or a response shows that an address belongs to its host name
NO_SUCH_NAME = socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)


class Address:
    """One IP address or Unix socket of an endpoint, with its connection pool."""

    failed = 0.0  # time of its last failure; 0 after a success
    # When its last successful attempt began, unless a connection has failed or ended since. The
    # response may have waited in the socket while this process was paused.
    responded = -inf

    def __init__(self, endpoint: Endpoint, family: int, address: SocketAddress) -> None:
        self.endpoint = endpoint
        self.network = endpoint.network
        self.family = family
        self.address = address
        self.url = f"{endpoint.url} ({address[0]!s})" if endpoint.is_name else endpoint.url
        self.idle: list[Connection[Address]] = []
        self.busy: set[Connection[Address]] = set()

    def mark_failed(self) -> None:
        """Prefer other addresses from now on, and look the host name up before using this one."""
        self.failed = self.network.now()
        self.responded = -inf

    def mark_healthy(self) -> None:
        """Forget its last failure."""
        self.failed = 0.0

    def mark_responded(self, started: float) -> None:
        """Record a successful response, which shows that the address belongs to its host name."""
        self.failed = 0.0
        self.responded = started

    def connect(self) -> Connection[Address]:
        """Return a new connection and mark it as busy. Raises TransportError."""
        connection = Connection(self)
        self.busy.add(connection)
        return connection

    def reuse(self, now: float) -> Connection[Address] | None:
        """Mark as busy and return an idle connection that the server has not closed, if any."""
        while True:
            try:
                connection = self.idle.pop()
            except IndexError:  # other threads pop from the pool too
                return None
            try:
                self.busy.add(connection)
                if (
                    connection.process == os.getpid()  # uWSGI forks without telling Python
                    and now - connection.last_activity <= MAX_IDLE_S
                    and not connection.is_readable(0)
                ):
                    return connection
            except BaseException:  # with gevent, even this check can be interrupted
                connection.abort()
                raise
            self.responded = -inf
            connection.close()

    def release(self, connection: Connection[Address]) -> None:
        """End a request, and keep its connection if that is reusable."""
        if not (connection.fully_sent and connection.keep_alive):
            connection.close()
            return
        connection.body.clear()
        connection.request = b""
        connection.response = None
        self.add_idle(connection, connection.last_activity)

    def hand_over(self, connection: Connection[Address], now: float) -> None:
        """Leave a connection that is still being opened to a request that follows at once."""
        connection.last_activity = now + HAND_OVER_S - MAX_IDLE_S
        self.add_idle(connection, now)

    def add_idle(self, connection: Connection[Address], now: float) -> None:
        """Add a connection to its pool. Reuse is LIFO, so surplus connections expire.

        Another thread may close the address at any time, so that is checked afterwards.
        """
        self.busy.discard(connection)
        idle = connection.idle
        idle.append(connection)
        try:
            while idle is not self.idle or now - idle[0].last_activity > MAX_IDLE_S:
                idle.pop(0).close()
        except IndexError:
            pass

    def close(self) -> None:
        """Close the idle connections. Busy ones are closed when they are released."""
        idle, self.idle = self.idle, []
        with suppress(IndexError):
            while True:
                idle.pop().close()


class Endpoint:
    """A host and port or a Unix socket, as configured."""

    failed = 0.0  # time of its last failed lookup; used while it has no address
    is_name = False
    names: Sequence[str] = ()  # all host names of its client
    exists = False  # whether the name exists, by the last lookup that could tell
    resolved = -inf  # when the last successful lookup ended
    error = ""  # of the last lookup
    lookup: Lookup | None = None
    lookup_started = 0.0

    secure: Callable[[socket.socket], TlsSocket] | None = None

    def __init__(self, url: str, credentials: Credentials, network: Network) -> None:
        """Raise ConfigError for an invalid URL."""
        self.credentials = credentials
        self.network = network
        self.cluster = Cluster()  # its client replaces this with one for all its endpoints
        self.addresses: list[Address] = []
        if is_socket(url.strip()):
            self.host = socket_path_of(url)
            self.port = 0
            self.name = "localhost"
            self.url = f"unix:{self.host}"
            self.addresses = [Address(self, socket.AF_UNIX, self.host)]
            return
        scheme, self.host, self.port = parts_of(url)
        if not has_scheme(url) and credentials.scheme_for(self.host) == "https":
            scheme, _, self.port = parts_of(f"https://{url.strip().removeprefix('//')}")
        name = f"[{self.host}]" if ":" in self.host else self.host
        self.name = f"{name}:{self.port}"  # for the Host header
        self.url = f"{scheme}://{self.name}"
        if scheme == "https":
            self.secure = credentials.secure(self.host)
        try:
            self.update(addresses_of(self.host, self.port, socket.AI_NUMERICHOST))
        except (socket.gaierror, UnicodeError):
            self.is_name = True

    def mark_failed(self) -> None:
        self.failed = self.network.now()

    def prefer(self, address: Address) -> None:
        """Move one of its addresses to the front. Other threads keep the list that they have."""
        self.addresses = sorted(self.addresses, key=lambda each: each is not address)

    def is_resolving(self) -> bool:
        return (lookup := self.lookup) is not None and not lookup.has_ended

    def look_up(self) -> Lookup:
        """Return the lookup in progress, or start one. Raises OSError or RuntimeError."""
        if (lookup := self.lookup) is None or lookup.has_ended:
            self.lookup_started = self.network.now()
            lookup = self.lookup = self.network.look_up(
                self.host, self.port, self.names, self.update
            )
        return lookup

    def look_up_here(self) -> None:
        """Resolve the name in this thread, which a slow DNS server can hold beyond any timeout."""
        try:
            self.update(resolve(self.host, self.port, self.names))
        except (OSError, UnicodeError) as error:
            self.update(error)

    def update(self, found: Resolved | Exception) -> None:
        """Apply the result of a lookup. Known addresses keep their order and their pools."""
        if isinstance(found, Exception):
            self.error = f"cannot resolve {self.host}: {getattr(found, 'strerror', None) or found}"
            if getattr(found, "errno", None) in NO_SUCH_NAME:
                self.exists = False
        else:
            known = {(each.family, each.address): each for each in self.addresses}
            self.addresses = [each for ip, each in known.items() if ip in found] + [
                Address(self, *ip) for ip in found if ip not in known
            ]
            for ip in known.keys() - found:
                known[ip].close()
            self.resolved = self.network.now()
            self.exists = True
            self.error = ""
        self.lookup = None

    def close(self) -> None:
        # The lookup is dropped, because after a fork its thread exists only in the parent.
        self.lookup = None
        for address in self.addresses:
            address.close()

    def after_fork(self) -> None:
        """Close the child's descriptors, leaving the connections to the parent."""
        self.close()
        for connection in [each for address in self.addresses for each in address.busy]:
            connection.close()
