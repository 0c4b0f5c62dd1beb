"""Spans of OpenTelemetry, one for each request of the application port.

Decides what a span says, by OpenTelemetry's conventions for HTTP, and where spans go if the program
did not say so. The compiled protocol tells of requests when they were answered, many at once: so no
answer waits for its span. Only a node that traces loads this module, which needs opentelemetry.
"""
from __future__ import annotations

import logging
import threading
from urllib.parse import urlsplit

from opentelemetry import propagate, trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.util.types import AttributeValue

from dengine._model.names import route_of
from dengine._system.logs import LogRateLimiter, with_count
from dengine.version import VERSION

CLOSE_S = 2.0
METHODS = {"GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE"}
# By header.
ASKED = {"host": "server.address", "user-agent": "user_agent.original"}
logger = logging.getLogger("dengine.http")
Ended = tuple[int, bytes, bytes, list[tuple[bytes, bytes]], int, int, str, int, object, bool]


class Provider:
    """Where the spans of a node go: to the provider that the program has, as it has one under
    `opentelemetry-instrument`; else by OTLP to where the variables OTEL_... say."""

    own: TracerProvider | None = None

    def __init__(self, node: int) -> None:
        if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            logging.getLogger("opentelemetry").addHandler(Complaints())
            self.own = TracerProvider(shutdown_on_exit=False, resource=Resource.create({
                "service.name": "dengine", "service.version": VERSION,
                "service.instance.id": str(node), **OTELResourceDetector().detect().attributes}))
            self.own.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
            trace.set_tracer_provider(self.own)
        self.tracer = trace.get_tracer("dengine.http", VERSION)

    def close(self) -> None:
        """Sends what is left. A stop does not wait long for a collector that is not there."""
        if self.own is not None:
            last = threading.Thread(target=self.own.shutdown, name="dengine-spans", daemon=True)
            last.start()
            last.join(CLOSE_S)


class Complaints(logging.Handler):
    """What opentelemetry says goes into the log of the node, where nobody waits for a reader, and
    seldom: it says the same for each batch that no collector takes."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.seldom = LogRateLimiter()

    def emit(self, record: logging.LogRecord) -> None:
        times = self.seldom.due(record.msg)
        if times is not None:
            logger.warning("spans: %s", with_count(record.getMessage(), times))


class Spans:
    """What an HttpServer tells of the requests that it answered."""

    def __init__(self, tracer: trace.Tracer) -> None:
        self.tracer = tracer

    def __call__(self, ended: list[Ended]) -> None:
        for each in ended:
            self.add(*each)

    def add(self, began_ns: int, method: bytes, target: bytes, fields: list[tuple[bytes, bytes]],
            ended_ns: int, status: int, code: str, waited_us: int, peer: object,
            secure: bool) -> None:
        """See _core/http/server.pyi. The parent is the span that the headers name, if they do."""
        headers: dict[str, str] = {}
        for field, value in fields:             # tracestate and baggage may come in several
            key, text = field.decode("latin-1").lower(), value.decode("latin-1").strip()
            headers[key] = f"{headers[key]},{text}" if key in headers else text
        url = urlsplit(target.decode("latin-1"))
        verb, route = method.decode(), route_of(url.path)
        name = f"{verb if verb in METHODS else 'HTTP'} {route}".rstrip()
        span = self.tracer.start_span(
            name, propagate.extract(headers), trace.SpanKind.SERVER,
            attributes_of(verb, url.path, url.query, route, headers, peer, secure),
            start_time=began_ns)
        if waited_us and span.is_recording():
            self.tracer.start_span(
                "commit", trace.set_span_in_context(span),
                start_time=max(began_ns, ended_ns - 1000 * waited_us)).end(ended_ns)
        if status:
            span.set_attribute("http.response.status_code", status)
        if status >= 500 or not status:
            span.set_attribute("error.type", code)
            span.set_status(trace.StatusCode.ERROR)
        span.end(ended_ns)


def attributes_of(method: str, path: str, query: str, route: str, headers: dict[str, str],
                  peer: object, secure: bool) -> dict[str, AttributeValue]:
    found: dict[str, AttributeValue] = {
        "http.request.method": method if method in METHODS else "_OTHER",
        "url.path": path, "url.scheme": "https" if secure else "http"}
    if method not in METHODS:
        found["http.request.method_original"] = method
    if query:
        found["url.query"] = query
    if route:
        found["http.route"] = route
    if isinstance(peer, tuple):
        found["network.peer.address"] = peer[0]
    return found | {name: headers[header] for header, name in ASKED.items() if header in headers}
