"""OpenTelemetry tracing: one span per request on the application port.

Spans follow the OpenTelemetry HTTP conventions. The server reports requests in batches after
responding, so tracing never delays a response. This module needs the opentelemetry packages and is
imported only if tracing is enabled.
"""

from __future__ import annotations

import logging
import os
import re
import threading
from collections.abc import Iterator
from importlib.metadata import entry_points

from opentelemetry import propagate, trace
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.util.types import AttributeValue

from dengine._core.http.request import by_name
from dengine._server.route_table import template_of
from dengine._system.rate_limiter import LogRateLimiter
from dengine._system.threads import start_thread
from dengine.version import VERSION

CLOSE_S = 2.0
METHODS = {"GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE"}
HOST = re.compile(r"\[?(.*?)\]?(?::([0-9]{1,5}))?")
logger = logging.getLogger("dengine.http")
Ended = tuple[int, bytes, bytes, list[tuple[bytes, bytes]], int, int, str, int, object, bool]


class Provider:
    """The node's tracer. Uses the process's tracer provider if there is one, as under
    `opentelemetry-instrument`, and otherwise exports according to the OTEL_* variables."""

    own: TracerProvider | None = None

    def __init__(self, node: int) -> None:
        if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            logging.getLogger("opentelemetry").addHandler(WarningForwarder())
            self.own = TracerProvider(
                shutdown_on_exit=False,
                resource=Resource.create(
                    {
                        "service.name": "dengine",
                        "service.version": VERSION,
                        "service.instance.id": str(node),
                        **OTELResourceDetector().detect().attributes,
                    }
                ),
            )
            for exporter in exporters():
                self.own.add_span_processor(BatchSpanProcessor(exporter))
            trace.set_tracer_provider(self.own)
        self.tracer = trace.get_tracer("dengine.http", VERSION)

    def close(self) -> None:
        """Flush the remaining spans, waiting at most CLOSE_S for an unreachable collector."""
        if self.own is not None:
            last = threading.Thread(target=self.own.shutdown, name="dengine-spans", daemon=True)
            start_thread(last)
            last.join(CLOSE_S)


def exporters() -> Iterator[SpanExporter]:
    """Yield those that the environment names. Raise ValueError if one is not installed."""
    get = os.environ.get
    protocol = get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or get("OTEL_EXPORTER_OTLP_PROTOCOL")
    otlp = f"otlp_proto_{(protocol or 'http').strip().removesuffix('/protobuf')}"
    for name in (get("OTEL_TRACES_EXPORTER") or "otlp").lower().replace(",", " ").split():
        if name != "none":
            name = otlp if name == "otlp" else name
            if not (found := entry_points(group="opentelemetry_traces_exporter", name=name)):
                raise ValueError(f"the exporter {name} is not installed")
            yield found[name].load()()


class WarningForwarder(logging.Handler):
    """Forwards OpenTelemetry's warnings to the node's non-blocking log. They are rate-limited,
    because the same warning repeats for every batch while the collector is down."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.limiter = LogRateLimiter()

    def emit(self, record: logging.LogRecord) -> None:
        self.limiter.warn(logger, record.msg, f"spans: {record.getMessage()}")


class Spans:
    """The `trace` callback of an HttpServer: turns completed requests into spans."""

    def __init__(self, tracer: trace.Tracer) -> None:
        self.tracer = tracer

    def __call__(self, ended: list[Ended]) -> None:
        for each in ended:
            self.add(*each)

    def add(
        self,
        began_ns: int,
        method: bytes,
        target: bytes,
        fields: list[tuple[bytes, bytes]],
        ended_ns: int,
        status: int,
        code: str,
        waited_us: int,
        peer: object,
        secure: bool,
    ) -> None:
        """Record one request (see _core/http/server.pyi). The headers may name a parent span."""
        headers = by_name(fields)
        path, _, query = target.decode("latin-1").partition("?")
        verb, route = method.decode(), template_of(path)
        name = f"{verb if verb in METHODS else 'HTTP'} {route}".rstrip()
        span = self.tracer.start_span(
            name,
            propagate.extract(headers),
            trace.SpanKind.SERVER,
            attributes_of(verb, path, query, route, headers, peer, secure),
            start_time=began_ns,
        )
        if waited_us and span.is_recording():
            self.tracer.start_span(
                "commit",
                trace.set_span_in_context(span),
                start_time=max(began_ns, ended_ns - 1000 * waited_us),
            ).end(ended_ns)
        if status:
            span.set_attribute("http.response.status_code", status)
        if status >= 500 or not status:
            span.set_attribute("error.type", code)
            span.set_status(trace.StatusCode.ERROR)
        span.end(ended_ns)


def attributes_of(
    method: str,
    path: str,
    query: str,
    route: str,
    headers: dict[str, str],
    peer: object,
    secure: bool,
) -> dict[str, AttributeValue]:
    found: dict[str, AttributeValue] = {
        "http.request.method": method if method in METHODS else "_OTHER",
        "url.path": path,
        "url.scheme": "https" if secure else "http",
    }
    if method not in METHODS:
        found["http.request.method_original"] = method
    if query:
        found["url.query"] = query
    if route:
        found["http.route"] = route
    if isinstance(peer, tuple):
        found["network.peer.address"] = peer[0]
    if "user-agent" in headers:
        found["user_agent.original"] = headers["user-agent"]
    if "host" in headers and (host := HOST.fullmatch(headers["host"])):
        found["server.address"] = host[1]
        if host[2]:
            found["server.port"] = int(host[2])
    return found
