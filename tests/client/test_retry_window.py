"""No retry of a write may arrive after the nodes have forgotten its idempotency key.

The tests check the arithmetic of the timeouts, and then a real network partition.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dengine import AsyncClient, Client
from dengine._server.http import idempotency
from dengine.cli.deploy import proxies
from dengine.cli.deploy.plan import Plan
from dengine.client._retry_state import DEADLINE_WINDOW_S, RETRY_WINDOW_S
from dengine.config._schema import Http
from tests.campaigns.chaos.ground import missing
from tests.support.cluster import ROOT
from tests.support.delays import CLIENT_MS, HANDSHAKE_MS, LINK_MS, PROXY_MS

HTTP = Http()


def seconds(config: str, name: str) -> float:
    """Return a timeout from a shipped proxy configuration, the longest if it occurs twice."""
    found = re.findall(rf"^\s*{name}\s+(\d+)(m?)s\b", (ROOT / "config" / config).read_text(), re.M)
    return max(int(number) / (1000 if milli else 1) for number, milli in found)


def test_idempotency_results_outlive_all_retries() -> None:
    idle, late = idempotency.safe_timeouts(HTTP.idle_timeout_ms, HTTP.idempotency_retention_ms)
    sent = CLIENT_MS + PROXY_MS
    accepted = sent + HANDSHAKE_MS + late + idempotency.TICK_MS
    assert accepted + LINK_MS < HTTP.idempotency_retention_ms
    manual = (ROOT / "docs/proxies.md").read_text().partition("## Retry timing")[2]
    documented_s = sum(map(float, re.findall(r"\| ([\d.]+) s \|", manual)))
    assert documented_s == pytest.approx((accepted + LINK_MS) / 1000, abs=0.2)
    valid, reuse = idempotency.deadline_times(HTTP.idempotency_retention_ms)
    assert reuse + sent <= valid, "a deadline outlasts the retries of the last write that uses it"
    assert idle == HTTP.idle_timeout_ms, "as configured"
    assert late >= idle + 2000, "a client that was idle must have time left for an election"
    assert 1000 * sum(2**n for n in range(idempotency.HANDSHAKES + 1)) == HANDSHAKE_MS


@pytest.mark.parametrize("retention", [20_000, 30_000, 3_600_000])
def test_configured_idle_timeout_is_capped_at_a_safe_value(retention: int) -> None:
    idle, late = idempotency.safe_timeouts(75_000, retention)
    assert idle <= 75_000
    assert idle < late < retention / 2


def test_nginx_retries_within_the_window() -> None:
    last = seconds("nginx.conf", "proxy_next_upstream_timeout") + seconds(
        "nginx.conf", "proxy_connect_timeout"
    )
    assert last * 1000 <= PROXY_MS
    again = re.search(
        r'request_time !~ "\^\\d\\\."\).*?proxy_next_upstream_timeout (\d+)s',
        (ROOT / "config/nginx.conf").read_text(),
        re.S,
    )
    assert again is not None, "the second round starts only while the seconds have one digit"
    assert 10 + int(again[1]) <= seconds("nginx.conf", "proxy_next_upstream_timeout")
    assert seconds("nginx.conf", "proxy_read_timeout") * 1000 > HTTP.request_timeout_ms
    kept = re.search(
        r"upstream nodes \{.*?keepalive_timeout (\d+)s",
        (ROOT / "config/nginx.conf").read_text(),
        re.S,
    )
    assert kept is not None
    assert int(kept[1]) * 1000 < HTTP.idle_timeout_ms


def test_nginx_leaves_a_silent_node_before_the_client_gives_up() -> None:
    with Client("127.0.0.1:1") as client:
        for name in ("proxy_send_timeout", "proxy_read_timeout"):
            assert seconds("nginx.conf", name) <= client._timeout - 0.5


def test_haproxy_retries_within_the_window() -> None:
    retries = re.search(r"^\s*retries (\d+)", (ROOT / "config/haproxy.cfg").read_text(), re.M)
    assert retries is not None
    attempt = seconds("haproxy.cfg", "timeout server") + seconds("haproxy.cfg", "timeout connect")
    assert int(retries[1]) * attempt * 1000 <= PROXY_MS
    assert seconds("haproxy.cfg", "timeout server") * 1000 > HTTP.request_timeout_ms


def test_secure_haproxy_sends_its_last_attempt_in_time() -> None:
    """With TLS, a request follows its whole handshake, which the connect timeout bounds."""
    text = proxies.proxy("haproxy", Plan(proxies=("haproxy",), secure=True))
    assert all(new in text for new in proxies.HANDSHAKE_TIMES.values())
    retries = int(re.search(r"^\s*retries (\d+)", text, re.M)[1])
    connect_s = int(re.search(r"timeout connect (\d+)s", text)[1])
    sent_s = retries * (connect_s + seconds("haproxy.cfg", "timeout server")) + connect_s
    assert sent_s * 1000 <= PROXY_MS + HANDSHAKE_MS


def test_clients_retry_within_the_window() -> None:
    """Both clients share the retry logic, and test_client.py checks that it obeys the window."""
    assert RETRY_WINDOW_S * 1000 <= CLIENT_MS
    valid_ms, reuse_ms = idempotency.deadline_times(HTTP.idempotency_retention_ms)
    assert valid_ms - reuse_ms >= DEADLINE_WINDOW_S * 1000
    assert Client._steps is AsyncClient._steps


def skip_reason() -> str:
    """Return why this machine cannot run the partition test, or "" if it can."""
    absent = [p for p in ("nginx", "haproxy") if not shutil.which(p, path="/usr/sbin:/usr/bin")]
    return missing() or (f"not installed: {', '.join(absent)}" if absent else "")


def run_in_namespaces(module: str, root: Path):
    """Return the JSON that the program prints."""
    unshare = ["unshare", "--net", "--mount", "--propagation", "private"]
    done = subprocess.run(
        [*unshare, sys.executable, "-m", module, str(root)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        text=True,
        capture_output=True,
        timeout=180.0,
    )
    assert done.returncode == 0, done.stderr + "".join(
        p.read_text()[-2000:] for p in root.glob("*log*")
    )
    return json.loads(done.stdout)


@pytest.mark.long
@pytest.mark.needs(missing())
@pytest.mark.skipif(
    not Path("/proc/sys/net/ipv4/tcp_rto_max_ms").exists(), reason="needs Linux 6.15"
)
def test_retry_that_arrives_seconds_after_a_paused_machine_resumes(tmp_path: Path) -> None:
    found = run_in_namespaces("tests.http.paused", tmp_path)
    assert found == {"put": [503, "newer"], "txn": [503, "newer"], "group": [200, "newer"]}


@pytest.mark.long
@pytest.mark.needs(skip_reason())
def test_retry_that_arrives_when_a_partition_heals(tmp_path: Path) -> None:
    held = run_in_namespaces("tests.http.cut", tmp_path)
    assert {held[f"{way}1"] for way in ("nginx", "haproxy", "new")} == {"newer"}, "as shipped"
    assert (held["nginx2"], held["new2"]) == ("old", "old"), "unprotected, the retries are applied"
