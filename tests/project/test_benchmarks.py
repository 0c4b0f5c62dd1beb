"""The statistics of the benchmarks, and the figures that are published from them."""

import asyncio
import json
import re
import subprocess
import sys
import time
import tomllib
from itertools import cycle
from pathlib import Path

import numpy as np
import pytest

from benchmarks.__main__ import missing_servers, module_of, select
from benchmarks.cluster import proxied
from benchmarks.harness import servers
from benchmarks.harness.arrivals import drive_at
from benchmarks.harness.load import Connection, drive, skewed
from benchmarks.harness.program import in_turns
from benchmarks.harness.sample import Sample
from benchmarks.harness.servers import Dengine
from benchmarks.report import page, tables
from benchmarks.report.figures import Figure, Row, Run, Unit
from benchmarks.report.sections import (
    CATALOGUE_ON_DIRECTORY,
    CATALOGUE_ON_NODES,
    FIGURES,
    MANY_CLIENTS,
)
from benchmarks.rivals import nginx
from benchmarks.rivals.names import APSW, GLIDE, LMDB, SQLITE
from tests.support.cluster import ROOT
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long
SEPARATE = MANY_CLIENTS, CATALOGUE_ON_DIRECTORY, CATALOGUE_ON_NODES


def complete_run() -> Run:
    run = Run("make bench-peers", "a machine", versions={"dengine": "0.3.0", "Python": "3.11.7"})
    for figure in FIGURES:
        ours, theirs = {"s": (0.0123, 0.00456), "/s": (123e3, 456e3), "B": (5e7, 2e7)}[figure.unit]
        run.measurements.setdefault(figure.measurement, {}).update(
            {"dengine": [ours, ours * 1.1]} | {peer: [theirs, theirs] for peer in figure.peers}
        )
    return run


def test_percentiles_use_the_nearest_rank() -> None:
    sample = Sample.of([n * 10**9 for n in (40, 10, 30, 20)], seconds=2)
    assert (sample.p50, sample.p99, sample.rate) == (20, 40, 2)
    assert list(dict.fromkeys(sample.curve)) == [20, 30, 40]
    with pytest.raises(RuntimeError):
        Sample.of([], 1)


def test_skewed_keys_follow_zipfs_law() -> None:
    counts = np.bincount(skewed(4, 50_000))
    assert counts[0] / counts == pytest.approx([1, 2, 3, 4], rel=0.05)


def test_the_confidence_interval_ignores_common_drift_and_one_outlier() -> None:
    figure, drift = Figure("", "", "/s"), range(1, 12)
    assert Row(figure, "peer", [2 * n for n in drift], drift).interval == (2, 2)
    assert Row(figure, "peer", [*drift[:-1], 1000], [1] * 11).interval == (3, 9)


def test_systems_are_measured_in_turns() -> None:
    clock = iter(range(4))
    assert in_turns("", 2, dict.fromkeys("ab", lambda: next(clock))) == {"a": [0, 2], "b": [1, 3]}


