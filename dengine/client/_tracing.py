"""What the calls of a client are in a trace of OpenTelemetry, and by which names routes go there.

Decides names and attributes, by OpenTelemetry's conventions for HTTP. It loads nothing: a program
that traces has opentelemetry loaded already, and for any other one this costs a look into a dict.
"""
from __future__ import annotations

import sys
from typing import TYPE_CHECKING, TypeVar

from dengine._model.names import route_of
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine.client._retry import Call, Steps

T = TypeVar("T")


def steps(call: Call[T]) -> Steps[T]:
    """Those of the call; within a span, and known to the node by it, if this program traces."""
    return _traced(call) if "opentelemetry.trace" in sys.modules else call.steps()


def _traced(call: Call[T]) -> Steps[T]:
    from opentelemetry import propagate, trace

    request, route = call.request, route_of(call.request.path)
    span = trace.get_tracer("dengine.client", VERSION).start_span(
        f"{request.method} {route}", kind=trace.SpanKind.CLIENT,
        attributes={"http.request.method": request.method, "url.template": route})
    headers: dict[str, str] = {}
    propagate.inject(headers, trace.set_span_in_context(span))
    call.request = request._replace(headers=request.headers + "".join(
        f"{name}: {value}\r\n" for name, value in headers.items()))
    try:
        return (yield from call.steps())
    except Exception as error:
        span.set_attribute("error.type", type(error).__qualname__)
        span.set_status(trace.StatusCode.ERROR, str(error))
        raise
    finally:
        if call.answered is not None:
            endpoint, status = call.answered
            span.set_attributes({
                "http.response.status_code": status, "url.full": endpoint.url + request.path,
                "server.address": endpoint.host, "server.port": endpoint.port})
        span.end()
