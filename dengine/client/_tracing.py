"""OpenTelemetry spans for client requests, following its semantic conventions for HTTP.

Unless the program has imported opentelemetry, this costs a dict lookup.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, TypeVar

from dengine import _later as later
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine.client._retry import RetryLoop, Steps

T = TypeVar("T")
TEMPLATES = {
    "/kv/": "/kv/{key}",
    "/item/": "/item/{key}",
    "/leases/": "/leases/{id}",
    "/locks/": "/locks/{name}",
    "/machines/": "/machines/{machine}/{method}",
}


def is_active() -> bool:
    """Return whether there is a tracer provider, or a context to propagate.

    The import alone says little, since many libraries import opentelemetry if it is installed.
    """
    return "opentelemetry.trace" in sys.modules and _probe()()


@cache
def _probe() -> Callable[[], bool]:
    context, trace = later.opentelemetry.context, later.opentelemetry.trace
    trace.get_tracer_provider()  # loads the one that the environment names, if any
    # Calling `get_tracer_provider` each time would add a tenth to a request's cost, so its private
    # variable is read instead. If that variable does not exist, every request is traced.
    return lambda: (
        getattr(trace, "_TRACER_PROVIDER", True) is not None or bool(context.get_current())
    )


def route_of(target: str) -> str:
    """Return the path without its key or ID, which has too many values to group traces by."""
    path = target.partition("?")[0]
    return path if path == "/leases/renew" else TEMPLATES.get(path[: path.find("/", 1) + 1], path)


def traced(loop: RetryLoop[T], results: list[T]) -> Steps[None]:
    """Return the steps of a request, inside a span that is propagated to the node."""
    propagate, trace = later.opentelemetry.propagate, later.opentelemetry.trace
    request = loop.request
    route = route_of(request.path)
    span = trace.get_tracer("dengine.client", VERSION).start_span(
        f"{request.method} {route}",
        kind=trace.SpanKind.CLIENT,
        attributes={"http.request.method": request.method, "url.template": route},
    )
    headers: dict[str, str] = {}
    propagate.inject(headers, trace.set_span_in_context(span))
    loop.request = request._replace(
        headers=request.headers + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    )
    try:
        results.append((yield from loop.steps()))
    except Exception as error:
        span.set_attribute("error.type", type(error).__qualname__)
        span.set_status(trace.StatusCode.ERROR, str(error))
        raise
    finally:
        if loop.responded is not None:
            endpoint, status = loop.responded
            span.set_attributes(
                {
                    "http.response.status_code": status,
                    "url.full": endpoint.url + request.path,
                    "server.address": endpoint.host,
                }
            )
            if endpoint.port:  # a Unix socket has none
                span.set_attribute("server.port", endpoint.port)
        span.end()
