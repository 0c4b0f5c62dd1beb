"""The benchmark harness, the ratios and verdicts it derives, and the documents it writes."""

import asyncio
import json
import os
import pkgutil
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict
from itertools import cycle
from pathlib import Path

import numpy as np
import pytest

from benchmarks import page
from benchmarks.__main__ import select
from benchmarks.harness.arrivals import drive_at
from benchmarks.harness.load import Connection, drive, preload, skewed
from benchmarks.harness.pool import Pool
from benchmarks.harness.program import in_turns
from benchmarks.harness.sample import Sample
from benchmarks.report import tables
from benchmarks.report.figures import FIGURES, LIMIT, PROCESSES, Figure, Row, Run, Unit, amount
from benchmarks.rivals import etcd, nats, redis
from tests.support.cluster import ROOT
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long


def complete_run(machine: str = "Intel(R) Xeon(R) Processor @ 2.60GHz, 2 cores, Linux 6.1") -> Run:
    run = Run("make bench-peers", machine, versions={"dengine": "0.3.0", "Python": "3.11.7"})
    for figure in FIGURES:
        run.versions[figure.peer] = "1.2.3"
        ours, theirs = {"s": (0.0123, 0.00456), "/s": (123e3, 456e3), "B": (5e7, 2e7)}[figure.unit]
        run.measurements.setdefault(figure.measurement, {}).update(
            {"dengine": [ours, ours * 1.1], figure.peer: [theirs, theirs]}
        )
    return run


def saved(path: Path, run: Run) -> Path:
    path.write_text(json.dumps(asdict(run)))
    return path


