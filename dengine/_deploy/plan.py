"""Which nodes somebody wants, and where each is reached.

Refuses what could not work, by the flag that says it. It knows no file, and nothing of how a node
is run.
"""
from __future__ import annotations

import os
import re
import socket
from dataclasses import dataclass
from itertools import count

from dengine._deploy.program import PLAIN, is_hidden
from dengine._node import ports
from dengine.config import slip_in_address, slip_in_text
from dengine.config._schema import ADDRESS, FIELDS, Strategy, is_host, split_address
from dengine.errors import ConfigError
from dengine.version import VERSION

LOCAL, SYSTEMD, COMPOSE, KUBERNETES = WAYS = ("local", "systemd", "compose", "kubernetes")
CONTAINERS = (COMPOSE, KUBERNETES)
COUNTS = (1, 3, 5)
HTTP, HEALTH, RAFT = 8081, 10001, 9081  # of the first node on a machine
FRONT = {"nginx": 8080, "haproxy": 8090}
ETCD_FRONT = {"nginx": 2379, "haproxy": 2389}
PRIVILEGED = 1024  # ports below need a capability
LOOPBACK = re.compile(r"localhost|127\.[0-9.]+|\[::1\]")
LABEL = re.compile("[a-z]([a-z0-9-]{0,38}[a-z0-9])?")
STEP, TRIES = 100, 50  # between port numbers that are proposed instead of those in use


@dataclass(frozen=True)
class Node:
    """One of them, as its clients and the other nodes reach it."""

    id: int
    host: str  # an IPv6 address stands in brackets
    raft: int = RAFT
    http: int = HTTP
    health: int = HEALTH
    secure: bool = False
    etcd: int = 0  # 0: it has no gateway

    @property
    def address(self) -> str:
        return f"{self.host}:{self.raft}"

    @property
    def url(self) -> str:
        return self.url_of(self.http)

    def url_of(self, port: int) -> str:
        return f"http{'s' * self.secure}://{self.host}:{port}"

    def ports(self) -> dict[str, int]:
        """All that it listens on, by the flags that choose them."""
        return {"--port": self.http, "--health-port": self.health, "--raft-port": self.raft,
                **({"--etcd-port": self.etcd} if self.etcd else {})}


