"""The tables of /metrics agree with the status that the core reports."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import dengine
from dengine._core.node import status
from dengine._model.node_status import CoreStatus, DiskUsage, Histogram, MemberStatus
from dengine._server.http.metrics import BASE, COUNTERS, CURRENT, GAUGES, LATENCY, Metrics

SOURCES = {source for source, _, _ in BASE.values()}


@pytest.fixture
def overview(tmp_path: Path) -> Iterator[dict]:
    with dengine.open(tmp_path / "s") as store:
        yield status.report(store._driver) | {"unreached": [], "disk": status.disk(store._driver)}


def test_every_counter_and_histogram_has_a_row(overview: dict) -> None:
    missing = overview["counters"].keys() - {*COUNTERS, *CURRENT, *SOURCES}
    assert not missing, f"add {missing} to a table in dengine/_server/http/metrics.py"
    missing = overview["latency"].keys() - LATENCY.keys()
    assert not missing, f"add {missing} to LATENCY in dengine/_server/http/metrics.py"


def test_every_row_has_a_value(overview: dict) -> None:
    missing = {
        *({*COUNTERS, *CURRENT} - overview["counters"].keys()),
        *(GAUGES.keys() - overview.keys()),
        *(LATENCY.keys() - overview["latency"].keys()),
        *(SOURCES - {*overview, *overview["counters"]}),
    }
    assert not missing, f"report {missing} in dengine/_core/node/status.pyx, and rebuild it"


def test_counter_without_a_row_does_not_fail_the_scrape(overview: dict) -> None:
    overview["counters"]["undescribed"] = 1
    node = SimpleNamespace(identity=None, overview=lambda: overview)
    text = Metrics(node, None).text()
    assert b"dengine_elections_total" in text
    assert b"undescribed" not in text


def test_types_of_the_status_have_the_fields_that_the_core_reports(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as store:
        report = status.report(store._driver)
        for kind, found in (
            (CoreStatus, report),
            (Histogram, report["latency"]["put"]),
            (DiskUsage, status.disk(store._driver)),
            (MemberStatus, status.members(store._driver)[0]),
        ):
            assert kind.__annotations__.keys() == found.keys(), f"update {kind}"