def program(command: str, *more: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a benchmark program with no servers of peers on the PATH."""
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    return subprocess.run(
        [sys.executable, "-m", *f"benchmarks.{command}".split(), *more],
        cwd=ROOT,
        env=environment | {"PATH": ""},
        capture_output=True,
        text=True,
        timeout=120,
    )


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
    figure, drift = Figure("", "", "", "/s", "peer"), range(1, 12)
    assert Row(figure, [2 * n for n in drift], drift).interval == (2, 2)
    assert Row(figure, [*drift[:-1], 1000], [1] * 11).interval == (3, 9)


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


@needs_program("nats-server")
def test_nats_keeps_the_last_value_of_each_key_on_three_replicas(tmp_path: Path) -> None:
    with nats.replicated(tmp_path) as leader_port:
        preload(leader_port(), nats.NatsConnection, [(f"k{i % 10}", b"v") for i in range(100)])
        info = nats.call(leader_port(), "INFO")
        assert (info["state"]["messages"], info["state"]["last_seq"]) == (10, 100)
        assert len(info["cluster"]["replicas"]) == 2
        nats.call(leader_port(), "UPDATE", json.dumps(nats.BUCKET | {"max_msg_size": 1}))
        with pytest.raises(RuntimeError, match="failed"):
            preload(leader_port(), nats.NatsConnection, [("k", b"too long")])


@needs_program("redis-server")
def test_redis_waits_for_a_replica_after_each_put(tmp_path: Path) -> None:
    with redis.replicated(tmp_path) as port:
        redis.call(port(), "CONFIG RESETSTAT")
        preload(port(), redis.WaitingConnection, [(f"k{i}", b"v") for i in range(100)])
        assert "cmdstat_wait:calls=100," in redis.call(port(), "INFO commandstats")
        assert "connected_slaves:2" in redis.call(port(), "INFO replication")
        redis.call(port(), "CONFIG SET maxmemory 1")
        with pytest.raises(RuntimeError, match="failed"):
            preload(port(), redis.WaitingConnection, [("k", b"v")])


def test_replicated_measures_its_figures_and_skips_missing_peers(tmp_path: Path) -> None:
    files = "--json", tmp_path / "json", "--plot", tmp_path / "plot.svg"
    done = program("replicated --rounds 1 --seconds 0.01 --keys 10", *files)
    assert done.returncode == 0, done.stderr
    assert "SKIPPED NATS, Redis" in done.stdout
    results = json.loads((tmp_path / "json").read_text())["measurements"]
    assert set(results) > {f.measurement for f in FIGURES if "replicated" in f.measurement}


def test_a_call_that_is_slower_than_its_baseline_fails(tmp_path: Path) -> None:
    command, storage = "calls --seconds 0.001 -k log_encoding", f"--benchmark-storage={tmp_path}"
    done = program(f"{command} --benchmark-autosave", storage)
    assert done.returncode == 0, done.stdout + done.stderr
    (path,) = tmp_path.rglob("*.json")
    baseline = json.loads(path.read_text())
    baseline["benchmarks"][0]["stats"]["median"] = 1e-12
    path.write_text(json.dumps(baseline))
    done = program(f"{command} --benchmark-compare --benchmark-compare-fail=median:20%", storage)
    assert done.returncode == 1
    assert "regressed" in done.stderr


def test_a_pool_imports_from_the_given_checkout(tmp_path: Path) -> None:
    (tmp_path / "dengine.py").write_text("NAME = 'other'")
    with Pool(1, [], tmp_path) as pool:
        assert pool.run(1, pkgutil.resolve_name, "dengine:NAME") == ["other"]


@pytest.mark.parametrize(
    ("rows", "measured"), [("client,async", "Client"), ("shared,attach", "shared")]
)
def test_processes_measures_its_figures(tmp_path: Path, rows: str, measured: str) -> None:
    subprocess.run(
        [
            sys.executable,
            "-m",
            "benchmarks.processes",
            "--only",
            rows,
            "--rounds",
            "1",
            "--seconds",
            "0.01",
            "--keys",
            "10",
            "--json",
            tmp_path / "json",
        ],
        cwd=ROOT,
        check=True,
        timeout=120,
    )
    results = json.loads((tmp_path / "json").read_text())["measurements"]
    assert set(results) == {
        f.measurement for f in FIGURES if f.group == PROCESSES and measured in f.measurement
    }
    assert all(value > 0 for systems in results.values() for (value,) in systems.values())


@pytest.fixture
def no_etcd(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("ETCD", raising=False)
    etcd.newest.cache_clear()
    yield
    etcd.newest.cache_clear()


@pytest.mark.usefixtures("no_etcd")
@pytest.mark.parametrize(
    ("on_path", "in_variable", "expected"),
    [
        (["3.4.23", "3.10.0", "3.5.9"], "3.6.1", "3.10.0"),
        (["3.4.23"], "3.6.1", "3.6.1"),
        (["3.6.0"], "3.6.0-rc.1", "3.6.0"),
    ],
)
def test_the_newest_etcd_is_used(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    on_path: list[str],
    in_variable: str,
    expected: str,
) -> None:
    for version in [*on_path, in_variable]:
        binary = tmp_path / version / "etcd"
        binary.parent.mkdir()
        binary.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
        binary.chmod(0o755)
    monkeypatch.setenv("PATH", ":".join(str(tmp_path / version) for version in on_path))
    monkeypatch.setenv("ETCD", str(tmp_path / in_variable / "etcd"))
    assert etcd.newest() == (str(tmp_path.resolve() / expected / "etcd"), expected)


@pytest.mark.usefixtures("no_etcd")
def test_etcd_is_optional_unless_it_was_named(monkeypatch: pytest.MonkeyPatch) -> None:
    assert etcd.newest() is None
    etcd.newest.cache_clear()
    monkeypatch.setenv("ETCD", "missing")
    with pytest.raises(SystemExit, match="ETCD=missing"):
        etcd.newest()


@pytest.mark.parametrize(
    ("unit", "ours", "ratio", "met"),
    [
        ("/s", [1.0, 8.0, 90.0], 2.0, True),
        ("/s", [1.0, 7.0, 90.0], 1.75, False),
        ("s", [1.0, 2.0, 90.0], 2.0, True),
        ("B", [1.0, 8.0, 9.0], 0.5, False),
    ],
)
def test_the_ratio_of_medians_decides(
    unit: Unit, ours: list[float], ratio: float, met: bool
) -> None:
    row = Row(Figure("", "", "", unit, "peer", goal=2), ours, [4.0] * 3)
    assert (row.ratio, row.is_met) == (ratio, met)


def test_amounts_have_three_digits() -> None:
    assert [
        amount(115_072, "/s"),
        amount(0.000855, "s"),
        amount(4.3e-6, "s"),
        amount(40 << 20, "B"),
    ] == ["115,000/s", "0.855 ms", "4.3 µs", "40 MiB"]


def test_the_summary_fits_on_one_screen() -> None:
    lines = tables.summary(complete_run())
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 100
    assert "Nginx" in lines[0]
    assert not re.search("goal|missed", "".join(lines))


def test_a_ratio_whose_interval_includes_1_is_a_tie() -> None:
    figure = Figure("", "", "", "/s", "peer")
    rows = (Row(figure, ours, [4] * 3) for ours in ([5, 6, 7], [3, 6, 7], [1, 2, 3]))
    assert [row.verdict for row in rows] == ["", "tie", "worse"]


@needs_program("nginx")
@needs_program("redis-server")
@pytest.mark.parametrize(
    ("name", "prefix"),
    [
        ("proxied", "Nginx,"),
        ("remote", "Client:"),
        ("local", ("connect:", "open:")),
        ("readers", "readers:"),
    ],
)
def test_the_programs_of_make_bench_measure_their_figures(tmp_path: Path, name, prefix) -> None:
    arguments = *select("quick", [name])[name], "--json", tmp_path / "json"
    subprocess.run(
        [sys.executable, "-m", f"benchmarks.{name}", *arguments], cwd=ROOT, check=True, timeout=120
    )
    results = json.loads((tmp_path / "json").read_text())["measurements"]
    assert (
        set(results)
        >= {f.measurement for f in FIGURES if f.measurement.startswith(prefix)}
        != set()
    )


def test_a_missing_peer_is_not_listed() -> None:
    run = complete_run()
    for systems in run.measurements.values():
        systems.pop("etcd", None)
    text = "\n".join(tables.summary(run))
    assert "lmdb" in text
    assert not re.search("etcd|failover", text)


def test_only_complete_runs_of_one_machine_are_published(tmp_path: Path) -> None:
    partial = complete_run()
    partial.measurements = {"failover": {"dengine": [1.0], "etcd": [7.0]}}
    full, repeated = saved(tmp_path / "a", complete_run()), saved(tmp_path / "b", partial)
    assert page.read([full, repeated]).measurements["failover"]["etcd"] == [7.0]
    with pytest.raises(ValueError, match="not measured"):
        page.read([repeated])
    with pytest.raises(ValueError, match="machine"):
        page.read([full, saved(tmp_path / "c", complete_run("another"))])


def test_only_the_text_between_the_markers_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "README.md"
    path.write_text("a\n<!-- figures -->\nold\n<!-- /figures -->\nb\n")
    assert page.replaced(path, page.HEADLINES, "new\n") == (
        "a\n<!-- figures -->\n\nnew\n\n<!-- /figures -->\nb\n"
    )
    with pytest.raises(ValueError, match="lacks the markers"):
        page.replaced(path, page.TABLE, "")


def test_the_published_figures_are_those_of_the_recorded_run() -> None:
    run = page.read([ROOT / "benchmarks/published.json"])
    assert tables.markdown(run) in (ROOT / "docs/benchmarks.md").read_text()
    assert tables.headlines(run) in (ROOT / "README.md").read_text()


def test_the_documents_can_be_filled() -> None:
    run = complete_run()
    text = page.replaced(ROOT / "docs" / "benchmarks.md", page.TABLE, tables.markdown(run))
    assert text.count("| **worse:** 0.") == sum(figure.peer != LIMIT for figure in FIGURES)
    assert all(f"| {figure.label} |" in text for figure in FIGURES)
    assert not re.search(rf"goal|missed|\| {LIMIT} ", text)
    assert tables.published(Row(Figure("", "", "", "s", "peer"), [1.0], [2.0]))[-1] == "2x"


@pytest.mark.parametrize("peer", ["lmdb", "SQLite"])
def test_the_readme_names_the_fastest_peer_for_the_same_job(peer: str) -> None:
    run = complete_run()
    run.measurements["connect: put with fsync"] = {
        name: [1.0 if name == peer else 2.0] for name in ("dengine", "lmdb", "SQLite")
    }
    run.measurements["Client: put"] = {"dengine": [2.0], "etcd": [3.0], "Redis": [1.0]}
    client, shared = tables.headlines(run).splitlines()[3:5]
    assert client.endswith("| **2 s** | etcd 3 s |")
    assert shared.endswith(f"| 2 s | **{peer} 1 s** |")
