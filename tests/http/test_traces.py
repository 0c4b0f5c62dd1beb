"""Server spans for client requests: their parents and attributes."""

import asyncio
from typing import Any

import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from dengine._server.http.handler import Response
from dengine._server.http.tracing import Spans
from dengine._server.route_table import TEMPLATES, template_of
from dengine.client._tracing import route_of
from tests.http.harness import Server, get, request, serving

pytestmark = pytest.mark.long

TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
TRACEPARENT = b"traceparent: 00-%b-%b-01" % (TRACE.encode(), PARENT.encode())


class Traced:
    """Collects finished spans, oldest first."""

    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.spans = Spans(self.provider.get_tracer("test"))

    def take(self) -> list[ReadableSpan]:
        found = list(self.exporter.get_finished_spans())
        self.exporter.clear()
        return found

    async def next(self, server: Server, count: int = 1) -> list[ReadableSpan]:
        await server.eventually(lambda: len(self.exporter.get_finished_spans()) >= count)
        return self.take()


def attributes_of(span: ReadableSpan) -> dict[str, Any]:
    return dict(span.attributes or {})


def test_request_span_is_a_child_of_its_traceparent() -> None:
    traced = Traced()

    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.fetch(get(b"/kv/a", TRACEPARENT))).status == 200
            (read,) = await traced.next(server)
            assert (
                await client.fetch(request(b"PUT", b"/kv/a?ttl=5", TRACEPARENT, body=b"v"))
            ).status == 200
            commit, write = await traced.next(server, 2)
        for span, name in ((read, "GET /kv/{key}"), (write, "PUT /kv/{key}")):
            assert (span.name, span.kind) == (name, SpanKind.SERVER)
            assert span.context is not None
            assert span.parent is not None
            assert f"{span.context.trace_id:032x}" == TRACE
            assert f"{span.parent.span_id:016x}" == PARENT
            assert span.status.status_code == StatusCode.UNSET
        assert attributes_of(write) == {
            "http.request.method": "PUT",
            "url.path": "/kv/a",
            "url.query": "ttl=5",
            "url.scheme": "http",
            "http.route": "/kv/{key}",
            "http.response.status_code": 200,
            "server.address": "x",
        }
        assert commit.name == "commit"
        assert commit.parent == write.context
        times = write.start_time, commit.start_time, commit.end_time, write.end_time
        assert list(times) == sorted(times, key=lambda time: time or 0)

    serving(test, trace=traced.spans)


def test_odd_path_and_the_port_in_the_host() -> None:
    traced = Traced()

    async def test(server) -> None:
        async with server.client() as client:
            await client.fetch(b"GET //[x?a HTTP/1.1\r\nHost: [::1]:81\r\n\r\n")
            [span] = await traced.next(server, 1)
        expected = {"url.path": "//[x", "server.address": "::1", "server.port": 81}
        assert expected.items() <= attributes_of(span).items()

    serving(test, trace=traced.spans)


def test_each_pipelined_request_gets_a_span() -> None:
    """Covers queued, handler-served and invalid requests. Unparsable input gets no span."""
    traced = Traced()

    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            client.send(
                request(b"POST", b"/kv", body=b'{"key": "b", "value": "v"}')
                + get(b"/kv/b")
                + get(b"/kv?limit=1")
                + get(b"/none")
                + request(b"PUT", b"/kv/b", b"If-Match: x", body=b"")
                + b"nonsense\r\n\r\n"
            )
            await server.eventually(lambda: server.driver.submitted == 1)
            server.driver.hold = False
            server.driver.release()
            for status in (200, 200, 200, 404, 400, 400):
                assert (await client.response()).status == status
            spans = await traced.next(server, 6)
        assert {
            (span.name, attributes_of(span).get("http.response.status_code")) for span in spans
        } == {
            ("commit", None),
            ("POST /kv", 200),
            ("GET /kv/{key}", 200),
            ("GET /kv", 200),
            ("GET", 404),
            ("PUT /kv/{key}", 400),
        }

    serving(test, trace=traced.spans)


def test_server_errors_and_disconnects_mark_the_span_as_failed() -> None:
    traced = Traced()

    async def test(server: Server) -> None:
        started = asyncio.Event()

        async def never(_: object) -> Response:
            started.set()
            await asyncio.Event().wait()
            return Response()

        server.table["/txn"] = {"POST": never}
        server.driver.hold = True
        async with server.client() as client:
            client.send(request(b"DELETE", b"/kv/a"))
            await server.eventually(lambda: server.driver.submitted == 1)
            server.driver.fail(3)  # not proposed
            assert (await client.response()).status == 503
            _, refused = await traced.next(server, 2)
            client.send(request(b"POST", b"/txn", body=b""))
            await started.wait()
            server.transports[0].abort()  # as when the client resets the connection
            (left,) = await traced.next(server)
        assert attributes_of(refused)["error.type"] == "not_proposed"
        assert attributes_of(left)["error.type"] == "client_gone"
        assert "http.response.status_code" not in attributes_of(left)
        assert refused.status.status_code == left.status.status_code == StatusCode.ERROR

    serving(test, trace=traced.spans)


def test_every_path_maps_to_a_route_without_its_key() -> None:
    for start, template in TEMPLATES.items():
        path = start if start == template else f"{start}x"
        assert template_of(path) == route_of(f"{path}?y=/") == template
    assert [
        template_of(path)
        for path in ("/kv/a%2Fb", "/kv/a/b", "/leases/renew", "/leases/7", "/x", "/", "", "kv")
    ] == ["/kv/{key}", "/kv/{key}", "/leases/renew", "/leases/{id}", "", "", "", ""]


def test_multiple_tracestate_headers_are_combined() -> None:
    traced = Traced()
    fields = [
        tuple(line.split(b": "))
        for line in (TRACEPARENT, b"tracestate: a=1", b"Tracestate: b=2,c=3")
    ]
    traced.spans.add(
        1, b"GET", b"/kv/a", [(name, value) for name, value in fields], 2, 200, "ok", 0, None, False
    )
    (span,) = traced.take()
    assert span.context is not None
    assert span.context.trace_state.to_header() == "a=1,b=2,c=3"
