"""The health port of a node that runs, of `dengine serve` and of an Engine alike.

It decides when the port answers, and what it ends with. What its requests mean is known to
dengine/_server/http/health.
"""
from __future__ import annotations

import asyncio
import logging
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from dengine._core.calls.engine import Gate
from dengine._node.ports import drop_sockets
from dengine._node.transport import listen
from dengine._security.audit import Audit
from dengine._security.tokens import own_token
from dengine._server.http.admission import Admission
from dengine._server.http.health import STALLED_MS, Health
from dengine._server.http.page.view import SAMPLE_S
from dengine.config import Config, split_address

if TYPE_CHECKING:
    from dengine._core.http.server import HttpServer
    from dengine._node.node import Node
    from dengine._node.transport import Listener

log = logging.getLogger("dengine.server")

POLICIES = {"LinearizableRead": 0, "LeaseRead": 1, "EventualRead": 2}
CONSISTENCY = ("linearizable", "lease", "eventual")         # by these numbers
BACKLOG = 1024              # connections that wait to be accepted


class Checks:
    """`http`: the server of the port for requests, and `gate`: what it asks, where there is one.
    `admission`: that of all ports. `host`: where the port is, if http.host does not say it."""

    def __init__(self, node: Node, config: Config, http: HttpServer | None = None,
                 gate: Gate | None = None, admission: Admission | None = None, *,
                 host: str = "") -> None:
        if gate is None:
            gate = gate_to(node, config)
            admission = admission_to(gate, node, config, host)
        self.health = Health(node, http, host_names(config, host), gate, admission,
                             Audit(config.cluster.node_id, config.access.audit_file),
                             config.cluster.name)
        self.node = node
        self.listener: Listener | asyncio.Server | None = None
        self.timer: asyncio.TimerHandle | None = None

    async def listen(self, port: socket.socket) -> None:
        """Answers from now on, until `close`, or until the node fails: a supervisor shall see that,
        though the process may live on."""
        with suppress(OSError):                 # a sandbox may have no such option
            # Else the page of a machine that is gone lasts until the kernel notices: 15 minutes.
            port.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, STALLED_MS)
        self.listener = await listen(port, self.health, self.node.identity, backlog=BACKLOG)
        self.node.failed.add_done_callback(lambda _: self.close())
        self.sample()

    def sample(self) -> None:
        """Keeps the history that the page shows. It reads counters that the node has anyway."""
        self.timer = asyncio.get_running_loop().call_later(SAMPLE_S, self.sample)
        self.health.page.past.add(self.node.status())

    def refuse(self) -> None:
        """The node stops soon: nobody is to send it anything more."""
        self.health.stopping = True

    def close(self) -> None:
        """May be called again."""
        if self.timer is not None:
            self.timer.cancel()
        if self.listener is not None:
            self.listener.close()
        self.health.close()

    def detach(self) -> None:
        """In a forked child, or where the loop of the node stands still."""
        listening = [] if self.listener is None else list(self.listener.sockets)
        drop_sockets([*listening, *self.health.server.sockets()])


def gate_to(node: Node, config: Config, most_s: float = 1e6) -> Gate:
    """For the handlers, which ask as the tasks of an engine do."""
    gate = Gate()
    gate.attach(node.driver, asyncio.get_running_loop(),
                min(config.http.request_timeout_ms / 1000, most_s),
                CONSISTENCY[POLICIES[config.raft.read_consistency.default_policy]])
    return gate


def admission_to(gate: Gate, node: Node, config: Config, host: str = "") -> Admission | None:
    """None: whoever reaches a port may do everything, which is said where that may be many."""
    host = host or config.http.host
    if config.access.required:
        admission = Admission(gate, own_token(node.directory.path), eventual=(
            config.raft.read_consistency.default_policy == "EventualRead"))
        node.on_role.append(admission.guard.doubt)
        return admission
    if not is_local(host):
        log.warning("whoever reaches %s may read and change everything, and remove nodes: set "
                    "access.required, or keep that network private", host)
    return None


def is_local(host: str) -> bool:
    """Do only programs of this machine reach it?"""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host.lower() == "localhost"


def host_names(config: Config, host: str = "") -> frozenset[str]:
    """By which a browser may ask this node: those in its configuration, and of its machine."""
    members = (split_address(member.address)[0] for member in config.cluster.initial_cluster)
    return frozenset(name.lower() for name in (
        host or config.http.host, socket.gethostname(), *members, *config.http.names))
