"""The deployment plan: the options of `dengine init`, their validation, and the node addresses."""

from __future__ import annotations

import os
import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import count

from dengine._node import ports
from dengine.cli.deploy.program import INSTALLED, PLAIN_PATH, for_service, is_hidden
from dengine.config._messages import explain_address, explain_text
from dengine.config._schema import ADDRESS, FIELDS, Strategy, split_address
from dengine.errors import ConfigError
from dengine.version import VERSION

LOCAL, SYSTEMD, COMPOSE, KUBERNETES = TARGETS = ("local", "systemd", "compose", "kubernetes")
CONTAINERS = (COMPOSE, KUBERNETES)
NODE_COUNTS = (1, 3, 5)
HTTP, HEALTH, RAFT = 8081, 10001, 9081  # default ports of the first node on a machine
PROXY_PORTS = {"nginx": 8080, "haproxy": 8090}
ETCD_PROXY_PORTS = {"nginx": 2379, "haproxy": 2389}
MIN_USER_PORT = 1024  # binding a lower port needs a capability
LOOPBACK = re.compile(r"localhost|127\.[0-9.]+|\[::1\]")
DNS_LABEL = re.compile("[a-z]([a-z0-9-]{0,38}[a-z0-9])?")
PORT_SHIFT = 100  # between the sets of ports that are tried when suggesting free ones
MAX_SHIFTS = 50


@dataclass(frozen=True)
class Node:
    """The addresses at which clients and peers reach a node."""

    id: int
    host: str  # IPv6 addresses are in brackets
    raft_port: int = RAFT
    http_port: int = HTTP
    health_port: int = HEALTH
    secure: bool = False
    etcd_port: int = 0  # 0 if the gateway is disabled

    @property
    def address(self) -> str:
        return f"{self.host}:{self.raft_port}"

    @property
    def url(self) -> str:
        return self.url_of(self.http_port)

    def url_of(self, port: int) -> str:
        scheme = "https" if self.secure else "http"
        return f"{scheme}://{self.host}:{port}"

    def ports(self) -> dict[str, int]:
        """Return the node's ports, keyed by the option that sets each one."""
        return {
            "--port": self.http_port,
            "--health-port": self.health_port,
            "--raft-port": self.raft_port,
            **({"--etcd-port": self.etcd_port} if self.etcd_port else {}),
        }


