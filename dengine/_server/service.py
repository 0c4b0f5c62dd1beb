"""`dengine serve`: runs one node with its HTTP and health ports.

Handles the order of startup and shutdown, and signals.
"""

import asyncio
import contextlib
import gc
import logging
import os
import resource
import signal
import socket
from collections.abc import Callable
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, TypeVar

import uvloop
from prometheus_client import Gauge

import dengine
from dengine._core.http.server import HttpServer
from dengine._node import ports
from dengine._node.datadir import Directory, raise_file_limit
from dengine._node.join import cluster_to_join
from dengine._node.node import Node
from dengine._node.served import mark_new
from dengine._node.transport import Listener, listen
from dengine._security.tls import identity_of
from dengine._server import node_api
from dengine._server.application import application_server, create_admission
from dengine._server.executor import Executor
from dengine._server.gate import GC_THRESHOLDS
from dengine._server.gate.memory import response_memory
from dengine._server.health_port import BACKLOG, HealthPort, create_engine
from dengine._server.http.idempotency import HANDSHAKES
from dengine._server.shared.memory import free_memory, share_memory
from dengine._server.shared.server import SharedServer
from dengine._shared.launch import reserve
from dengine._shared.options import options_of
from dengine._system import logs
from dengine._system.backend import LOOPBACK_ONLY, PORTABLE, needs_linux
from dengine._system.dirlock import LockTimeout
from dengine._system.stdio import has_terminal
from dengine._system.systemd import Systemd
from dengine.config import Config
from dengine.errors import ConfigError, Error, LockedError, RemovedError, StorageError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.etcd.port import EtcdPort
    from dengine._server.http.tracing import Spans

KEEPALIVE_S = 15  # idle time before the first TCP keep-alive probe, and between probes
KEEPALIVES = 2  # unanswered probes that end a connection
DRAIN_S = 1.0  # added to the request timeout, for the last response to arrive
CLOSE_S = 10.0  # for the node to flush; the log is safe even if this is exceeded
UNSENT = 128 << 10  # unsent bytes that the kernel buffers for a slow client
TCP_NOTSENT_LOWAT = 25  # Linux value; missing from Pythons built with old headers
OTHER_FILES = 512  # file descriptors reserved for other uses than client connections

T = TypeVar("T")
logger = logging.getLogger("dengine.server")


def run(config: Config, log_level: str) -> int:
    """Serve until a signal or a fatal error. Return the exit status."""
    logs.setup(log_level, config.cluster.node_id)
    logs.keep_thread()
    raise_file_limit()
    gc.freeze()  # exclude imported modules from collection
    gc.set_threshold(*GC_THRESHOLDS)
    status = uvloop.run(serve(config, share_memory))
    free_memory()
    return status


async def serve(config: Config, before_open: Callable[[], object] = lambda: None) -> int:
    try:
        await Service(config, before_open).run()
    except RemovedError as error:
        # The node was removed on purpose, so it exits with 0 to avoid being restarted.
        logger.warning("%s", error)
    except (Error, OSError) as error:
        logger.error("%s", error)
        final = isinstance(error, ConfigError) and not isinstance(error, ports.NoAddressError)
        return 2 if final else 1
    finally:
        await logs.delivered()
    return 0


def check(config: Config) -> None:
    """Load everything that the configuration refers to, as on startup. Raise ConfigError."""
    with contextlib.ExitStack() as stack:
        if config.tracing.enabled:
            start_tracing(config, stack)
        if config.machines:
            load_machines(config, stack)
        if identity := identity_of(config):
            identity.reload()


