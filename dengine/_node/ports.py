"""Reserves a node's ports, and explains which setting to change if one is unavailable.

A port is reserved at startup. Until a server listens on it, connections are refused and no other
process can bind it; the portable backend only checks that it is free. A port that lacks protection
is bound only on loopback, unless the operator trusts the network.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import re
import socket
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dengine._node.resolver import addresses_of, reason
from dengine._system.addresses import with_shown_addresses
from dengine._system.backend import PORTABLE
from dengine._system.hosts import is_loopback
from dengine.config._load import environment_trusts_network, variable
from dengine.config._schema import TRUSTED, split_address
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from dengine.config import Config

log = logging.getLogger("dengine.ports")

NAME_S = 60.0  # how long to wait for DNS, since a container often starts before its name exists
RETRY_S = 0.5  # interval between lookups
ANY = {"::": ["::", "0.0.0.0"]}  # fall back to IPv4 if IPv6 is unavailable
HOST = re.compile("[0-9A-Za-z._-]+|[0-9A-Fa-f.]*:[0-9A-Fa-f.:]*:[0-9A-Fa-f.:]*")
WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # and where a connection to each one arrives
NOT_HERE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class NoAddressError(ConfigError):
    """An address or name is not available on this machine yet. A restart may succeed."""


@dataclass(frozen=True)
class Port:
    """A port from a node's configuration."""

    node: int
    host: str
    number: int
    key: str  # the settings and flags for the port and for the host, used in error messages
    flag: str
    host_key: str
    host_flag: str
    lacks: str = ""  # the protection that it needs off loopback, as advice

    def setting(self, *, host: bool = False) -> str:
        """Describe where the user can change the port, or the host if `host` is true."""
        key, flag = (self.host_key, self.host_flag) if host else (self.key, self.flag)
        return (
            f"{key} of node {self.node}: in its file{flag and f', with {flag}'} or ${variable(key)}"
        )


@dataclass(frozen=True)
class Argument(Port):
    """A port passed as an argument to Engine.open."""

    def setting(self, *, host: bool = False) -> str:
        return f"{self.host_key if host else self.key} of Engine.open"


def engine_port(config: Config, host: object, number: object) -> Port:
    """Return the health check port of an Engine. Raise ConfigError if it is invalid."""
    if not isinstance(number, int) or isinstance(number, bool) or not 0 < number < 1 << 16:
        raise ConfigError(f"health_port = {number!r}: invalid port; use an integer from 1 to 65535")
    if not isinstance(host, str) or not HOST.fullmatch(host):
        raise ConfigError(
            f"health_host = {with_shown_addresses(repr(host))}: invalid host; use a name or "
            "address without port and brackets, such as 127.0.0.1 or 0.0.0.0"
        )
    if config.cluster.peers and number == split_address(config.cluster.listen_address)[1]:
        raise ConfigError(
            f"health_port = {number}: already used for peers by "
            "cluster.listen_address; choose another port"
        )
    lacks = _lacks_for_clients(config)
    return Argument(
        config.cluster.node_id, host, number, "health_port", "", "health_host", "", lacks
    )


def http_ports(config: Config) -> list[Port]:
    """Return the ports for clients, for health checks and, if enabled, for the etcd API."""
    http = config.http
    node = config.cluster.node_id
    found = [
        ("http.port", "--port", http.port),
        ("http.health_port", "--health-port", http.health_port),
    ]
    if config.etcd.port:
        found.append(("etcd.port", "", config.etcd.port))
    return [
        Port(node, http.host, number, key, flag, "http.host", "--host", _lacks_for_clients(config))
        for key, flag, number in found
    ]


