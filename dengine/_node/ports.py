"""The ports that a node listens on: who else has them, and what to change where one cannot be had.

A port is held from the start on: it refuses connections until a server listens on it, and no other
process gets it meanwhile. It knows no requests.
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
from dengine.config import variable
from dengine.config._schema import split_address
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from dengine.config import Config

log = logging.getLogger("dengine.ports")

NAME_S = 60.0  # for a name server to know this machine: a container often starts first
AGAIN_S = 0.5  # between two questions
ANY = {"::": ["::", "0.0.0.0"]}  # where there is no IPv6, all addresses are those of IPv4
HOST = re.compile("[0-9A-Za-z._-]+|[0-9A-Fa-f.]*:[0-9A-Fa-f.:]*:[0-9A-Fa-f.:]*")
NOT_HERE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class NoAddressError(ConfigError):
    """This machine lacks an address or a name. It may get it later, so a restart can succeed."""


@dataclass(frozen=True)
class Port:
    """One that the configuration of a node names."""

    node: int
    host: str
    number: int
    key: str  # the setting that has the port, and the one that has the address; their flags
    flag: str
    host_key: str
    host_flag: str

    def change(self, *, host: bool = False) -> str:
        """Where a person changes it."""
        key, flag = (self.host_key, self.host_flag) if host else (self.key, self.flag)
        return (f"{key} of node {self.node}: in its file{flag and f', by {flag}'} or "
                f"${variable(key)}")


@dataclass(frozen=True)
class Argument(Port):
    """One that a program names when it opens an Engine."""

    def change(self, *, host: bool = False) -> str:
        return f"{self.host_key if host else self.key} of Engine.open"


def engine_port(config: Config, host: object, number: object) -> Port:
    """For the health checks of an Engine. Raises ConfigError."""
    if not isinstance(number, int) or isinstance(number, bool) or not 0 < number < 1 << 16:
        raise ConfigError(f"health_port = {number!r}: is no port: nothing was opened; give a whole "
                          "number from 1 to 65535")
    if not isinstance(host, str) or not HOST.fullmatch(host):
        raise ConfigError(f"health_host = {host!r}: is no name or address: nothing was opened; "
                          "give one without port and brackets, such as 127.0.0.1 or 0.0.0.0")
    if config.cluster.peers and number == split_address(config.cluster.listen_address)[1]:
        raise ConfigError(f"health_port = {number}: the other nodes reach this one there, by "
                          "cluster.listen_address: nothing was opened; give another port")
    return Argument(config.cluster.node_id, host, number, "health_port", "", "health_host", "")


def http_ports(config: Config) -> list[Port]:
    """For requests, for health checks and, if it is on, for clients of etcd."""
    http, node = config.http, config.cluster.node_id
    found = [("http.port", "--port", http.port),
             ("http.health_port", "--health-port", http.health_port)]
    if config.etcd.port:
        found.append(("etcd.port", "", config.etcd.port))
    return [Port(node, http.host, number, key, flag, "http.host", "--host")
            for key, flag, number in found]


def raft_port(config: Config) -> Port:
    """For the other nodes."""
    key, flag = "cluster.listen_address", "--listen-address"
    return Port(config.cluster.node_id, *split_address(config.cluster.listen_address),
                key, flag, key, flag)


def check(config: Config) -> None:
    """Raises ConfigError for a port that cannot be had now. Names are left to the start, which
    waits for them."""
    for port in [*http_ports(config), *([raft_port(config)] if config.cluster.peers else [])]:
        with suppress(socket.gaierror, UnicodeError):
            socket.getaddrinfo(port.host, None, flags=socket.AI_NUMERICHOST)
            for held in bind(port, [port.host]):
                held.close()


async def hold(port: Port, *, one: bool = False) -> list[socket.socket]:
    """A socket for each address that this machine has by that name, or for `one` of them. Raises
    ConfigError; a name that nobody knows may be known soon."""
    end = time.monotonic() + NAME_S
    told = False
    while True:
        try:
            numbers = await addresses_of(port.host)
            break
        except (OSError, UnicodeError) as error:
            why = f"{port.host_key} = {port.host}: {reason(error)}"
            if isinstance(error, UnicodeError) or time.monotonic() > end:
                kind = ConfigError if isinstance(error, UnicodeError) else NoAddressError
                raise kind(f"{why}: nothing was started; correct the name, or let a name server or "
                           f"/etc/hosts know it; it is {port.change(host=True)}") from None
        if not told:
            log.warning("%s: this node waits up to %d s for the name; if it is wrong, change %s",
                        why, NAME_S, port.change(host=True))
            told = True
        await asyncio.sleep(AGAIN_S)
    if one:
        numbers.sort(key=lambda number: ":" in number)
    return bind(port, numbers, one=one)


def bind(port: Port, numbers: list[str], *, one: bool = False) -> list[socket.socket]:
    """Raises ConfigError. An address that this machine does not have is left out where the name has
    others: `localhost` is often ::1 too, without IPv6."""
    held: list[socket.socket] = []
    refused: tuple[str, OSError] | None = None
    for number in ANY.get(port.host, numbers):
        try:
            held.append(_bind(number, port.number))
        except OSError as error:
            refused = number, error
            if error.errno not in NOT_HERE:
                break
        if held and (one or port.host in ANY):
            break
    if refused and (not held or refused[1].errno not in NOT_HERE):
        for each in held:
            each.close()
        raise _refusal(port, *refused)
    return held


def _bind(number: str, port: int) -> socket.socket:
    family, kind, protocol, _, where = socket.getaddrinfo(
        number, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
    if _is_bound(family, where):
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    held = _socket(family, kind, protocol)
    try:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # old connections may be closing
        held.bind(where)
        held.listen(1)  # raises where another one listens
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)  # else two could bind it
        held.shutdown(socket.SHUT_RD)  # it refuses connections again, and keeps the port
    except OSError:
        held.close()
        raise
    return held


def _socket(family: int, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> socket.socket:
    made = socket.socket(family, kind, protocol)
    if family == socket.AF_INET6:
        with suppress(OSError):  # :: is all addresses of IPv4 too
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return made


def _is_bound(family: int, where: tuple[object, ...]) -> bool:
    """Has another process bound it, and does not listen? Old connections, which hinder nobody, look
    alike, but for the kernel's list."""
    for _ in range(2):  # the last of them may have ended between question and list
        with _socket(family) as probe:
            try:
                probe.bind(where)
                return False
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    return False  # the true attempt says it
        if _has_connections(f":{where[1]:04X}"):
            return False
    return True