class Service:
    """Runs a node and its listeners until it is stopped or fails."""

    node: Node
    runner: "AsyncRunner | None" = None  # runs the state machines, if any
    spans: "Spans | None" = None  # set if tracing is enabled

    def __init__(self, config: Config, before_open: Callable[[], object]) -> None:
        self.config = config
        self.before_open = before_open
        self.loop = asyncio.get_running_loop()
        self.loop.set_default_executor(Executor())
        self.loop.set_exception_handler(logs.log_loop_error)
        self.systemd = Systemd(os.environ, self.loop)
        self.stop: asyncio.Future[None] = self.loop.create_future()  # the first signal
        self.stop_now: asyncio.Future[None] = self.loop.create_future()  # the second
        for number in (signal.SIGTERM, signal.SIGINT):
            self.loop.add_signal_handler(number, self.on_signal, number)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # respect nohup
            self.loop.add_signal_handler(signal.SIGHUP, self.on_hangup, has_terminal())

    def on_signal(self, number: signal.Signals) -> None:
        for future, message in ((self.stop, "shutting down"), (self.stop_now, "shutting down now")):
            if not future.done():
                logger.info("%s: %s", number.name, message)
                future.set_result(None)
                self.systemd.notify_stopping()
                return

    def on_hangup(self, on_terminal: bool) -> None:
        if on_terminal:
            self.on_signal(signal.SIGHUP)
        else:
            logger.info(
                "SIGHUP ignored: there is no log file to reopen, and the configuration is "
                "read only at startup; use SIGTERM to stop the node"
            )

    async def run(self) -> None:
        """Return after a graceful shutdown, or raise the error that made the node fail."""
        with contextlib.ExitStack() as stack:
            stack.callback(self.systemd.close)
            if self.config.tracing.enabled:
                self.spans = start_tracing(self.config, stack)
            if self.config.machines:
                self.runner = load_machines(self.config, stack)
            opening = self.loop.create_task(self.open(stack))
            await wait_first(opening, self.stop)
            if not opening.done():
                opening.cancel()
                logger.info("stopped during startup, while waiting for other nodes or for DNS")
                return
            serving = opening.result()
            starting = self.loop.create_task(self.node.start())
            await wait_first(starting, self.stop)
            try:
                if starting.done():
                    starting.result()
                    ports.ready(*serving)
                    await self.serve_clients(*serving)
            finally:
                starting.cancel()
                closing = self.loop.create_task(self.node.close())
                await wait_first(closing, self.stop_now, timeout_s=CLOSE_S)
            if not closing.done():
                closing.cancel()
                logger.warning(
                    "exiting before the node finished closing; no acknowledged write "
                    "is lost, and the next start replays the log"
                )
            elif closing.exception():
                closing.result()

    async def open(self, stack: contextlib.ExitStack) -> list[socket.socket]:
        """Bind all ports, then open the data directory. Return the HTTP sockets (`http_ports`)."""
        directory = self.config.cluster.db_root_dir
        mark_new(directory)
        if stack.enter_context(reserve(directory)):
            # Wait for the directory before binding, because a helper may hold the ports too.
            (await self.when_unlocked(lambda: Directory(directory))).close()
        raft: list[socket.socket] = []
        serving = [
            stack.enter_context((await ports.hold(port, one=True))[0])
            for port in ports.http_ports(self.config)
        ]
        if LOOPBACK_ONLY and not ip_address(serving[0].getsockname()[0]).is_loopback:
            # A request that the network delays for too long could be applied after its retry.
            raise ConfigError(
                needs_linux(f"http.host = {self.config.http.host}, which other machines can reach,")
                + "; use 127.0.0.1"
            )
        if self.config.cluster.peers:
            raft = [
                stack.enter_context(each) for each in await ports.hold(ports.raft_port(self.config))
            ]
        to_join = await cluster_to_join(self.config)
        # The directory is reserved again, because it may have become shared meanwhile.
        stack.enter_context(reserve(directory))
        self.before_open()
        self.node = await self.when_unlocked(
            lambda: Node(
                self.config,
                self.loop,
                to_join=to_join,
                raft_port=raft,
                machines=self.runner,
                shared=True,
            )
        )
        self.node.is_served = True
        if owner := self.node.directory.owner:
            uid, gid = owner
            logger.warning(
                "running as root in a directory of user %d; if this process is killed, "
                "run `chown -R %d:%d %s`",
                uid,
                uid,
                gid,
                directory,
            )
        return serving

    async def when_unlocked(self, open_directory: Callable[[], T]) -> T:
        """Call the function until no other process has the directory open."""
        lock_wait = LockTimeout(self.config.cluster.lock_timeout_ms / 1000)
        while True:
            try:
                return open_directory()
            except LockedError as error:
                await asyncio.sleep(lock_wait.next_delay(error))

    async def serve_clients(
        self, application: socket.socket, health: socket.socket, *etcd: socket.socket
    ) -> None:
        """Serve until shutdown, then drain the connections. `etcd` is at most one socket."""
        node, config = self.node, self.config
        engine = create_engine(node, config)
        remote = create_engine(node, config, can_fail_over=True)
        limit = connection_limit(config.http.max_connections)
        max_watches = watch_limit(config.watch.max_connections, limit)
        if self.runner is not None:
            # A single node must not accept a command until it has shown that it can run its log.
            if self.runner.is_single:
                replay = self.loop.create_task(self.runner.replay_in_worker(engine))
                await wait_first(replay, self.stop)
                if replay.cancel():
                    return
                replay.result()
            self.runner.start(engine)
        admission = create_admission(remote, node, config)
        node_api.limit_values(node.driver, config.limits.value_bytes)
        http = application_server(
            config, remote, self.runner, admission, limit, max_watches, self.spans
        )
        servers: list[HttpServer | EtcdPort] = [http]
        health_port = HealthPort(node, config, http, engine, admission)
        export_response_memory(health_port)
        set_client_timeouts(application, config.http.idle_timeout_ms)
        # The etcd port gets no timeout, which would also end the watch of a client that is only
        # slow.
        for each in etcd:
            set_client_timeouts(each, 0)
        listeners: list[Listener | SharedServer] = []
        try:
            if shared := self.shared_server(engine, http):
                listeners.append(shared)
                await shared.listen()
            listeners.append(await listen(application, http, node.identity, backlog=BACKLOG))
            await health_port.listen(health)
            for each in etcd:
                etcd_port = dengine._server.etcd.port.EtcdPort(
                    remote, node, config, limit, max_watches, admission, health_port.health
                )
                servers.append(etcd_port)
                listeners.append(
                    await listen(each, etcd_port, node.identity, backlog=BACKLOG, http2=True)
                )
                logger.info("serving the etcd API on port %d", each.getsockname()[1])
            self.announce_ports(application, health)
            await wait_first(node.failed, self.stop)
            if not node.failed.done():
                await self.drain(health_port, listeners, servers)
        finally:
            for listener in listeners:
                listener.close()
            for server in servers:
                server.close()
            health_port.close()
        if node.failed.done():
            node.failed.result()

    async def drain(
        self,
        health_port: HealthPort,
        listeners: "list[Listener | SharedServer]",
        servers: "list[HttpServer | EtcdPort]",
    ) -> None:
        logger.info("stopping: finishing requests in progress")
        health_port.mark_stopping()
        await wait_first(self.loop.create_task(self.node.resign()), self.stop_now)
        for listener in listeners:
            listener.close()
        await wait_first(
            asyncio.gather(*(server.drain() for server in servers)),
            self.node.failed,
            self.stop_now,
            timeout_s=self.config.http.request_timeout_ms / 1000 + DRAIN_S,
        )
        if self.runner is not None and not (self.stop_now.done() or self.node.failed.done()):
            finish = self.runner.finish(self.config.http.request_timeout_ms / 1000)
            await wait_first(self.loop.create_task(finish), self.stop_now)
            # The last snapshot is taken now, because a large one would not fit into the time
            # allowed for closing.
            await wait_first(self.loop.create_task(self.node.take_last_snapshot()), self.stop_now)

    def shared_server(self, engine: "LocalEngine", http: HttpServer) -> SharedServer | None:
        """Return the server for the directory's socket, or warn that there can be none."""
        directory = self.node.directory
        why = directory.socket_error
        if directory.socket is not None:
            try:
                options = options_of(self.config, False, None)
                return SharedServer(self.node, engine, self.runner, options, http)
            except StorageError as error:
                why = str(error)
                directory.close_socket(remove=True)
        logger.warning("other processes cannot attach to the data directory: %s", why)
        return None

    def announce_ports(self, application: socket.socket, health: socket.socket) -> None:
        host = self.config.http.host
        logger.info(
            "serving on %s://%s:%d, health on port %d",
            "http" if self.node.identity is None else "https",
            f"[{host}]" if ":" in host else host,
            application.getsockname()[1],
            health.getsockname()[1],
        )
        self.node.on_role.append(self.report_role)
        self.report_role()
        self.systemd.notify_ready()

    def report_role(self) -> None:
        """Report the node's role for `systemctl status`."""
        state = self.node.status()
        role, leader = state["role"], state["leader"]
        follows = f"node {leader} leads" if leader else "no leader known"
        self.systemd.set_status(role if role == "leader" else f"{role}, {follows}")