def raft_port(config: Config, members: Iterable[str] = ()) -> Port:
    """Return the port for peer connections. `members` are addresses that the settings may lack.

    An unprotected wildcard, as in d-engine's files, means loopback if all members are there.
    """
    cluster = config.cluster
    key, flag = "cluster.listen_address", "--listen-address"
    host, number = split_address(cluster.listen_address)
    lacks = _lacks_for_peers(config)
    addresses = [cluster.me.address, *(peer.address for peer in cluster.peers), *members]
    hosts = [WILDCARDS.get(each, each) for each, _ in map(split_address, addresses)]
    if lacks and host in WILDCARDS and all(map(is_loopback, hosts)):
        host = hosts[0]
    return Port(cluster.node_id, host, number, key, flag, key, flag, lacks)


def _lacks_for_clients(config: Config) -> str:
    if config.access.required or config.tls.client_certificates == "Required":
        return ""
    return "" if _is_trusted(config) else "require tokens with access.required = true"


def _lacks_for_peers(config: Config) -> str:
    if _is_trusted(config):
        return ""
    if config.tls.mixed:
        return "remove tls.mixed once all nodes have TLS"
    return "" if config.tls.certificate else "enable TLS in the section [tls]"


def _is_trusted(config: Config) -> bool:
    return config.access.trusted_network or environment_trusts_network()


def _startup_ports(config: Config) -> list[Port]:
    return [*http_ports(config), *([raft_port(config)] if config.cluster.peers else [])]


def check_protection(config: Config) -> None:
    """Raise ConfigError if a port would be refused for lack of protection.

    A name that does not resolve here is taken to be off loopback.
    """
    for port in _startup_ports(config):
        addresses = [port.host]
        if port.lacks:
            with suppress(OSError, UnicodeError):
                addresses = [str(found[4][0]) for found in socket.getaddrinfo(port.host, None)]
        _require_protection(port, addresses)


def _require_protection(port: Port, addresses: list[str]) -> None:
    if port.lacks and not all(map(is_loopback, addresses)):
        raise ConfigError(
            f"{port.host_key} = {port.host}: anyone who reaches port {port.number} could read and "
            f"change all data; {port.lacks} (see docs/security.md), or listen on 127.0.0.1; if "
            f"only trusted machines can reach it, set {variable(TRUSTED)}=true in this node's "
            f"environment, or {TRUSTED} = true"
        )


def check(config: Config) -> None:
    """Raise ConfigError if a port cannot be bound now.

    Host names are skipped, because startup waits for them to resolve.
    """
    for port in _startup_ports(config):
        with suppress(socket.gaierror, UnicodeError):
            socket.getaddrinfo(port.host, None, flags=socket.AI_NUMERICHOST)
            for sock in bind(port, [port.host]):
                sock.close()


async def hold(port: Port, *, one: bool = False) -> list[socket.socket]:
    """Reserve the port on each local address of its host, or on just one if `one` is true.

    Waits up to NAME_S for the host name to resolve. Raises ConfigError on failure.
    """
    end = time.monotonic() + NAME_S
    warned = False
    while True:
        try:
            addresses = await addresses_of(port.host)
            break
        except (OSError, UnicodeError) as error:
            why = f"{port.host_key} = {port.host}: {reason(error)}"
            if isinstance(error, UnicodeError) or time.monotonic() > end:
                kind = ConfigError if isinstance(error, UnicodeError) else NoAddressError
                raise kind(
                    f"{why}; correct the name, or add it to DNS or /etc/hosts; the setting "
                    f"is {port.setting(host=True)}"
                ) from None
        if not warned:
            log.warning(
                "%s; waiting up to %d s for it to resolve; if it is wrong, change %s",
                why,
                NAME_S,
                port.setting(host=True),
            )
            warned = True
        await asyncio.sleep(RETRY_S)
    if one:
        addresses.sort(key=lambda number: ":" in number)
    return bind(port, addresses, one=one)


