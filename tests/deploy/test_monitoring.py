"""Tests for the Prometheus alert rules and the Grafana dashboard."""

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.cluster import ROOT, Cluster, request
from tests.support.requirements import needs_program

FILES = ROOT / "dengine" / "monitoring"
ALERTS = (FILES / "alerts.yml").read_text()
DASHBOARD = json.loads((FILES / "dashboard.json").read_text())
METRIC = re.compile(r"\b(?:dengine|process)_\w+")
# Exported only by nodes that use TLS.
TLS_ONLY = {"dengine_tls_certificate_expiry_timestamp_seconds"}
GRPC_ONLY = {"dengine_grpc_requests_total"}


def promtool(*command: str, stdin: str = "") -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        ["promtool", *command], input=stdin, text=True, capture_output=True, cwd=ROOT, timeout=60
    )


@pytest.fixture(scope="module")
def metrics(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the /metrics output of a running node."""
    with Cluster(tmp_path_factory.mktemp("metrics"), 1) as cluster:
        assert cluster.put(1, "k", "v").status == 200
        yield request(cluster.nodes[1].health, "GET", "/metrics").body.decode()


def queried_metrics() -> set[str]:
    """Return the metric names that the dashboard and the alert rules use."""
    found = {
        name
        for panel in DASHBOARD["panels"]
        for target in panel.get("targets", [])
        for name in METRIC.findall(target["expr"])
    }
    found |= {*METRIC.findall(DASHBOARD["templating"]["list"][1]["definition"])}
    return found | {*METRIC.findall(ALERTS)}


@pytest.mark.long
def test_every_queried_metric_is_exported(metrics: str) -> None:
    kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", metrics, re.MULTILINE))
    exported = {f"{name}_bucket" if kind == "histogram" else name for name, kind in kinds.items()}
    assert len(queried_metrics()) > 30
    assert queried_metrics() - exported == TLS_ONLY | GRPC_ONLY


@needs_program("promtool")
def test_promtool_accepts_the_metric_names(metrics: str) -> None:
    done = promtool("check", "metrics", stdin=metrics)
    assert (done.returncode, done.stderr) == (0, "")


@needs_program("promtool")
def test_alerts_fire_when_they_should() -> None:
    for command in (
        ("check", "rules", str(FILES / "alerts.yml")),
        ("test", "rules", "tests/deploy/alerts.yml", "tests/deploy/alerts_slow.yml"),
    ):
        done = promtool(*command)
        assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_is_tested_and_has_a_section_in_the_manual() -> None:
    names = re.findall(r"- alert: (\w+)", ALERTS)
    tests = (ROOT / "tests/deploy/alerts.yml").read_text()
    manual = (ROOT / "docs" / "troubleshooting.md").read_text()
    assert len(names) == len({*names}) >= 10
    assert re.findall(r"runbook: (\S+)", ALERTS) == [
        f"docs/troubleshooting.md#{name.lower()}" for name in names
    ]
    for name in names:
        assert name in tests
        assert f"### {name}\n" in manual


def test_every_panel_has_a_description_and_uses_the_variables() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    for panel in panels:
        assert panel["title"]
        assert panel["type"] == "row" or panel["description"]
        for target in panel.get("targets", []):
            assert 'job="$cluster"' in target["expr"]
            if "$__rate_interval" in target["expr"]:  # Prometheus scrapes once a minute by default
                assert (panel["interval"], "vector(0)" in target["expr"]) == ("1m", False)
            assert target["datasource"]["uid"] == "${datasource}"
