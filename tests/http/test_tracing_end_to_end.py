"""Follow one trace from an application through its client and a node to an OTLP collector."""

import os
import re
import socket
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from tests.support.cluster import ROOT, Cluster, eventually

pytestmark = pytest.mark.long

# A typical user program. Its argument is the address of a node.
PROGRAM = textwrap.dedent("""
    import asyncio, sys
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from dengine.client._tasks import AsyncClient
    from dengine.client import Client
    from dengine.errors import ConflictError

    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)

    async def read():
        async with AsyncClient(sys.argv[1]) as client:
            assert await client.get("k") == b"v"

    with trace.get_tracer("program").start_as_current_span("work"), Client(sys.argv[1]) as client:
        client.put("k", "v")
        asyncio.run(read())
        try:
            client.put("k", "w", if_revision=0)
        except ConflictError:
            pass
""")


class Collector(ThreadingHTTPServer):
    """A minimal OTLP/HTTP collector."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Export)
        self.spans: dict[str, list[Span]] = {}  # by service


class Export(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        sent = ExportTraceServiceRequest.FromString(
            self.rfile.read(int(self.headers["Content-Length"]))
        )
        for part in sent.resource_spans:
            service = next(
                a.value.string_value for a in part.resource.attributes if a.key == "service.name"
            )
            self.server.spans.setdefault(service, []).extend(
                span for scope in part.scope_spans for span in scope.spans
            )
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""


def send_to(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Export spans only to this port, ignoring any OTEL_* variables in the environment."""
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "50")


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[Collector]:
    with Collector() as server:
        send_to(server.server_port, monkeypatch)
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_trace_spans_the_client_and_the_node(collector: Collector, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, settings={"tracing.enabled": True}) as cluster:
        url = f"http://127.0.0.1:{cluster.nodes[1].http}"
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "OTEL_SERVICE_NAME": "shop"}
        subprocess.run([sys.executable, "-c", PROGRAM, url], env=environment, check=True)
        eventually("the node's spans", lambda: len(collector.spans.get("dengine", [])) == 6, 10.0)
    client_spans = collector.spans["shop"]
    node_spans = [span for span in collector.spans["dengine"] if span.name != "GET /limits"]
    (work,) = (span for span in client_spans if span.name == "work")
    assert {span.trace_id for span in (*client_spans, *node_spans)} == {work.trace_id}
    calls = {span.span_id: span for span in client_spans if span is not work}
    assert {span.parent_span_id for span in calls.values()} == {work.span_id}
    served = {span.span_id: span for span in node_spans if span.name != "commit"}
    assert sorted((calls[span.parent_span_id].name, span.name) for span in served.values()) == [
        ("GET /kv/{key}",) * 2,
        ("PUT /kv/{key}",) * 2,
        ("PUT /kv/{key}",) * 2,
    ]
    assert [served[span.parent_span_id].name for span in node_spans if span.name == "commit"] == [
        "PUT /kv/{key}"
    ] * 2
    (conflict,) = (span for span in calls.values() if span.status.code == 2)
    attributes = {a.key: a.value for a in conflict.attributes}
    assert attributes["error.type"].string_value == "ConflictError"
    assert attributes["http.response.status_code"].int_value == 412
    assert attributes["url.full"].string_value == f"{url}/kv/k"


def test_no_span_is_exported_if_the_environment_says_so(collector, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", "none")
    with Cluster(tmp_path, 1, settings={"tracing.enabled": True}) as cluster:
        assert cluster.put(1, "k", "v").status == 200
        assert cluster.terminate(1) == 0
    assert collector.spans == {}


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "the exporter otlp_proto_grpc is not installed"),
        ("OTEL_BSP_MAX_QUEUE_SIZE", "100", "max_export_batch_size must be less than or equal"),
    ],
)
def test_variable_that_cannot_be_honored_is_named(tmp_path, monkeypatch, name, value, reason):
    monkeypatch.setenv(name, value)
    cluster = Cluster(tmp_path, 1, settings={"tracing.enabled": True})
    assert cluster.spawn(1).wait(30) == 2
    assert reason in cluster.nodes[1].log.read_text()


@pytest.mark.parametrize(
    ("module", "propagators", "expected"),
    [
        (
            "opentelemetry",
            "baggage",
            r"tracing.enabled = true: no module named .*; run `pip install opentelemetry-sdk",
        ),
        ("unrelated", "pigeon", "cannot set up tracing: .*pigeon"),
    ],
)
def test_error_names_the_missing_tracing_component(
    tmp_path: Path, module: str, propagators: str, expected: str
) -> None:
    code = f"""if True:
        import contextlib, sys
        sys.modules[{module!r}] = None
        from dengine import config
        from dengine._server import service as server
        server.start_tracing(config.single("."), contextlib.ExitStack())"""
    done = subprocess.run(
        [sys.executable, "-c", code],
        text=True,
        capture_output=True,
        env={**os.environ, "OTEL_PROPAGATORS": propagators, "PYTHONPATH": str(ROOT)},
        cwd=tmp_path,
    )
    assert re.search(f"ConfigError: {expected}", done.stderr)


def test_unreachable_collector_does_not_delay_shutdown(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))  # bound but not listening
        send_to(closed_port.getsockname()[1], monkeypatch)
        with Cluster(tmp_path, 1, settings={"tracing.enabled": True}) as cluster:
            assert cluster.put(1, "k", "v").status == 200
            assert cluster.terminate(1) == 0  # fails after 10 s
            assert "spans: " in cluster.nodes[1].log.read_text()
