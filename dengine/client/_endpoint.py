"""Endpoints: URL parsing, the addresses that a host resolves to, and a pool for each address."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from dengine import errors
from dengine.client._auth import Credentials
from dengine.client._connection import Connection
from dengine.client._network import Lookup, Network
from dengine.client._resolver import Resolved, SocketAddress, addresses_of

if TYPE_CHECKING:
    from dengine.client._tls import TlsSocket

MAX_IDLE_S = 10.0  # maximum idle time before reuse; nodes close connections after 15 s
CURRENT_S = 1.0  # how long a lookup or a response shows that an address belongs to its host name
NO_SUCH_NAME = socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)
PORTS = {"http": 80, "https": 443}
UNIX = r"(?i:unix):(?![0-9]+/*\s*(?:,|$))"  # unix:8081 is a host and a port
# One endpoint of a list. In the path of a socket, a comma separates only before another scheme.
LISTED = rf"\s*{UNIX}(?:[^,]|,(?!\s*(?:(?i:unix:|https?://)|,|$)))*|[^,]+"


class Address:
    """One IP address or Unix socket of an endpoint, with its connection pool."""

    failed = 0.0  # time of its last failure; 0 after a success
    responded = -inf  # time of its last response, unless a connection has failed or ended since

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

    def mark_responded(self, now: float) -> None:
        """Record a successful response, which shows that the address belongs to its host name."""
        self.failed = 0.0
        self.responded = now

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
        """End a request, and keep its connection if that is reusable.

        Reuse is LIFO, so surplus connections expire.
        """
        idle = self.idle
        if not (connection.fully_sent and connection.keep_alive and connection.idle is idle):
            connection.close()
            return
        self.busy.discard(connection)
        connection.body.clear()
        connection.request = b""
        connection.response = None
        now = connection.last_activity
        idle.append(connection)
        try:
            while now - idle[0].last_activity > MAX_IDLE_S:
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
    exists = False  # according to the last lookup that could tell
    resolved = -inf  # when the last successful lookup ended
    error = ""  # of the last lookup
    lookup: Lookup | None = None
    lookup_started = 0.0

    secure: Callable[[socket.socket], TlsSocket] | None = None

    def __init__(self, url: str, credentials: Credentials, network: Network) -> None:
        """Raise ConfigError for an invalid URL."""
        self.credentials = credentials
        self.network = network
        self.addresses: list[Address] = []
        if re.match(UNIX, url.strip()):
            self.host = socket_path_of(url)
            self.port = 0
            self.name = "localhost"
            self.url = f"unix:{self.host}"
            self.addresses = [Address(self, socket.AF_UNIX, self.host)]
            return
        scheme, self.host, self.port = parts_of(url)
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
        self.lookup = None  # after a fork, its thread exists only in the parent
        for address in self.addresses:
            address.close()

    def after_fork(self) -> None:
        """Close the child's descriptors, leaving the connections to the parent."""
        self.close()
        for connection in [each for address in self.addresses for each in address.busy]:
            connection.close()


def split_endpoints(text: str) -> list[str]:
    """Return the endpoints of a comma-separated list."""
    return [url for url in re.findall(LISTED, text) if url.strip()]


def socket_path_of(text: str) -> str:
    """Return the absolute path in unix:PATH or unix:///PATH. Raises ConfigError."""
    url = text.strip()
    path = url[len("unix:") :]
    if not hasattr(socket, "AF_UNIX"):
        raise errors.ConfigError(
            f"endpoint {url!r}: this system has no Unix sockets; use http://HOST:PORT"
        )
    if not os.path.basename(path) or "\0" in path or re.match("//[^/]", path):
        raise errors.ConfigError(
            f"endpoint {url!r}: is not the path of a socket; use "
            "unix:/ABSOLUTE/PATH or unix:RELATIVE/PATH"
        )
    try:
        return path.removeprefix("//") if os.path.isabs(path) else os.path.join(os.getcwd(), path)
    except OSError as error:
        raise errors.ConfigError(
            f"endpoint {url!r}: cannot find the current directory: "
            f"{error.strerror}; use an absolute path"
        ) from None


def parts_of(text: str, what: str = "endpoint") -> tuple[str, str, int]:
    """Return the scheme, host and port of a URL or HOST:PORT.

    Raises ConfigError, whose message calls the value `what`.
    """
    url = text.strip()
    label = f"{what} {url!r}"
    example = "use http://HOST:PORT, and separate several with commas"
    if url.startswith((".", "~", "/")) and not url.startswith("//"):
        raise errors.ConfigError(
            f"{label}: is a path, but clients connect to running nodes; "
            f"{example}; dengine.open opens a directory, and unix:PATH names "
            "a socket"
        )
    if "@" in url:  # checked first, because the other messages quote the URL
        scheme = next((each for each in ("http://", "https://") if url.startswith(each)), "")
        raise errors.ConfigError(
            f"{what} {scheme}…@{url.rpartition('@')[2]}: has a password, which"
            " would appear in logs; remove it, and pass the token with "
            "token= or in $DENGINE_ACCESS_TOKEN"
        )
    bare = url.lower().removeprefix("http://").removeprefix("https://").rstrip("/")
    if is_ipv6(bare) or is_ipv6(bare.rpartition(":")[0]) or ("[" in url) != ("]" in url):
        raise errors.ConfigError(
            f"{label}: an IPv6 address must be in brackets; use http://[ADDRESS]:PORT"
        )
    try:
        parts = urlsplit(url if "://" in url else f"http://{url.removeprefix('//')}")
        host = parts.hostname or ""
        port = parts.port
    except ValueError:
        raise errors.ConfigError(f"{label}: port must be from 1 to 65535; {example}") from None
    if (
        parts.scheme not in PORTS
        or port == 0
        or (host.lower() in ("http", "https") and parts.path)
        or any(c.isspace() for c in parts.netloc)
    ):
        raise errors.ConfigError(f"{label}: is not a valid node address; {example}")
    if not host or host.isdigit():
        raise errors.ConfigError(
            f"{label}: has no host; use http://127.0.0.1:"
            f"{port or host or 'PORT'} for a node on this machine"
        )
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise errors.ConfigError(
            f"{label}: must not have a path; use {parts.scheme}://{parts.netloc}"
        )
    with suppress(UnicodeError):  # an invalid name fails later, in the lookup
        host = host if host.isascii() else host.encode("idna").decode()
    return parts.scheme, host, port or PORTS[parts.scheme]


def is_ipv6(text: str) -> bool:
    with suppress(OSError, UnicodeError, ValueError):
        return bool(socket.inet_pton(socket.AF_INET6, text))
    return False
