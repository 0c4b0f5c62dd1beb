"""A node's own counters and timers: that they are accurate and exported as metrics.

docs/reference/metrics.md describes each of them.
"""

import asyncio
import re
import threading
import time
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

import dengine
from dengine import Store
from dengine._core.node import status
from dengine._server.http.metrics import Metrics
from tests.campaigns.chaos import report
from tests.campaigns.chaos.run import Verdict, take_metrics
from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

PAGE = 4096
MIB = 1 << 20
# A Store has no ports and no TLS, and so none of the metrics that begin like this.
SERVER_ONLY = ("dengine_grpc_", "dengine_tls_", "dengine_response_bytes")


class NoRequests:
    connections = 0

    def requests(self) -> dict[tuple[str, int, str], int]:
        return {}


class MetricsSource:
    """Adapts a Store to the interface that /metrics needs."""

    identity = None

    def __init__(self, store: Store) -> None:
        self.store = store

    def status(self) -> dict[str, object]:
        return status.report(self.store._driver) | {"unreached": []}

    def overview(self) -> dict[str, object]:
        return self.status() | {"disk": status.disk(self.store._driver)}


def counters(store: Store) -> dict[str, int]:
    return status.report(store._driver)["counters"]


def text_of(store: Store) -> str:
    return Metrics(MetricsSource(store), NoRequests()).text().decode()


def test_metrics_are_exported_as_the_manual_describes_them(tmp_path: Path) -> None:
    manual = (ROOT / "docs/reference/metrics.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \|.*\| (.+) \|$", manual, re.MULTILINE)
    with dengine.open(tmp_path / "s") as store:
        text = text_of(store)
    found = re.findall(r"^# HELP (dengine_\w+) (.+)\n# TYPE \1 (\w+)$", text, re.MULTILINE)
    assert {(name, kind, meaning) for name, meaning, kind in found} == {
        row for row in rows if not row[0].startswith(SERVER_ONLY)
    }
    families = [*text_string_to_metric_families(text)]
    assert all(sample.value >= 0 for family in families for sample in family.samples)
    # There are no peers and no requests to give these two their labels.
    without_value = {family.name for family in families if not family.samples}
    assert without_value == {"dengine_connected", "dengine_http_requests"}


def test_syncs_report_their_duration_and_bytes(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", strategy="DiskFirst") as store:
        before = counters(store)
        for n in range(10):
            store.put(b"k%d" % n, b"v" * 10_000)
        now = counters(store)
    syncs = now["syncs"] - before["syncs"]
    written = now["sync_bytes"] - before["sync_bytes"]
    assert syncs == 10
    # A record covers three pages, or four if unaligned. Add one for the previous sync's watermark.
    assert (10 * 3 + 9) * PAGE <= written <= 10 * 5 * PAGE
    assert 0 < now["longest_sync_us"] <= now["sync_us"]


def test_write_that_waits_for_space_counts_as_a_stall(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        assert counters(store)["log_stalls"] == 0
        for _ in range(6):  # 1 MiB each, as large as the early segments
            store.put(b"k", b"v" * (MIB - 100))
        now = counters(store)
    assert now["log_stalls"] >= 1
    assert now["log_stall_us"] > 0
    assert now["longest_turn_us"] <= now["longest_turn_wall_us"]


@pytest.mark.timing
def test_step_time_excludes_time_taken_by_other_threads(tmp_path: Path) -> None:
    """Threads that hold the GIL add to a step's wall-clock time, but not to its own time."""
    stop = threading.Event()

    def spin() -> None:
        while not stop.is_set():
            sum(range(20_000))

    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        others = [threading.Thread(target=spin) for _ in range(4)]
        for thread in others:
            thread.start()
        until = time.monotonic() + 1.0
        while time.monotonic() < until:
            store.put(b"k", b"v")
        stop.set()
        for thread in others:
            thread.join()
        now = counters(store)
    assert now["longest_turn_us"] <= now["longest_turn_wall_us"]
    assert now["longest_turn_us"] < 20_000


def test_each_request_is_counted_once_with_its_time(tmp_path: Path) -> None:
    async def use() -> None:
        async with dengine.Engine.open(tmp_path / "e") as engine:
            before = engine.status()["latency"]["put"]
            began = time.monotonic()
            for _ in range(10):
                await engine.put(b"k", b"v")
            with pytest.raises(dengine.errors.ConflictError):
                await engine.put(b"k", b"w", if_revision=0)
            took = time.monotonic() - began
            for _ in range(5):
                assert await engine.get(b"k") == engine.get_eventual(b"k") == b"v"
            put, read, _, apply = engine.status()["latency"].values()
        assert sum(put["counts"]) == sum(before["counts"]) + 11
        assert apply["sum_s"] < put["sum_s"] - before["sum_s"] <= took
        assert sum(apply["counts"]) >= 11
        assert (read["counts"][0], sum(read["counts"]), read["sum_s"]) == (10, 10, 0)

    asyncio.run(use())


def test_chaos_report_aggregates_maxima_and_sums(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", strategy="DiskFirst") as store:
        store.put(b"k", b"v")
        text, now = text_of(store), counters(store)
    verdict = Verdict(1, 3, "DiskFirst", "")
    take_metrics(verdict, text)
    take_metrics(verdict, text)
    assert verdict.syncs == 2 * now["syncs"]
    assert verdict.sync_bytes == 2 * now["sync_bytes"]
    assert verdict.longest_turn_us == now["longest_turn_us"]
    assert verdict.longest_sync_us == now["longest_sync_us"]
    sums = report.total([verdict, Verdict(2, 3, "DiskFirst", "", longest_sync_us=10**9)])
    assert sums["longest_sync_us"] == 10**9
    assert sums["syncs"] == verdict.syncs
    table = report.table([verdict])
    for row in ("longest step, sync", "device bytes per sync", "stalls for space"):
        assert row in table
