"""`dengine serve`: one node, its HTTP port and its health port, from start to stop.

It decides the order of starting and stopping and what a signal means. It does not know how a node
works or what is asked over HTTP.
"""
import asyncio
import contextlib
import gc
import logging
import os
import resource
import signal
import socket
from typing import TYPE_CHECKING, Any

import uvloop

from dengine._core.http.access import Guard
from dengine._core.http.server import HttpServer
from dengine._core.node.driver import Driver
from dengine._node import ports
from dengine._node.datadir import raise_file_limit
from dengine._node.join import cluster_to_join
from dengine._node.node import Node
from dengine._node.transport import listen
from dengine._security.tls import identity_of
from dengine._server.health_port import BACKLOG, POLICIES, Checks, admission_to, gate_to, host_names
from dengine._server.http.application import routes
from dengine._server.http.idempotency import HANDSHAKES, patience
from dengine._server.http.routes import Routes
from dengine._system import logs
from dengine._system.dirlock import LockTimeout
from dengine._system.stdio import has_terminal
from dengine._system.systemd import Systemd
from dengine.config import Config
from dengine.errors import ConfigError, Error, LockedError, RemovedError

if TYPE_CHECKING:
    from dengine._machines.async_runner import AsyncRunner
    from dengine._node.transport import Listener
    from dengine._server.http.tracing import Spans

KEEPALIVE_S = 15            # of silence before a client is probed, and between probes
ETCD_S = 2.0                # without a leader; clients of etcd then ask another node
DRAIN_S = 1.0               # beyond the longest request: for its answer to reach the client
CLOSE_S = 10.0              # for the node to flush what it has; its log survives less
UNSENT = 128 << 10          # bytes in the kernel, of a client that does not take its answers
TCP_NOTSENT_LOWAT = 25      # in Linux; a Python that was built with old headers does not name it
GARBAGE = 100_000           # new objects, until cycles among them are looked for: one change may
                            # wake 10,000 watches, and each of them makes some
OTHER_FILES = 512           # that a node has open beside its clients' connections

logger = logging.getLogger("dengine.server")


def run(config: Config, log_level: str) -> int:
    """Serves until a signal or a fatal error; returns the exit status."""
    logs.setup(log_level, config.cluster.node_id)
    raise_file_limit()
    gc.freeze()                                 # modules are no garbage
    gc.set_threshold(GARBAGE, 10, 10)
    return uvloop.run(serve(config))


async def serve(config: Config) -> int:
    try:
        await Service(config).run()
    except RemovedError as error:
        logger.warning("%s", error)             # as its operator wanted: no supervisor restarts
    except (Error, OSError) as error:
        logger.error("%s", error)
        final = isinstance(error, ConfigError) and not isinstance(error, ports.NoAddressError)
        return 2 if final else 1
    finally:
        await logs.delivered()
    return 0


def check(config: Config) -> None:
    """Loads all that the configuration names, as a start does. Raises ConfigError."""
    with contextlib.ExitStack() as held:
        if config.tracing.enabled:
            spans_of(config, held)
        if config.machines:
            runner_of(config, held)
        if identity := identity_of(config):
            identity.look()


