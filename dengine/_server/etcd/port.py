"""The etcd port. Its connections start as HTTP/1.1 for the JSON gateway, and become gRPC if their
first bytes are those of HTTP/2."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

import dengine
from dengine._core.calls import history
from dengine._server.application import http_server
from dengine._server.etcd.deletions import Recorder
from dengine._server.etcd.errors import CODE_NAMES
from dengine._server.etcd.gateway import Gateway, translate_problem
from dengine._server.etcd.native import (
    current_revision,
)
from dengine._server.etcd.operations import Operations
from dengine._server.gate.incidents import address_of
from dengine._server.http.routes import Routes
from dengine._server.route_table import HEALTH, protected
from dengine._system.rate_limiter import LogRateLimiter
from dengine.config._schema import HISTORY_BYTES

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._node.node import Node
    from dengine._server.etcd.connections import Server
    from dengine._server.http.admission import Admission
    from dengine._server.http.health import Health
    from dengine.config import Config

PREFACE = b"PRI "  # how HTTP/2 begins; no HTTP/1.1 request does
SAMPLES = 16  # revisions noted per etcd.history_ms
NO_GRPC = (
    "this installation of dengine has no gRPC; use a wheel, or install libnghttp2-dev and "
    "then dengine again"
)
TOO_MANY = "too many connections, or the node is stopping"

logger = logging.getLogger("dengine.server")


class EtcdPort(Collector):
    """The port's protocol factory."""

    def __init__(
        self,
        engine: LocalEngine,
        node: Node,
        config: Config,
        max_connections: int,
        max_watches: int,
        admission: Admission,
        health: Health,
    ) -> None:
        operations = Operations(engine, node, config, admission)
        gateway = Gateway(operations, max_watches)
        self.engine = engine
        metrics = Routes(protected(HEALTH, {"/metrics": health.routes()["/metrics"]}, admission))
        self.http = http_server(
            config,
            max_connections,
            lambda method, target, fields: (
                metrics if target.partition(b"?")[0] == b"/metrics" else gateway
            ).find(method, target, fields),
            guard=admission.guard,
        )
        self.http.translate = translate_problem
        self.grpc: Server | None = None
        with suppress(ImportError):  # the optional module, or its library, is missing
            self.grpc = dengine._server.etcd.grpc.Grpc(
                operations,
                config,
                max_connections,
                self.http,
                lambda: not health.stopping and node.is_ready(),
            ).server
        if self.grpc is None:
            logger.warning("the etcd port serves only JSON: %s", NO_GRPC)
        self.recorder = Recorder(operations.deletions, node) if config.watch.history_bytes else None
        self.limiter = LogRateLimiter()
        health.metrics.registry.register(self)
        if config.etcd.history_ms:
            self.trim_history(deque(maxlen=SAMPLES + 1), config.etcd.history_ms / 1000 / SAMPLES)

    def __call__(self) -> asyncio.Protocol:
        return Undecided(self)

    async def drain(self) -> None:
        await asyncio.gather(*(each.drain() for each in (self.http, self.grpc) if each))
        if self.recorder:
            await self.recorder.stop()

    def close(self) -> None:
        if self.recorder:
            self.recorder.task.cancel()
        for each in (self.http, self.grpc):
            if each:
                each.close()

    def accept_grpc(self, transport: asyncio.Transport) -> asyncio.Protocol | None:
        """Return the protocol for a gRPC connection, or refuse it and return None."""
        if self.grpc is not None and (connection := self.grpc.accept(transport)):
            return connection
        why = NO_GRPC if self.grpc is None else TOO_MANY
        line = f"refused a gRPC client: {why}; it was at {address_of(transport)}"
        self.limiter.warn(logger, why, line)
        # Writing raises RuntimeError if the HTTP server has already refused the connection.
        with suppress(RuntimeError):
            transport.write(refusal(why))
        transport.close()
        return None

    def trim_history(self, revisions: deque[int], interval_s: float) -> None:
        """Note the store's revision, and drop the changes up to the one of SAMPLES calls ago."""
        if self.engine.is_open:
            revisions.append(current_revision(self.engine))
            if len(revisions) > SAMPLES:
                history.trim(self.engine, revisions[0], HISTORY_BYTES)
            asyncio.get_running_loop().call_later(
                interval_s, self.trim_history, revisions, interval_s
            )

    def collect(self) -> Iterator[Metric]:
        if self.grpc is None:
            return
        requests = CounterMetricFamily(
            "dengine_grpc_requests", "gRPC calls completed.", labels=["method", "code"]
        )
        for (method, code), count in self.grpc.counts.items():
            requests.add_metric([method.rpartition("/")[2], CODE_NAMES[code]], count)
        yield requests
        yield GaugeMetricFamily(
            "dengine_grpc_connections", "Open gRPC connections.", value=len(self.grpc.open)
        )
        yield GaugeMetricFamily(
            "dengine_grpc_streams", "gRPC calls in progress.", value=self.grpc.calls
        )
        yield GaugeMetricFamily(
            "dengine_grpc_unsent_bytes",
            "Size of unsent gRPC responses.",
            value=self.grpc.usage.unsent,
        )


class Undecided(asyncio.Protocol):
    """A connection before its first bytes. The HTTP server's limits and timeouts apply to it."""

    transport: asyncio.Transport

    def __init__(self, port: EtcdPort) -> None:
        self.port = port
        self.protocol: asyncio.Protocol = port.http()
        self.start: bytes | None = b""  # None once the protocol is decided

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.protocol.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self.start is not None:
            data = self.start = self.start + data
            if len(data) < len(PREFACE) and PREFACE.startswith(data):
                return
            self.start = None
            if data.startswith(PREFACE):
                self.protocol.connection_lost(None)
                self.protocol = self.port.accept_grpc(self.transport) or asyncio.Protocol()
            self.transport.set_protocol(self.protocol)
        self.protocol.data_received(data)

    def eof_received(self) -> bool | None:
        return self.protocol.eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        self.protocol.connection_lost(error)


def refusal(why: str) -> bytes:
    """Return the two frames that refuse an HTTP/2 connection: SETTINGS, and GOAWAY with the code
    REFUSED_STREAM and a reason, which clients show in their error."""
    payload = bytes(7) + b"\7" + why.encode()
    return b"\0\0\0\4" + bytes(5) + len(payload).to_bytes(3) + b"\7" + bytes(5) + payload
