"""What a person writes for the HTTP port of a node, and the addresses that it stands for.

Decides what is taken and what is named as a mistake; and for a name that has several addresses, or
gets others, which are known now. Each address has the idle connections to it.
"""
from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from dengine import errors
from dengine.client._auth import Login
from dengine.client._connection import Connection, Lookup, Lost, addresses_of

if TYPE_CHECKING:
    from dengine.client._tls import Secure

PORTS = {"http": 80, "https": 443}


class Place:
    """One address, and the connections to it that have nothing to do."""

    failed = 0.0  # when it last did not answer as it should, as time.monotonic(); 0: it did
    busy: set[Connection]

    def __init__(self, endpoint: Endpoint, family: int, address: tuple[Any, ...]) -> None:
        self.endpoint = endpoint
        self.family, self.address = family, address
        self.url = f"{endpoint.url} ({address[0]})" if endpoint.is_name else endpoint.url
        self.idle: list[Connection] = []
        self.busy = set()

    def connection(self) -> Connection:
        """Raises Lost. It stands in `busy` until it is released or given up."""
        with suppress(IndexError):  # other threads take from it as well
            while True:
                kept = self.idle.pop()
                if kept.usable():
                    break
                kept.sock.close()
            self.busy.add(kept)
            return kept
        made = Connection(self.family, self.address, self.idle, self.endpoint.secure)
        self.busy.add(made)
        return made

    def release(self, connection: Connection) -> None:
        """The newest is used first: after a time of many calls the oldest ones go."""
        self.busy.discard(connection)
        connection.release(self.idle)
        with suppress(IndexError):
            while self.idle[0].old():
                self.idle.pop(0).sock.close()

    def give_up(self, connection: Connection) -> None:
        self.busy.discard(connection)
        connection.give_up()

    def close(self) -> None:
        """Those that are under way are closed when they are released."""
        idle, self.idle = self.idle, []
        for connection in idle:
            connection.sock.close()

    def after_fork(self) -> None:
        """The parent goes on with all of them: here only their descriptors are closed."""
        self.close()
        busy, self.busy = self.busy, set()
        for connection in busy:
            connection.sock.close()


class Endpoint:
    """A host and a port, as they were given."""

    failed = 0.0  # as in Place, while there is none

    secure: Callable[[socket.socket], Secure] | None = None

    def __init__(self, url: str, login: Login | None = None) -> None:
        """Raises ConfigError. `login`: with which its nodes are asked."""
        scheme, self.host, self.port = parts_of(url)
        self.login = login or Login()
        name = f"[{self.host}]" if ":" in self.host else self.host
        self.name = f"{name}:{self.port}"
        self.url = f"{scheme}://{self.name}"
        if scheme == "https":
            self.secure = self.login.secure(self.host)
        self.places: list[Place] = []
        self.lookup: Lookup | None = None
        self.is_name = self.outdated = False  # the latter: it is to be looked up
        try:
            self.settle(addresses_of(self.host, self.port, socket.AI_NUMERICHOST))
        except (socket.gaierror, UnicodeError):
            self.is_name = self.outdated = True

    def settle(self, found: list[tuple[int, Any]]) -> None:
        """These are its addresses now; what was known of one that stays is kept."""
        known = {place.address: place for place in self.places}
        self.places = [known.pop(address) if address in known else Place(self, family, address)
                       for family, address in found]
        for place in known.values():
            place.close()
        self.outdated = False

    def look_up(self) -> Lookup:
        """The one that is under way, or a new one. Raises Lost."""
        if self.lookup is None:
            self.lookup = Lookup(self.host, self.port)
        return self.lookup

    def looked(self, lookup: Lookup) -> None:
        """It is done. Raises Lost where it found nothing."""
        if self.lookup is lookup:
            self.lookup = None
        if isinstance(lookup.found, str):
            raise Lost(lookup.found)
        self.settle(lookup.found)

    def close(self) -> None:
        for place in self.places:
            place.close()

    def after_fork(self) -> None:
        self.lookup = None  # its thread is the parent's
        for place in self.places:
            place.after_fork()


def parts_of(text: str, what: str = "endpoint") -> tuple[str, str, int]:
    """Scheme, host and port of an address as people write it; `what` it is for. Raises ConfigError,
    which says how."""
    url = text.strip()
    wrong, example = f"{what} {url!r}", "write http://HOST:PORT, and a comma between several"
    if url.startswith((".", "~", "/")) and not url.startswith("//"):
        raise errors.ConfigError(f"{wrong}: is a path, and clients ask nodes that run; {example}; "
                                 "dengine.open opens a directory")
    if "@" in url:  # before the messages that quote it
        scheme = next((each for each in ("http://", "https://") if url.startswith(each)), "")
        raise errors.ConfigError(f"{what} {scheme}…@{url.rpartition('@')[2]}: has a password, which"
                                 " would stand in logs; leave it out, and give the token with "
                                 "token= or in $DENGINE_ACCESS_TOKEN")
    bare = url.lower().removeprefix("http://").removeprefix("https://").rstrip("/")
    if is_ipv6(bare) or is_ipv6(bare.rpartition(":")[0]) or ("[" in url) != ("]" in url):
        raise errors.ConfigError(f"{wrong}: an IPv6 address stands in brackets; write "
                                 "http://[ADDRESS]:PORT")
    try:
        parts = urlsplit(url if "://" in url else f"http://{url.removeprefix('//')}")
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise errors.ConfigError(f"{wrong}: has no port from 1 to 65535; {example}") from None
    if (parts.scheme not in PORTS or port == 0 or (host.lower() in ("http", "https") and parts.path)
            or any(c.isspace() for c in parts.netloc)):
        raise errors.ConfigError(f"{wrong}: is no address of a node; {example}")
    if not host or host.isdigit():
        raise errors.ConfigError(f"{wrong}: names no host; write http://127.0.0.1:"
                                 f"{port or host or 'PORT'} for a node on this machine")
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise errors.ConfigError(f"{wrong}: has a path, where only the node is named; write "
                                 f"{parts.scheme}://{parts.netloc}")
    with suppress(UnicodeError):  # that one will not be found
        host = host if host.isascii() else host.encode("idna").decode()
    return parts.scheme, host, port or PORTS[parts.scheme]


def is_ipv6(text: str) -> bool:
    with suppress(OSError, UnicodeError, ValueError):
        return bool(socket.inet_pton(socket.AF_INET6, text))
    return False