def _has_connections(port: str) -> bool:
    """The kernel's list shows what listens and what is connected, not what is only bound."""
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), open(f"/proc/net/{name}") as connections:
            if any(line.split()[1].endswith(port) for line in connections):
                return True
    return not os.path.exists("/proc/net/tcp")


def ready(*sockets: socket.socket) -> None:
    """They may listen now: whoever comes later is refused by that."""
    for each in sockets:
        each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def let_go(sockets: Iterable[socket.socket | None]) -> None:
    """Closes them without their loop, which stands still, or is the parent's of this process: then
    their connections end when the parent closes them."""
    null = os.open(os.devnull, os.O_RDWR)
    for each in sockets:
        if each is not None:
            with suppress(OSError):
                os.dup2(null, each.fileno())
    os.close(null)


def _refusal(port: Port, number: str, error: OSError) -> ConfigError:
    """What is wrong, and the setting that mends it."""
    where = f"port {port.number} of {port.host}"
    if error.errno == errno.EADDRINUSE:
        return ConfigError(
            f"{where} is already in use by another program, perhaps another dengine: nothing was "
            f"started; stop that program (`ss -ltnp` lists them), or change {port.change()}")
    if error.errno in NOT_HERE:
        return NoAddressError(
            f"{port.host_key} = {port.host}: this machine has no address {number}: nothing was "
            "started; use one that `ip address` shows, or 0.0.0.0 for all of them; change "
            f"{port.change(host=True)}")
    if error.errno in (errno.EACCES, errno.EPERM):
        return ConfigError(
            f"{where}: this user may not listen there; ports below 1024 need root or the "
            f"capability CAP_NET_BIND_SERVICE: nothing was started; change {port.change()}")
    return ConfigError(f"{where} cannot be used: {reason(error)}: nothing was started; change "
                       f"{port.change()}")
