"""Opens and closes a node's health port, for both `dengine serve` and an embedded Engine.

The routes are in dengine/_server/http/health.py.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._core.calls.engine import LocalEngine
from dengine._node.ports import drop_sockets
from dengine._node.transport import listen
from dengine._server.application import create_admission, host_names
from dengine._server.http.admission import Admission
from dengine._server.http.health import STALLED_MS, Health
from dengine._server.http.page.view import SAMPLE_S
from dengine._system.backend import PORTABLE
from dengine.config import Config

if TYPE_CHECKING:
    from dengine._core.http.server import HttpServer
    from dengine._node.node import Node
    from dengine._node.transport import Listener

BACKLOG = 1024  # connections waiting to be accepted


class HealthPort:
    """The health port. `http` and `engine` belong to the application port, if there is one.
    `admission` is shared by all ports. `host` overrides http.host."""

    def __init__(
        self,
        node: Node,
        config: Config,
        http: HttpServer | None = None,
        engine: LocalEngine | None = None,
        admission: Admission | None = None,
        *,
        host: str = "",
    ) -> None:
        engine = engine or create_engine(node, config)
        admission = admission or create_admission(engine, node, config)
        self.health = Health(node, http, host_names(config, host), engine, admission, config)
        self.node = node
        self.admission = admission
        self.listener: Listener | None = None
        self.timer: asyncio.TimerHandle | None = None

    async def listen(self, port: socket.socket) -> None:
        """Serve until `close` is called or the node fails. Closing the port on failure lets a
        supervisor notice it even if the process keeps running."""
        with suppress(OSError):  # a sandbox may not support this option
            if not PORTABLE:
                # Without this timeout, a download to a dead machine lingers for 15 minutes.
                port.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, STALLED_MS)
        self.listener = await listen(port, self.health, self.node.identity, backlog=BACKLOG)
        self.node.failed.add_done_callback(self.on_failure)
        self.sample()

    def sample(self) -> None:
        """Sample the node's counters for the charts on the status page."""
        self.timer = asyncio.get_running_loop().call_later(SAMPLE_S, self.sample)
        self.health.page.history.add(self.node.status())

    def mark_stopping(self) -> None:
        """Fail the readiness checks so that load balancers stop sending requests."""
        self.health.stopping = True

    def close(self) -> None:
        """Close the port. Idempotent."""
        if self.timer is not None:
            self.timer.cancel()
        if self.listener is not None:
            self.listener.close()
        self.health.close()

    def on_failure(self, _: object) -> None:
        self.close()

    def discard(self) -> None:
        """Break the reference cycles of a closed port, which would keep the node's data."""
        self.node.failed.remove_done_callback(self.on_failure)
        self.health.metrics.registry.unregister(self.health.metrics)
        del self.health.server, self.health.page, self.admission.guard

    def detach(self) -> None:
        """Release the sockets without using the event loop: after a fork, or if it is blocked."""
        listening = [] if self.listener is None else list(self.listener.sockets)
        drop_sockets([*listening, *self.health.server.sockets()])


def create_engine(node: Node, config: Config, *, can_fail_over: bool = False) -> LocalEngine:
    """Return the interface through which handlers call the node, as an Engine's tasks do.

    If its callers `can_fail_over` to another node, an unavailable node refuses their calls at once.
    """
    engine = LocalEngine()
    engine._attach(
        node.driver,
        asyncio.get_running_loop(),
        config.http.request_timeout_ms / 1000,
        config.raft.read_consistency.default_consistency,
        can_fail_over,
    )
    return engine
