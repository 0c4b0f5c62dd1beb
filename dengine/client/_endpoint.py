"""Endpoints: URL parsing, the addresses that a host resolves to, and a pool for each address."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from dengine import errors
from dengine._system.clock import monotonic
from dengine.client._auth import Credentials
from dengine.client._connection import (
    MAX_IDLE_S,
    Connection,
    Lookup,
    SocketAddress,
    TransportError,
    addresses_of,
)
from dengine.client._wait import is_readable

if TYPE_CHECKING:
    from dengine.client._tls import TlsSocket

PORTS = {"http": 80, "https": 443}
UNIX = r"(?i:unix):(?![0-9]+/*\s*(?:,|$))"  # unix:8081 is a host and a port
# One endpoint of a list. In the path of a socket, a comma separates only before another scheme.
LISTED = rf"\s*{UNIX}(?:[^,]|,(?!\s*(?:(?i:unix:|https?://)|,|$)))*|[^,]+"


class Address:
    """One IP address or Unix socket of an endpoint, with its connection pool."""

    failed = 0.0  # monotonic() of its last failure; 0 after a success
    busy: set[Connection]

    def __init__(self, endpoint: Endpoint, family: int, address: SocketAddress) -> None:
        self.endpoint = endpoint
        self.family, self.address = family, address
        self.url = f"{endpoint.url} ({address[0]})" if endpoint.is_name else endpoint.url
        self.idle: list[Connection] = []
        self.busy = set()

    def mark_failed(self) -> None:
        """Prefer other addresses from now on, and look the host name up again."""
        self.failed = monotonic()
        self.endpoint.outdated = self.endpoint.is_name

    def connection(self) -> Connection:
        """Return an idle or a new connection and mark it as busy. Raises TransportError."""
        connection = self.reuse()
        if connection is None:
            connection = Connection(self.family, self.address, self.idle, self.endpoint.secure)
            self.busy.add(connection)
        return connection

    def reuse(self) -> Connection | None:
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
                    and monotonic() - connection.used <= MAX_IDLE_S
                    and not is_readable(connection.fd)
                ):
                    return connection
            except BaseException:  # with gevent, even this check can be interrupted
                self.abort(connection)
                raise
            self.busy.discard(connection)
            connection.sock.close()

    def release(self, connection: Connection) -> None:
        """End a request, and keep its connection if that is reusable."""
        reusable = connection.fully_sent and connection.keep_alive
        connection.clear()
        if reusable:
            self.keep(connection)
        else:
            self.busy.discard(connection)
            connection.sock.close()

    def keep(self, connection: Connection) -> None:
        """Return a connection to the pool. Reuse is LIFO, so surplus connections expire."""
        self.busy.discard(connection)
        idle = self.idle
        if connection.idle is not idle:  # the pool was closed meanwhile
            connection.sock.close()
            return
        now = connection.used = monotonic()
        idle.append(connection)
        try:
            while now - idle[0].used > MAX_IDLE_S:
                idle.pop(0).sock.close()
        except IndexError:
            pass

    def abort(self, connection: Connection) -> None:
        self.busy.discard(connection)
        connection.abort()

    def close(self) -> None:
        """Close the idle connections. Busy ones are closed when they are released."""
        idle, self.idle = self.idle, []
        for connection in idle:
            connection.sock.close()

    def after_fork(self) -> None:
        """Close the child's descriptors, leaving the connections to the parent."""
        self.close()
        busy, self.busy = self.busy, set()
        for connection in busy:
            connection.sock.close()


class Endpoint:
    """A host and port or a Unix socket, as configured."""

    failed = 0.0  # time of its last failed lookup; used while it has no address

    secure: Callable[[socket.socket], TlsSocket] | None = None

    def __init__(self, url: str, credentials: Credentials | None = None) -> None:
        """Raise ConfigError for an invalid URL."""
        self.credentials = credentials or Credentials()
        self.addresses: list[Address] = []
        self.lookup: Lookup | None = None
        self.is_name = self.outdated = False  # the latter: it needs a DNS lookup
        if re.match(UNIX, url.strip()):
            self.host, self.port, self.name = socket_path_of(url), 0, "localhost"
            self.url = f"unix:{self.host}"
            self.addresses = [Address(self, socket.AF_UNIX, self.host)]
            return
        scheme, self.host, self.port = parts_of(url)
        name = f"[{self.host}]" if ":" in self.host else self.host
        self.name = f"{name}:{self.port}"  # for the Host header
        self.url = f"{scheme}://{self.name}"
        if scheme == "https":
            self.secure = self.credentials.secure(self.host)
        try:
            self.set_addresses(addresses_of(self.host, self.port, socket.AI_NUMERICHOST))
        except (socket.gaierror, UnicodeError):
            self.is_name = self.outdated = True

    def mark_failed(self) -> None:
        self.failed = monotonic()

    def set_addresses(self, found: list[tuple[int, Any]]) -> None:
        """Replace the addresses, keeping the pool and failure time of those that remain."""
        known = {each.address: each for each in self.addresses}
        self.addresses = [
            known.pop(ip) if ip in known else Address(self, family, ip) for family, ip in found
        ]
        for address in known.values():
            address.close()
        self.outdated = False

    def start_lookup(self) -> Lookup:
        """Return the lookup in progress, or start one. Raises TransportError."""
        if self.lookup is None:
            self.lookup = Lookup(self.host, self.port)
        return self.lookup

    def finish_lookup(self, lookup: Lookup) -> None:
        """Apply a finished lookup. Raise TransportError if it failed."""
        if self.lookup is lookup:
            self.lookup = None
        if isinstance(lookup.found, str):
            raise TransportError(lookup.found)
        self.set_addresses(lookup.found)

    def close(self) -> None:
        for address in self.addresses:
            address.close()

    def after_fork(self) -> None:
        self.lookup = None  # its thread exists only in the parent
        for address in self.addresses:
            address.after_fork()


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
    label, example = f"{what} {url!r}", "use http://HOST:PORT, and separate several with commas"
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
        host, port = parts.hostname or "", parts.port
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
