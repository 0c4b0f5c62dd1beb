"""One trace through a program, its client and a node, as a collector of OpenTelemetry gets it."""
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

# As a user writes it; sys.argv has the address of a node.
PROGRAM = textwrap.dedent("""
    import asyncio, sys
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from dengine.client._async import AsyncClient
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
    """Takes OTLP over HTTP."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Export)
        self.spans: dict[str, list[Span]] = {}      # by service


class Export(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        sent = ExportTraceServiceRequest.FromString(
            self.rfile.read(int(self.headers["Content-Length"])))
        for part in sent.resource_spans:
            service = next(a.value.string_value for a in part.resource.attributes
                           if a.key == "service.name")
            self.server.spans.setdefault(service, []).extend(
                span for scope in part.scope_spans for span in scope.spans)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


def send_to(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """And to nowhere else, whatever the environment of the tests says."""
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


def test_a_trace_goes_through_the_client_and_the_node(collector: Collector, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, settings={"tracing.enabled": True}) as cluster:
        url = f"http://127.0.0.1:{cluster.nodes[1].http}"
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "OTEL_SERVICE_NAME": "shop"}
        subprocess.run([sys.executable, "-c", PROGRAM, url], env=environment, check=True)
        eventually("the node's spans", lambda: len(collector.spans.get("dengine", [])) == 5, 10.0)
    ours, theirs = collector.spans["shop"], collector.spans["dengine"]
    (work,) = (span for span in ours if span.name == "work")
    assert {span.trace_id for span in (*ours, *theirs)} == {work.trace_id}
    calls = {span.span_id: span for span in ours if span is not work}
    assert {span.parent_span_id for span in calls.values()} == {work.span_id}
    answers = {span.span_id: span for span in theirs if span.name != "commit"}
    assert sorted((calls[span.parent_span_id].name, span.name) for span in answers.values()) == [
        ("GET /kv/{key}",) * 2, ("PUT /kv/{key}",) * 2, ("PUT /kv/{key}",) * 2]
    assert [answers[span.parent_span_id].name for span in theirs if span.name == "commit"] == [
        "PUT /kv/{key}"] * 2
    (conflict,) = (span for span in calls.values() if span.status.code == 2)
    said = {a.key: a.value for a in conflict.attributes}
    assert said["error.type"].string_value == "ConflictError"
    assert said["http.response.status_code"].int_value == 412
    assert said["url.full"].string_value == f"{url}/kv/k"


@pytest.mark.parametrize(("module", "propagators", "says"), [
    ("opentelemetry", "baggage",
     r"tracing.enabled = true: no module named .*; pip install 'dengine\[tracing\]'"),
    ("unrelated", "pigeon", "an OTEL_.* environment variable names an unknown component: .*pigeon")])
def test_what_tracing_needs_is_named(tmp_path: Path, module: str, propagators: str,
                                     says: str) -> None:
    code = f"""if True:
        import contextlib, sys
        sys.modules[{module!r}] = None
        from dengine import config
        from dengine._server import service as server
        server.start_tracing(config.single("."), contextlib.ExitStack())"""
    done = subprocess.run([sys.executable, "-c", code], text=True, capture_output=True,
                          env={**os.environ, "OTEL_PROPAGATORS": propagators, "PYTHONPATH":
                               str(ROOT)}, cwd=tmp_path)
    assert re.search(f"ConfigError: {says}", done.stderr)


def test_a_collector_that_is_not_there_holds_up_no_stop(
        monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with socket.socket() as refuses:
        refuses.bind(("127.0.0.1", 0))              # and does not listen
        send_to(refuses.getsockname()[1], monkeypatch)
        with Cluster(tmp_path, 1, settings={"tracing.enabled": True}) as cluster:
            assert cluster.put(1, "k", "v").status == 200
            assert cluster.terminate(1) == 0        # or it fails after 10 s
            assert "spans: " in cluster.nodes[1].log.read_text()
