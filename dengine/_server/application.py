"""Builds the HTTP API and its access control from the settings, for a server or a helper."""

import logging
import socket
from functools import partial
from typing import TYPE_CHECKING

from dengine._core.http.access import Guard
from dengine._core.http.server import HttpServer
from dengine._core.node import status
from dengine._core.node.driver import Driver
from dengine._model.arguments import CONSISTENCIES
from dengine._node.node import Node
from dengine._security.tokens import create_operator_token, has_operator_token
from dengine._server import node_api
from dengine._server.gate.incidents import Origin, note_refusal, note_size
from dengine._server.gate.memory import response_memory
from dengine._server.http.admission import Admission
from dengine._server.http.idempotency import TICK_MS, safe_timeouts
from dengine._server.http.routes import Find, Routes
from dengine._server.route_table import client_routes
from dengine.config import Config, split_address

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.http.tracing import Spans

logger = logging.getLogger("dengine.server")


def application_server(
    config: Config,
    engine: "LocalEngine",
    runner: "AsyncRunner | None",
    admission: Admission,
    limit: int,
    max_watches: int,
    spans: "Spans | None" = None,
) -> HttpServer:
    """Build the server of the HTTP API."""
    response_memory().pins.status = partial(status.report, node_api.driver_of(engine))
    router = Routes(client_routes(engine, config, max_watches, runner, admission), None, admission)
    return http_server(
        config, limit, router.find, node_api.driver_of(engine), admission.guard, spans
    )


def http_server(
    config: Config,
    limit: int,
    find: Find,
    driver: Driver | None = None,
    guard: Guard | None = None,
    spans: "Spans | None" = None,
) -> HttpServer:
    """Build an HttpServer from the configuration. With a driver it also serves single keys."""
    http, limits = config.http, config.limits
    idle, late = safe_timeouts(http.idle_timeout_ms, http.idempotency_retention_ms)
    if idle < http.idle_timeout_ms:
        logger.info(
            "closing idle connections after %d ms instead of http.idle_timeout_ms = %d: "
            "with http.idempotency_retention_ms = %d, a longer timeout could let a "
            "delayed write be applied twice",
            idle,
            http.idle_timeout_ms,
            http.idempotency_retention_ms,
        )
    return HttpServer(
        driver,
        find=find,
        memory=response_memory(),
        on_refusal=lambda code, *origin: note_refusal(code, Origin(*origin)),
        on_large=lambda size, *origin: note_size(size, Origin(*origin)),
        default_policy=CONSISTENCIES.index(config.raft.read_consistency.default_consistency),
        request_timeout_us=http.request_timeout_ms * 1000,
        idle_timeout_ms=idle,
        late_ms=late,
        expires_after_ms=late + TICK_MS,
        header_timeout_ms=http.header_timeout_ms,
        max_connections=limit,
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


def create_admission(engine: "LocalEngine", node: Node, config: Config) -> Admission:
    """Return the access control. A node that requires no token only renews an admin.token that it
    already has, so that the commands which use that file keep working."""
    required = config.access.required
    admission = Admission(
        engine,
        create_operator_token(node.files) if required or has_operator_token(node.files) else b"",
        required=required,
        eventual=config.raft.read_consistency.default_consistency == "eventual",
    )
    node.on_role.append(admission.guard.invalidate)
    return admission


def host_names(config: Config, host: str = "") -> frozenset[str]:
    """Return the names that browsers may use for this node: configured ones and the host name."""
    members = (split_address(member.address)[0] for member in config.cluster.initial_cluster)
    return frozenset(
        name.lower()
        for name in (host or config.http.host, socket.gethostname(), *members, *config.http.names)
    )