async def drive_fake_server(status: bytes, seconds: float, warmup: float) -> tuple[int, int]:
    """Return how many responses the server sent, and how many the generator counted."""
    responses = 0

    class Server(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            nonlocal responses
            responses += 1
            self.transport.write(b"HTTP/1.1 %s\r\nContent-Length: 2\r\n\r\nok" % status)

    async with await asyncio.get_running_loop().create_server(Server, "127.0.0.1", 0) as server:
        round = await drive(
            server.sockets[0].getsockname()[1],
            Connection,
            cycle([Connection.encode_get("k")]),
            2,
            seconds,
            warmup,
        )
    return responses, len(round.latencies_ns)


def test_warmup_is_not_counted() -> None:
    sent, counted = asyncio.run(drive_fake_server(b"200 OK", 0.1, 0.1))
    assert 0 < counted < sent


def test_failed_requests_invalidate_a_round() -> None:
    with pytest.raises(RuntimeError, match="failed"):
        asyncio.run(drive_fake_server(b"503 Service Unavailable", 0.01, 0.0))


async def drive_at_fake_server(stall_s: float | None) -> tuple[list[int], float]:
    """Send 100 requests in 0.1 s. The first one stalls, or ends its connection if given None.

    Return the latencies, and the time from the start of the schedule to the end.
    """
    loop, numbers = asyncio.get_running_loop(), iter(range(101))

    class Server(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            if (delay := stall_s if next(numbers) == 1 else 0) is None:
                self.transport.close()
            else:
                loop.call_later(delay, self.transport.write, b"HTTP/1.1 200 OK\r\n\r\n")

    async with await loop.create_server(Server, "127.0.0.1", 0) as server:
        port, requests = server.sockets[0].getsockname()[1], cycle([Connection.encode_get("k")])
        round = await drive_at(1000, 100, port, Connection, requests, 1)
    return list(round.latencies_ns), time.perf_counter() - round.started


@pytest.mark.parametrize("stall_ms", [0, 200])
def test_latency_at_a_fixed_rate_counts_from_when_a_request_was_due(stall_ms: int) -> None:
    latencies, seconds = asyncio.run(drive_at_fake_server(stall_ms / 1000))
    assert len(latencies) == 100
    assert seconds >= 0.099
    assert all(ns >= max(0, stall_ms - due_ms) * 1e6 for due_ms, ns in enumerate(latencies))


def test_a_lost_connection_invalidates_a_round_at_a_fixed_rate() -> None:
    with pytest.raises(RuntimeError, match="failed"):
        asyncio.run(drive_at_fake_server(None))


@pytest.mark.parametrize(
    ("unit", "ours", "ratio"),
    [
        ("/s", [1.0, 8.0, 90.0], 2.0),
        ("/s", [1.0, 7.0, 90.0], 1.75),
        ("s", [1.0, 2.0, 90.0], 2.0),
        ("B", [1.0, 8.0, 9.0], 0.5),
    ],
)
def test_the_ratio_of_medians_decides(unit: Unit, ours: list[float], ratio: float) -> None:
    row = Row(Figure("", "", unit), "peer", ours, [4.0] * 3)
    assert row.ratio == ratio


def test_a_ratio_whose_interval_includes_1_is_a_tie() -> None:
    figure = Figure("", "", "/s")
    rows = (Row(figure, "peer", ours, [4] * 3) for ours in ([5, 6, 7], [3, 6, 7], [1, 2, 3]))
    assert [row.verdict for row in rows] == ["", "tie", "worse"]


@needs_program("nginx")
@needs_program("redis-server")
@pytest.mark.parametrize(
    ("name", "prefix"),
    [
        ("proxied", "Nginx,"),
        ("client", "Client:"),
        ("catalogue", "catalogue,"),
        ("everyday", ("connect:", "open:")),
        ("readers", "readers:"),
        ("scans", "scans:"),
        ("tasks", "tasks: get"),
        ("writes", ("tasks: put", "replicas:")),
    ],
)
def test_the_programs_of_make_bench_measure_their_figures(tmp_path: Path, name, prefix) -> None:
    arguments = *select("quick", [name])[name], "--json", tmp_path / "json"
    subprocess.run(
        [sys.executable, "-m", module_of(name), *arguments], cwd=ROOT, check=True, timeout=120
    )
    results = json.loads((tmp_path / "json").read_text())["measurements"]
    figures = [*FIGURES, *(figure for each in SEPARATE for figure in each.figures.values())]
    assert (
        set(results)
        >= {f.measurement for f in figures if f.measurement.startswith(prefix)}
        != set()
    )


def test_latency_is_measured_without_nginx_and_etcd(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(nginx, "binary", lambda: None)
    monkeypatch.setattr(servers, "versions", dict)
    arguments = *select("quick", ["proxied"])["proxied"], "--json", str(tmp_path / "json")
    monkeypatch.setattr(sys, "argv", ["proxied", *arguments])
    proxied.main()
    run = Run("make bench", "a machine", **json.loads((tmp_path / "json").read_text()))
    head, latency, *_ = tables.summary(run)
    assert head.startswith("Three nodes, without Nginx")
    assert re.fullmatch(r" +put, 1 client: p50 +[\d.]+ .?s +not installed", latency)
    assert "nginx-light" in missing_servers()


def test_the_published_figures_are_those_of_the_recorded_run() -> None:
    run = page.read([ROOT / "benchmarks/published.json"])
    document = ROOT / "docs/benchmarks.md"
    assert page.replaced(document, tables.markdown(run)) == document.read_text()
    assert tables.headlines(run) in (ROOT / "README.md").read_text()


@pytest.mark.parametrize("peer", [LMDB, SQLITE, APSW])
def test_every_report_names_the_fastest_peer_for_the_same_job(peer: str) -> None:
    run = complete_run()
    run.measurements["connect: put with fsync"] = {
        name: [1.0 if name == peer else 2.0] for name in ("dengine", LMDB, SQLITE, APSW)
    }
    run.measurements["Client: put"] = {"dengine": [2.0], "etcd": [3.0], GLIDE: [1.0]}
    client, shared = tables.headlines(run).splitlines()[3:5]
    assert client.endswith("| 2 s | etcd: **1.5x** |")
    assert shared.endswith(f"| 2 s | {peer}: **0.5x** |")
    summary = [" ".join(line.split()) for line in tables.summary(run)]
    assert f"put with fsync 2 s {peer} 1 s 0.5x worse" in summary
    assert f"put 2 s {GLIDE} 1 s 0.5x worse" in summary
    document = page.replaced(ROOT / "docs/benchmarks.md", tables.markdown(run))
    assert f"| put with fsync | 2 s | {peer} 1 s | **worse:** 0.5x |" in document


def test_a_run_that_lacks_one_peer_is_not_published(tmp_path: Path) -> None:
    run = complete_run()
    del run.measurements["connect: get"][APSW]
    (tmp_path / "run.json").write_text(page.listing(run))
    with pytest.raises(ValueError, match=r"not measured: connect: get .*apsw"):
        page.read([tmp_path / "run.json"])


def test_measured_clusters_sync_writes_and_serve_linearizable_reads(tmp_path: Path) -> None:
    raft = tomllib.loads(Dengine(tmp_path).nodes[1].config.read_text())["raft"]
    assert raft["persistence"] == {"strategy": "DiskFirst"}
    assert raft["read_consistency"]["default_policy"] == "LinearizableRead"
