"""The files for Prometheus and Grafana: what they ask for is there, alerts fire when they should.

promtool comes with Prometheus (apt install prometheus); where it is missing its tests are skipped,
or fail where DENGINE_CI=1 says that it must be there.
"""
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from dengine._server.http.metrics import BASE
from tests.support.cluster import ROOT, Cluster, request

FILES = ROOT / "dengine" / "monitoring"
ALERTS = (FILES / "alerts.yml").read_text()
DASHBOARD = json.loads((FILES / "dashboard.json").read_text())
METRIC = re.compile(r"\b(?:dengine|process)_\w+")
# What only some nodes have: those with TLS.
ELSEWHERE = {"dengine_tls_certificate_expiry_timestamp_seconds"}


def promtool(*command: str, given: str = "") -> "subprocess.CompletedProcess[str]":
    program = shutil.which("promtool")
    if program is None:
        (pytest.fail if os.environ.get("DENGINE_CI") == "1" else pytest.skip)(
            "promtool is not installed (apt install prometheus)")
    return subprocess.run([program, *command], input=given, text=True, capture_output=True,
                          cwd=ROOT, timeout=60)


@pytest.fixture(scope="module")
def metrics(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """What a node says."""
    with Cluster(tmp_path_factory.mktemp("metrics"), 1) as cluster:
        assert cluster.put(1, "k", "v").status == 200
        yield request(cluster.nodes[1].health, "GET", "/metrics").body.decode()


def asked() -> set[str]:
    """The metrics of all expressions, as they are given: a histogram has three names."""
    found = {name for panel in DASHBOARD["panels"] for target in panel.get("targets", [])
             for name in METRIC.findall(target["expr"])}
    found |= {*METRIC.findall(DASHBOARD["templating"]["list"][1]["definition"])}
    return found | {*METRIC.findall(ALERTS)}


def test_every_metric_that_is_asked_for_is_there(metrics: str) -> None:
    kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", metrics, re.MULTILINE))
    given = {f"{name}_bucket" if kind == "histogram" else name for name, kind in kinds.items()}
    assert len(asked()) > 30
    assert asked() - given == ELSEWHERE


def test_prometheus_finds_no_fault_in_the_names(metrics: str) -> None:
    """But in those that are older, each of which has another one beside it."""
    done = promtool("check", "metrics", given=metrics)
    named = {line.split()[0].removeprefix("dengine_").removesuffix("_total")
             for line in done.stderr.splitlines()}
    assert named == {old for old, units, _ in BASE.values() if units > 1}


def test_alerts_fire_when_they_should() -> None:
    for command in (("check", "rules", str(FILES / "alerts.yml")),
                    ("test", "rules", "tests/deploy/alerts.yml", "tests/deploy/alerts_slow.yml")):
        done = promtool(*command)
        assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_is_tested_and_has_a_section_in_the_manual() -> None:
    names = re.findall(r"- alert: (\w+)", ALERTS)
    tests = (ROOT / "tests/deploy/alerts.yml").read_text()
    manual = (ROOT / "docs" / "troubleshooting.md").read_text()
    assert len(names) == len({*names}) >= 10
    assert re.findall(r"runbook: (\S+)", ALERTS) == [
        f"docs/troubleshooting.md#{name.lower()}" for name in names]
    for name in names:
        assert name in tests
        assert f"### {name}\n" in manual


def test_every_panel_says_what_it_shows() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    for panel in panels:
        assert panel["title"]
        assert panel["type"] == "row" or panel["description"]
        for target in panel.get("targets", []):
            assert 'job="$cluster"' in target["expr"]
            assert target["datasource"]["uid"] == "${datasource}"