class Service:
    """A node that serves, until it is stopped or fails."""

    node: Node
    runner: "AsyncRunner | None" = None         # of its state machines
    spans: "Spans | None" = None                # of requests, where they are traced

    def __init__(self, config: Config) -> None:
        self.config = config
        self.loop = asyncio.get_running_loop()
        self.loop.set_exception_handler(logs.log_loop_error)
        self.systemd = Systemd(os.environ, self.loop)
        self.stop: asyncio.Future[None] = self.loop.create_future()         # the first signal
        self.stop_now: asyncio.Future[None] = self.loop.create_future()     # the second
        for number in (signal.SIGTERM, signal.SIGINT):
            self.loop.add_signal_handler(number, self.on_signal, number)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:               # as nohup leaves it
            self.loop.add_signal_handler(signal.SIGHUP, self.on_hangup, has_terminal())

    def on_signal(self, number: signal.Signals) -> None:
        for future, how in ((self.stop, "the node stops"), (self.stop_now, "the node stops now")):
            if not future.done():
                logger.info("%s: %s", number.name, how)
                future.set_result(None)
                self.systemd.notify_stopping()
                return

    def on_hangup(self, on_terminal: bool) -> None:
        if on_terminal:
            self.on_signal(signal.SIGHUP)
        else:
            logger.info("SIGHUP: the node goes on: it has no log file to open again, and reads its "
                        "configuration at its start only; SIGTERM stops it")

    async def run(self) -> None:
        """Returns after a graceful stop; raises what made the node fail."""
        with contextlib.ExitStack() as held:
            held.callback(self.systemd.close)
            if self.config.tracing.enabled:
                self.spans = spans_of(self.config, held)
            if self.config.machines:
                self.runner = runner_of(self.config, held)
            opening = self.loop.create_task(self.open(held))
            await first(opening, self.stop)
            if not opening.done():
                opening.cancel()
                logger.info("stopped before it began: it waited for other nodes, or for a name")
                return
            serving = opening.result()
            starting = self.loop.create_task(self.node.start())
            await first(starting, self.stop)
            try:
                if starting.done():
                    starting.result()
                    ports.ready(*serving)
                    await self.answer(*serving)
            finally:
                starting.cancel()
                closing = self.loop.create_task(self.node.close())
                await first(closing, self.stop_now, within_s=CLOSE_S)
            if not closing.done():
                closing.cancel()
                logger.warning("stopped before the node was closed: nothing that was acknowledged "
                               "is lost; the next start reads its log")
            elif closing.exception():
                closing.result()

    async def open(self, held: contextlib.ExitStack) -> list[socket.socket]:
        """All ports of the node, then its directory. Returns those of HTTP: see `http_ports`."""
        raft: list[socket.socket] = []
        serving = [held.enter_context((await ports.hold(port, one=True))[0])
                   for port in ports.http_ports(self.config)]
        if self.config.cluster.peers:
            raft = [held.enter_context(each)
                    for each in await ports.hold(ports.raft_port(self.config))]
        to_join = await cluster_to_join(self.config)
        patience = LockTimeout(self.config.cluster.lock_timeout_ms / 1000)
        while True:
            try:
                self.node = Node(self.config, self.loop, to_join=to_join, raft_port=raft,
                                 machines=self.runner)
                return serving
            except LockedError as error:
                await asyncio.sleep(patience.next_delay(error))

    async def answer(self, business: socket.socket, health: socket.socket,
                     *etcd: socket.socket) -> None:
        """`etcd`: one or none."""
        gate = gate_to(self.node, self.config)
        most = connections(self.config.http.max_connections)
        many = watches(self.config.watch.max_connections, most)
        if self.runner is not None:
            self.runner.start(gate, self.config.cluster.node_id)
        admission = admission_to(gate, self.node, self.config)
        guard = None if admission is None else admission.guard
        gate.driver.requests.value_bytes = self.config.limits.value_bytes
        find = Routes(routes(gate, self.config, many, self.runner), admission=admission).find
        http = http_server(self.config, most, find, gate.driver, guard, self.spans)
        servers = [http]
        checks = Checks(self.node, self.config, http, gate, admission)
        for each in (business, *etcd):
            patient(each, self.config.http.idle_timeout_ms)
        listeners: list[Listener | asyncio.Server] = []
        try:
            listeners.append(await listen(business, http, self.node.identity, backlog=BACKLOG))
            await checks.listen(health)
            for each in etcd:
                from dengine._server.etcd.gateway import Gateway  # few nodes have one

                gateway = Gateway(gate_to(self.node, self.config, ETCD_S), self.node, self.config,
                                  many, admission)
                servers.append(http_server(self.config, most, gateway.find, guard=guard))
                servers[-1].reword = gateway.reword
                listeners.append(await listen(each, servers[-1], self.node.identity,
                                                 backlog=BACKLOG))
                logger.info("serving clients of etcd on port %d", each.getsockname()[1])
            self.tell_ports(business, health)
            await first(self.node.failed, self.stop)
            if not self.node.failed.done():
                logger.info("stopping: requests under way are answered")
                checks.refuse()
                await first(self.loop.create_task(self.node.resign()), self.stop_now)
                for listener in listeners:
                    listener.close()
                await first(asyncio.gather(*(server.drain() for server in servers)),
                            self.node.failed, self.stop_now,
                            within_s=self.config.http.request_timeout_ms / 1000 + DRAIN_S)
        finally:
            for listener in listeners:
                listener.close()
            for server in servers:
                server.close()
            checks.close()
        if self.node.failed.done():
            self.node.failed.result()

    def tell_ports(self, business: socket.socket, health: socket.socket) -> None:
        host = self.config.http.host
        logger.info("serving on %s://%s:%d, health on port %d",
                    "http" if self.node.identity is None else "https",
                    f"[{host}]" if ":" in host else host,
                    business.getsockname()[1], health.getsockname()[1])
        self.node.on_role.append(self.tell_role)
        self.tell_role()
        self.systemd.notify_ready()

    def tell_role(self) -> None:
        """To `systemctl status`."""
        state = self.node.status()
        role, leader = state["role"], state["leader"]
        self.systemd.set_status(role if role == "leader" else f"{role}, node {leader} leads" if leader
                            else f"{role}, no leader known")