async def wait_first(*futures: "asyncio.Future[Any]", timeout_s: float | None = None) -> None:
    """Wait until one of the futures is done or the timeout expires."""
    await asyncio.wait(futures, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)


def connection_limit(limit: int) -> int:
    """Cap the connection limit so that descriptors remain for the log, peers and health checks."""
    return fit_to_file_limit(limit, 0, "connections", "http.max_connections")


def watch_limit(limit: int, others: int) -> int:
    """Cap the watch limit likewise, given `others` regular connections."""
    return fit_to_file_limit(limit, others, "watches", "watch.max_connections")


def fit_to_file_limit(limit: int, others: int, what: str, key: str) -> int:
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files == resource.RLIM_INFINITY or limit + others + OTHER_FILES <= files:
        return limit
    fewer = min(limit, max(files - others - OTHER_FILES, files // (16 if others else 4)))
    logger.warning(
        "the open file limit is %d: allowing %d %s instead of %s = %d; raise the limit "
        "(ulimit -n, LimitNOFILE=)",
        files,
        fewer,
        what,
        key,
        limit,
    )
    return fewer


def set_client_timeouts(port: socket.socket, idle_timeout_ms: int) -> None:
    """Set the socket options that deal with slow and dead clients. A timeout of 0 is none."""
    if PORTABLE:
        port.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        return
    with contextlib.suppress(OSError):  # a sandbox may not support these options
        port.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, HANDSHAKES)
        port.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT)
        # Without this timeout, a watch from a dead machine lingers for 15 minutes.
        port.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2 * idle_timeout_ms)
        # That timeout applies only while data is being sent. An etcd watch may be silent for days,
        # so keep-alive probes are needed too.
        port.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        port.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVES)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            port.setsockopt(socket.IPPROTO_TCP, option, KEEPALIVE_S)