def bind(port: Port, addresses: list[str], *, one: bool = False) -> list[socket.socket]:
    """Reserve the port on the given addresses, or raise ConfigError.

    An address that this machine lacks is skipped if another one works. For example, `localhost`
    often resolves to ::1 even without IPv6.
    """
    _require_protection(port, addresses)
    reserved: list[socket.socket] = []
    refused: tuple[str, OSError] | None = None
    for number in ANY.get(port.host, addresses):
        try:
            sock = _bind(number, port.number)
            reserved.append(_Unbound(sock, port) if PORTABLE else sock)
        except OSError as error:
            refused = number, error
            if error.errno not in NOT_HERE:
                break
        if reserved and (one or port.host in ANY):
            break
    if refused:
        number, last_error = refused
        if not reserved or last_error.errno not in NOT_HERE:
            for each in reserved:
                each.close()
            raise _bind_error(port, number, last_error)
    return reserved


class _Unbound(socket.socket):
    """Takes the place of a bound socket until `ready`.

    macOS ignores connections to a port that is bound but not listening, so clients and peers would
    wait for a timeout instead of trying another node.
    """

    def __init__(self, bound: socket.socket, port: Port) -> None:
        with bound:
            super().__init__(bound.family)
            self.address: tuple[str, int] = bound.getsockname()
        self.port = port
        _cover_ipv4(self)

    def getsockname(self) -> tuple[str, int]:
        return self.address


def _cover_ipv4(sock: socket.socket) -> None:
    if sock.family == socket.AF_INET6:
        with suppress(OSError):  # let :: cover IPv4 too
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)


def _bind(number: str, port: int) -> socket.socket:
    family, kind, protocol, _, where = socket.getaddrinfo(
        number, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )[0]
    sock = socket.socket(family, kind, protocol)
    _cover_ipv4(sock)
    try:
        # Only Linux can undo listen(). Elsewhere just bind the port, exclusively if possible.
        if PORTABLE:
            with suppress(OSError):
                sock.bind(where)
                return sock
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # old connections may linger
        sock.bind(where)
        if PORTABLE:
            return sock
        sock.listen(1)  # raises if another process is listening
        # Turn the option off again, or other processes could bind the port too.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        sock.shutdown(socket.SHUT_RD)  # stop listening, but keep the port
    except OSError:
        sock.close()
        raise
    return sock


def ready(*sockets: socket.socket) -> None:
    """Prepare reserved sockets for listen(), which then keeps other processes off the port.

    May raise ConfigError.
    """
    for each in sockets:
        each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if isinstance(each, _Unbound):
            try:
                each.bind(each.address)
            except OSError as error:
                raise _bind_error(each.port, each.address[0], error) from None


def drop_sockets(sockets: Iterable[socket.socket | None]) -> None:
    """Drop sockets without using their event loop, which is stopped or belongs to the parent.

    In a forked child, this ensures that the connections end when the parent closes them.
    """
    null = os.open(os.devnull, os.O_RDWR)
    for each in sockets:
        if each is not None:
            with suppress(OSError):
                os.dup2(null, each.fileno())
    os.close(null)


def _bind_error(port: Port, number: str, error: OSError) -> ConfigError:
    """Return a ConfigError that explains a bind() failure and names the setting to change."""
    where = f"port {port.number} of {port.host}"
    if error.errno == errno.EADDRINUSE:
        return ConfigError(
            f"{where} is already in use, perhaps by another dengine; stop that program (see "
            f"`ss -ltnp`), or change {port.setting()}"
        )
    if error.errno in NOT_HERE:
        return NoAddressError(
            f"{port.host_key} = {port.host}: this machine has no address {number}; use one from "
            f"`ip address`, or 0.0.0.0 for all of them; change {port.setting(host=True)}"
        )
    if error.errno in (errno.EACCES, errno.EPERM):
        return ConfigError(
            f"{where}: permission denied; ports below 1024 require root or the capability "
            f"CAP_NET_BIND_SERVICE; change {port.setting()}"
        )
    return ConfigError(f"{where} cannot be used: {reason(error)}; change {port.setting()}")