async def first(*futures: "asyncio.Future[Any]", within_s: float | None = None) -> None:
    """Waits until one of them is done, or the time is over."""
    await asyncio.wait(futures, timeout=within_s, return_when=asyncio.FIRST_COMPLETED)


def connections(most: int) -> int:
    """As many of them as leave files for the log, for peers and for checks."""
    return fitting(most, 0, "connections", "http.max_connections")


def watches(most: int, others: int) -> int:
    """The same for watches, beside so many other connections."""
    return fitting(most, others, "watches", "watch.max_connections")


def fitting(most: int, others: int, what: str, key: str) -> int:
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files == resource.RLIM_INFINITY or most + others + OTHER_FILES <= files:
        return most
    fewer = min(most, max(files - others - OTHER_FILES, files // (16 if others else 4)))
    logger.warning("this process may open %d files: it takes %d %s, not %s = %d; raise its limit "
                   "(ulimit -n, LimitNOFILE=)", files, fewer, what, key, most)
    return fewer


def patient(port: socket.socket, idle_timeout_ms: int) -> None:
    """For clients that are slow, or gone."""
    with contextlib.suppress(OSError):          # a sandbox may have no such options
        port.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, HANDSHAKES)
        port.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT)
        # Else a watch of a machine that is gone lasts until the kernel notices: 15 minutes.
        port.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2 * idle_timeout_ms)
        # That only counts while something is sent, and a watch of etcd may be silent for days.
        port.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            port.setsockopt(socket.IPPROTO_TCP, option, KEEPALIVE_S)


def runner_of(config: Config, held: contextlib.ExitStack) -> "AsyncRunner":
    """Raises ConfigError."""
    from dengine._machines.worker import Workshop, named  # few nodes have one

    workshop = Workshop(named(config.machines))
    held.callback(workshop.close)
    return workshop.runner


def spans_of(config: Config, held: contextlib.ExitStack) -> "Spans":
    """Raises ConfigError."""
    try:
        from dengine._server.http.tracing import Provider, Spans  # few nodes have it

        provider = Provider(config.cluster.node_id)
    except ModuleNotFoundError as error:
        raise ConfigError(f"tracing.enabled = true: there is no module {error.name}; pip install "
                          "'dengine[tracing]', or set it to false") from None
    except (ValueError, StopIteration) as error:
        raise ConfigError(f"an environment variable OTEL_... names what is not there: {error!r}; "
                          "correct it, or install that") from None
    held.callback(provider.close)
    return Spans(provider.tracer)


def http_server(config: Config, most: int, find: Any, driver: Driver | None = None,
                guard: Guard | None = None, spans: "Spans | None" = None) -> HttpServer:
    """`most` connections; `find` what answers a request. With a `driver` it has the keys, too."""
    http, limits = config.http, config.limits
    idle, late = patience(http.idle_timeout_ms, http.idempotency_retention_ms)
    if idle < http.idle_timeout_ms:
        logger.info("idle connections are closed after %d ms, not http.idle_timeout_ms = %d: with "
                    "http.idempotency_retention_ms = %d a longer time could bring old values back",
                    idle, http.idle_timeout_ms, http.idempotency_retention_ms)
    return HttpServer(
        driver,
        find=find,
        default_policy=POLICIES[config.raft.read_consistency.default_policy],
        request_timeout_us=http.request_timeout_ms * 1000,
        idle_timeout_ms=idle,
        late_ms=late,
        header_timeout_ms=http.header_timeout_ms,
        max_connections=most,
        max_pipeline=http.max_pipeline,
        max_line_bytes=http.max_line_bytes,
        max_header_bytes=http.max_header_bytes,
        max_headers=http.max_headers,
        max_body_bytes=http.max_body_bytes,
        max_key_bytes=limits.key_bytes,
        max_value_bytes=limits.value_bytes,
        waiting_bytes=limits.waiting_bytes,
        names=host_names(config),
        guard=guard,
        trace=spans,
    )