@dataclass(frozen=True)
class Plan:
    """All that can be chosen."""

    count: int = 3
    hosts: tuple[str, ...] = ()  # empty: all nodes are on this machine
    ways: tuple[str, ...] = (LOCAL,)
    proxies: tuple[str, ...] = ()
    name: str = "dengine"
    strategy: Strategy = "DiskFirst"
    data: str = ""  # empty: where such nodes have it as a rule
    folder: str = "."  # of the files
    http: int = HTTP
    health: int = HEALTH
    raft: int = RAFT
    image: str = f"dengine:{VERSION}"
    program: str = ""
    secure: bool = False  # TLS on all ports, and access only with a token
    etcd: int = 0  # the port for clients of etcd; 0: none
    names: tuple[str, ...] = ()  # more hosts by which clients reach the nodes or their proxy

    @property
    def here(self) -> bool:
        return all(LOOPBACK.fullmatch(host) for host, _ in map(self._split, self.hosts))

    def nodes(self) -> list[Node]:
        """Where several are on one machine, each has the next port numbers."""
        found: list[Node] = []
        for i, host in enumerate(self.hosts or ["127.0.0.1"] * self.count):
            name, port = self._split(host)
            before = sum(node.host == name for node in found)
            raft = port or self.raft + (0 if self.hosts else before)
            found.append(Node(i + 1, name, raft, self.http + before, self.health + before,
                              self.secure, self.etcd and self.etcd + before))
        return found

    def fronts(self, proxy: str) -> tuple[int, int]:
        """Its ports for clients and for clients of etcd (0: none). It may share a machine with any
        node and with the other proxy, so they are the usual ones or the next that are unused."""
        used = {port for node in self.nodes() for port in node.ports().values()}
        found = {}
        for kind in FRONT:
            ports = []
            for usual in (FRONT[kind], ETCD_FRONT[kind]):
                ports.append(next(port for port in count(usual) if port not in used))
                used.add(ports[-1])
            found[kind] = ports[0], self.etcd and ports[1]
        return found[proxy]

    @property
    def proxy_hosts(self) -> tuple[str, ...]:
        """By which clients reach a proxy; it runs on this machine unless `names` says otherwise."""
        own = socket.gethostname()
        return self.names or (own if not self.here and is_host(own) else "localhost",)

    @property
    def privileged(self) -> bool:
        return any(port < PRIVILEGED for node in self.nodes() for port in node.ports().values())

    def _split(self, host: str) -> tuple[str, int]:
        """0: without a port."""
        if re.fullmatch(ADDRESS, host):
            name, _, port = host.rpartition(":")
            return name, int(port)
        return (f"[{host}]" if host.count(":") > 1 and "[" not in host else host), 0

    # --------------------------------------------------------------------------------- refusals
    def check(self, *, free: bool) -> None:
        """Raises ConfigError. `free`: the ports have to be, as far as they are on this machine."""
        self._check_ways()
        self._check_texts()
        self._check_hosts()
        if self.count not in COUNTS:
            even = " (an even number survives no more failures than one node less)"
            raise refusal("--nodes", self.count, f"use 1, 3 or 5{'' if self.count % 2 else even}")
        self._check_ports()
        if free and self.here and {*self.ways} - {KUBERNETES}:
            self._check_free()

    def _check_ways(self) -> None:
        if LOCAL in self.ways and SYSTEMD in self.ways:
            raise refusal("--for", "local, systemd", "both have files of the same names; choose "
                          "one, or write them into two folders")
        for way in CONTAINERS:
            if way in self.ways and (self.hosts or self.data):
                flag, value = ("--hosts", ",".join(self.hosts)) if self.hosts else (
                    "--data", self.data)
                raise refusal(flag, value, f"with --for {way} the containers have names and volumes"
                              f" of their own; leave {flag} out")
        if self.etcd and {*self.ways} & {*CONTAINERS}:
            raise refusal("--etcd-port", self.etcd, "the files for containers do not publish that "
                          "port; leave it out, and see docs/etcd.md")
        if self.proxies and self.ways == (KUBERNETES,):
            raise refusal("--proxy", ", ".join(self.proxies), "in Kubernetes a Service does that; "
                          "leave it out")

    def _check_texts(self) -> None:
        name = FIELDS["cluster.name"]
        if not re.fullmatch(pattern := name.meta.pattern or "", self.name):
            raise refusal("--name", self.name, f"{slip_in_text(self.name, pattern)}; use "
                          f"{name.range}")
        if {*self.ways} & {*CONTAINERS} and not LABEL.fullmatch(self.name):
            raise refusal("--name", self.name, "containers are named after it; use up to 40 small "
                          "letters, digits and -")
        for flag, path in (("--data", self.data), ("--program", self.program)):
            if SYSTEMD in self.ways and path and not PLAIN.fullmatch(path):
                raise refusal(flag, path, "a service needs an absolute path of letters, digits, "
                              ". _ + -, such as /srv/dengine")
        if SYSTEMD in self.ways and self.program and is_hidden(self.program):
            raise refusal("--program", self.program, "the service sees neither home nor temporary "
                          "directories; install dengine elsewhere, such as in /opt/dengine")
        for other in self.names:
            if not is_host(other):
                raise refusal("--names", repr(other), "write names or addresses without ports, "
                              "with commas between them")
        if not re.fullmatch(r"[\w./:@-]+", self.image):
            raise refusal("--image", self.image, "name an image, such as dengine:0.3.0")
        for flag, path in (("--data", self.data), ("FOLDER", os.path.abspath(self.folder))):
            if not path.isprintable():
                raise refusal(flag, repr(path), "files of text cannot name it; choose another one")

    def _check_hosts(self) -> None:
        for host in self.hosts:
            name, port = self._split(host)
            address = f"{name}:{port or self.raft}"
            if not re.fullmatch(ADDRESS, address):
                raise refusal("--hosts", host, f"{slip_in_address(address)}; write names or "
                              "addresses of machines, with commas between them")
            if not is_host(name.strip("[]")) or (name.startswith("[") and ":" not in name):
                raise refusal("--hosts", host, "is neither a host name nor an IP address")
            if name.lower() == "unix" and "nginx" in self.proxies:
                raise refusal("--hosts", host, "Nginx reads that as a socket; use the full name")
        addresses = [node.address for node in self.nodes()] if self.hosts else []
        for address in addresses:
            if addresses.count(address) > 1:
                host = address.rpartition(":")[0]
                raise refusal("--hosts", ",".join(self.hosts), f"{address} is there twice; name "
                              "each machine once, or give each node on it a port of its own: "
                              f"{host}:{self.raft},{host}:{self.raft + 1}")
        if not self.here and (near := [
                host for host in self.hosts if LOOPBACK.fullmatch(self._split(host)[0])]):
            raise refusal("--hosts", ",".join(self.hosts), f"{near[0]} is another machine for each "
                          "of them; name the address that the others reach")

    def _check_ports(self) -> None:
        owners: dict[tuple[str, int], str] = {}
        for node in self.nodes()[:1 if self.ways == (KUBERNETES,) else None]:  # pods are alike
            for flag, port in node.ports().items():
                if not 0 < port < 65536:
                    raise refusal(flag, port, "use a port from 1 to 65535 for each node")
                other = owners.setdefault((node.host, port), f"{flag} of node {node.id}")
                if other != f"{flag} of node {node.id}":
                    raise refusal(flag, port, f"it is also {other}; choose ports that are "
                                  f"{self.count} apart or more")

    def _check_free(self) -> None:
        used = self._used(0)
        if not used:
            return
        shift = next((n for n in range(STEP, STEP * TRIES, STEP) if not self._used(n)), STEP)
        etcd = f" --etcd-port {self.etcd + shift}" if self.etcd else ""
        raise ConfigError(
            f"port {used} of this machine is in use, perhaps by another dengine: nothing was "
            "written; end that program (`ss -ltnp` lists them), or choose others: --port "
            f"{self.http + shift} --health-port {self.health + shift} --raft-port "
            f"{self.raft + shift}{etcd}; --force takes ports that are in use")

    def _used(self, shift: int) -> int:
        """The first port that cannot be had, if all numbers are higher by so much; 0: none."""
        for node in self.nodes():
            for number in node.ports().values():
                host = split_address(node.address)[0]
                port = ports.Port(node.id, host, number + shift, "", "", "", "")
                try:
                    for held in ports.bind(port, [host if host != "localhost" else "127.0.0.1"]):
                        held.close()
                except (ConfigError, OverflowError):
                    return number + shift
        return 0


def refusal(flag: str, value: object, why: str) -> ConfigError:
    return ConfigError(f"{flag} = {value}: {why}; nothing was written")