@dataclass(frozen=True)
class Plan:
    """The options of `dengine init`."""

    count: int = 3
    hosts: tuple[str, ...] = ()  # empty if all nodes run on this machine
    targets: tuple[str, ...] = (LOCAL,)
    proxies: tuple[str, ...] = ()
    proxy_port: int = 0  # of the first proxy; 0 for its default
    name: str = "dengine"
    strategy: Strategy = "DiskFirst"
    data: str = ""  # empty for the target's default location
    directory: str = "."  # output directory
    http_port: int = HTTP
    health_port: int = HEALTH
    raft_port: int = RAFT
    image: str = f"dengine:{VERSION}"
    program: str = ""
    secure: bool = False  # enable TLS and require tokens
    etcd_port: int = 0  # port of the etcd gateway; 0 if disabled
    names: tuple[str, ...] = ()  # additional host names of the nodes or their proxy

    @property
    def is_local(self) -> bool:
        return all(LOOPBACK.fullmatch(host) for host, _ in map(self._split, self.hosts))

    @property
    def local_data(self) -> str:
        """The parent of the data directories of nodes that run on this machine."""
        return os.path.abspath(self.data or os.path.join(self.directory, "db"))

    @property
    def is_exposed(self) -> bool:
        """Whether the nodes listen off loopback, as they do in containers."""
        return not self.is_local or bool({*self.targets} & {*CONTAINERS})

    @property
    def service_program(self) -> str:
        """The executable that the systemd unit runs."""
        return self.program or (for_service() if self.is_local else INSTALLED)

    def nodes(self) -> list[Node]:
        """Return the nodes. Nodes that share a machine get consecutive ports."""
        found: list[Node] = []
        for i, host in enumerate(self.hosts or ["127.0.0.1"] * self.count):
            name, port = self._split(host)
            earlier = [node.host for node in found].count(name)
            raft = port or self.raft_port + (0 if self.hosts else earlier)
            found.append(
                Node(
                    i + 1,
                    name,
                    raft,
                    self.http_port + earlier,
                    self.health_port + earlier,
                    self.secure,
                    self.etcd_port + earlier if self.etcd_port else 0,
                )
            )
        return found

    def proxy_ports(self, proxy: str) -> tuple[int, int]:
        """Return the proxy's client port and etcd port (0 if disabled).

        The proxy may share a machine with any node and with the other proxy, so each port is the
        first unused one at or above its default.
        """
        used = {port for node in self.nodes() for port in node.ports().values()}
        used.add(self.proxy_port)

        def take(default: int) -> int:
            port = next(port for port in count(default) if port not in used)
            used.add(port)
            return port

        found = {}
        for kind in PROXY_PORTS:
            is_chosen = self.proxy_port and (kind,) == self.proxies[:1]
            client_port = self.proxy_port if is_chosen else take(PROXY_PORTS[kind])
            etcd_port = take(ETCD_PROXY_PORTS[kind])
            found[kind] = client_port, etcd_port if self.etcd_port else 0
        return found[proxy]

    @property
    def proxy_hosts(self) -> tuple[str, ...]:
        """Host names of the proxy: `names` if given, otherwise the name of this machine."""
        own = socket.gethostname()
        return self.names or (own if not self.is_local and is_host(own) else "localhost",)

    @property
    def privileged(self) -> bool:
        return any(port < MIN_USER_PORT for node in self.nodes() for port in node.ports().values())

    def _split(self, host: str) -> tuple[str, int]:
        """Split host[:port]. The port is 0 if omitted."""
        if re.fullmatch(ADDRESS, host):
            name, _, port = host.rpartition(":")
            return name, int(port)
        return (f"[{host}]" if host.count(":") > 1 and "[" not in host else host), 0

    # ------------------------------------------------------------------------------- validation
    def check(self, *, available: bool) -> None:
        """Raise ConfigError if the plan is invalid or, with `available`, a local port is taken."""
        self._check_targets()
        self._check_names_and_paths()
        self._check_hosts()
        if self.count not in NODE_COUNTS:
            even = " (an even number tolerates no more failures than one node fewer)"
            raise invalid("--nodes", self.count, f"use 1, 3 or 5{'' if self.count % 2 else even}")
        self._check_ports()
        if available and self.is_local and {*self.targets} - {KUBERNETES}:
            self._check_ports_available()

    def _check_targets(self) -> None:
        if LOCAL in self.targets and SYSTEMD in self.targets:
            raise invalid(
                "--for",
                "local, systemd",
                "both generate the same file names; choose one, or use two directories",
            )
        for target in CONTAINERS:
            if target in self.targets and (self.hosts or self.data):
                flag, value = (
                    ("--hosts", ",".join(self.hosts)) if self.hosts else ("--data", self.data)
                )
                raise invalid(
                    flag,
                    value,
                    f"with --for {target}, the containers have their own "
                    f"names and volumes; omit {flag}",
                )
        if self.proxies and self.targets == (KUBERNETES,):
            raise invalid(
                "--proxy",
                ", ".join(self.proxies),
                "Kubernetes uses a Service instead of a proxy; omit --proxy",
            )

    def _check_names_and_paths(self) -> None:
        name = FIELDS["cluster.name"]
        if not re.fullmatch(pattern := name.meta.pattern or "", self.name):
            raise invalid(
                "--name", self.name, f"{explain_text(self.name, pattern)}; use {name.range}"
            )
        if {*self.targets} & {*CONTAINERS} and not DNS_LABEL.fullmatch(self.name):
            raise invalid(
                "--name",
                self.name,
                "containers are named after it; use up to 40 lowercase letters, digits and -",
            )
        for flag, path in (("--data", self.data), ("--program", self.program)):
            if SYSTEMD in self.targets and path and not PLAIN_PATH.fullmatch(path):
                raise invalid(
                    flag,
                    path,
                    "a service needs an absolute path of letters, digits, "
                    ". _ + -, such as /srv/dengine",
                )
        if SYSTEMD in self.targets and self.program and is_hidden(self.program):
            raise invalid(
                "--program",
                self.program,
                "the service cannot access home or temporary "
                "directories; install dengine elsewhere, such as in /opt/dengine",
            )
        for other in self.names:
            if not is_host(other):
                raise invalid(
                    "--names",
                    repr(other),
                    "use a comma-separated list of host names or IP addresses, without ports",
                )
        if not re.fullmatch(r"[\w./:@-]+", self.image):
            raise invalid("--image", self.image, f"use an image name such as dengine:{VERSION}")
        for flag, path in (("--data", self.data), ("DIR", os.path.abspath(self.directory))):
            if not path.isprintable():
                raise invalid(flag, repr(path), "the path must not contain control characters")

    def _check_hosts(self) -> None:
        for host in self.hosts:
            name, port = self._split(host)
            address = f"{name}:{port or self.raft_port}"
            if not re.fullmatch(ADDRESS, address):
                raise invalid(
                    "--hosts",
                    host,
                    f"{explain_address(address)}; use a comma-separated "
                    "list of host names or IP addresses",
                )
            if not is_host(name.strip("[]")) or (name.startswith("[") and ":" not in name):
                raise invalid("--hosts", host, "is neither a host name nor an IP address")
            if name.lower() == "unix" and "nginx" in self.proxies:
                raise invalid("--hosts", host, "Nginx reads that as a socket; use the full name")
        addresses = [node.address for node in self.nodes()] if self.hosts else []
        for address in addresses:
            if addresses.count(address) > 1:
                host = address.rpartition(":")[0]
                raise invalid(
                    "--hosts",
                    ",".join(self.hosts),
                    f"{address} is listed twice; list "
                    "each host once, or give each of its nodes a separate port: "
                    f"{host}:{self.raft_port},{host}:{self.raft_port + 1}",
                )
        if not self.is_local and (
            loopback := [host for host in self.hosts if LOOPBACK.fullmatch(self._split(host)[0])]
        ):
            raise invalid(
                "--hosts",
                ",".join(self.hosts),
                f"{loopback[0]} is a loopback address; "
                "use an address that the other hosts can reach",
            )

    def _check_ports(self) -> None:
        owners: dict[tuple[str, int], str] = {}
        nodes = self.nodes()
        if self.targets == (KUBERNETES,):  # all pods have the ports of the first node
            nodes = nodes[:1]
        for node in nodes:
            for flag, port in node.ports().items():
                if not 0 < port < 65536:
                    raise invalid(flag, port, "use a port from 1 to 65535 for each node")
                other = owners.setdefault((node.host, port), f"{flag} of node {node.id}")
                if other != f"{flag} of node {node.id}":
                    raise invalid(
                        flag,
                        port,
                        f"it is also {other}; choose ports that are {self.count} apart or more",
                    )
        if self.proxy_port and not self.proxies:
            raise invalid("--proxy-port", self.proxy_port, "add --proxy nginx or --proxy haproxy")
        for (_, port), owner in owners.items():
            if port == self.proxy_port:
                raise invalid("--proxy-port", port, f"it is also {owner}; choose another")

    def _check_ports_available(self) -> None:
        used = self._first_unavailable_port(0)
        if not used:
            return
        shifts = range(PORT_SHIFT, PORT_SHIFT * MAX_SHIFTS, PORT_SHIFT)
        shift = next((n for n in shifts if not self._first_unavailable_port(n)), PORT_SHIFT)
        etcd = f" --etcd-port {self.etcd_port + shift}" if self.etcd_port else ""
        raise ConfigError(
            f"port {used} of this machine is in use, possibly by another dengine; nothing was "
            "written; stop that process (see `ss -ltnp`), use --force, or choose other ports: "
            f"--port {self.http_port + shift} --health-port {self.health_port + shift} --raft-port "
            f"{self.raft_port + shift}{etcd}"
        )

    def _first_unavailable_port(self, shift: int) -> int:
        """Return the first port that cannot be bound after adding `shift` to all ports, or 0."""
        for node in self.nodes():
            for number in node.ports().values():
                host = split_address(node.address)[0]
                port = ports.Port(node.id, host, number + shift, "", "", "", "")
                try:
                    for sock in ports.bind(port, [host if host != "localhost" else "127.0.0.1"]):
                        sock.close()
                except (ConfigError, OverflowError):
                    return number + shift
        return 0


def invalid(flag: str, value: object, why: str) -> ConfigError:
    return ConfigError(f"{flag} = {value}: {why}; nothing was written")


def is_host(text: str) -> bool:
    """Return whether the text is a DNS name or IP address, without port, brackets or zone."""
    with suppress(ValueError):
        return ip_address(text) is not None and "%" not in text
    labels = text.removesuffix(".").split(".")
    return not labels[-1].isdecimal() and all(
        re.fullmatch(r"\w[\w-]{0,62}", label, re.ASCII) for label in labels
    )