def load_machines(config: Config, stack: contextlib.ExitStack) -> "AsyncRunner":
    """Load the configured state machines. Raise ConfigError on failure."""
    machines = dengine._machines.worker.load_machines(config.machines)
    worker = dengine._machines.worker.Worker(machines)
    stack.callback(worker.close)
    return worker.runner


def start_tracing(config: Config, stack: contextlib.ExitStack) -> "Spans":
    """Set up OpenTelemetry tracing. Raise ConfigError on failure."""
    try:
        provider = dengine._server.http.tracing.Provider(config.cluster.node_id)
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"tracing.enabled = true: no module named {error.name}; run `pip install "
            "opentelemetry-sdk opentelemetry-exporter-otlp-proto-http`, or set it to false"
        ) from None
    except (ValueError, StopIteration) as error:
        raise ConfigError(
            f"cannot set up tracing: {str(error) or 'a component is not installed'}; correct the "
            "OTEL_... environment variables, or install what they name"
        ) from None
    stack.callback(provider.close)
    return dengine._server.http.tracing.Spans(provider.tracer)


def export_response_memory(health_port: HealthPort) -> None:
    Gauge(
        "dengine_response_bytes",
        "Memory held for unsent responses, on all ports.",
        registry=health_port.health.metrics.registry,
    ).set_function(lambda: response_memory().used)
