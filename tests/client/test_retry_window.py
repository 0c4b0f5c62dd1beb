"""No copy of a write arrives after its result is forgotten: the numbers, and a real cut."""
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dengine import AsyncClient, client
from dengine._server.http import idempotency
from dengine.config._schema import Http
from tests.chaos.ground import missing
from tests.support.cluster import ROOT

HTTP = Http()


def seconds(config: str, name: str) -> float:
    """A time-out of a shipped proxy, the longest where it stands twice."""
    found = re.findall(rf"^\s*{name}\s+([\d.]+)s\b", (ROOT / "config" / config).read_text(), re.M)
    return max(map(float, found))


def test_results_outlive_all_copies() -> None:
    idle, late = idempotency.safe_timeouts(HTTP.idle_timeout_ms, HTTP.idempotency_retention_ms)
    sent = idempotency.CLIENT_MS + idempotency.PROXY_MS
    assert (sent + idempotency.HANDSHAKE_MS + late + idempotency.LINK_MS < HTTP.idempotency_retention_ms)
    assert idle == HTTP.idle_timeout_ms, "as configured"
    assert late >= idle + 2000, "whoever pauses for less than that has time for a new leader"
    assert 1000 * sum(2 ** n for n in range(idempotency.HANDSHAKES + 1)) == idempotency.HANDSHAKE_MS


@pytest.mark.parametrize("retention", [20_000, 30_000, 3_600_000])
def test_a_configured_time_is_kept_as_far_as_it_is_safe(retention: int) -> None:
    idle, late = idempotency.safe_timeouts(75_000, retention)
    assert idle <= 75_000
    assert idle < late < retention / 2


def test_nginx_sends_no_copy_later() -> None:
    last = (seconds("nginx.conf", "proxy_next_upstream_timeout")
            + seconds("nginx.conf", "proxy_connect_timeout"))
    assert last * 1000 <= idempotency.PROXY_MS
    assert seconds("nginx.conf", "proxy_read_timeout") * 1000 > HTTP.request_timeout_ms
    kept = re.search(r"upstream nodes \{.*?keepalive_timeout (\d+)s", (
        ROOT / "config/nginx.conf").read_text(), re.S)
    assert kept is not None
    assert int(kept[1]) * 1000 < HTTP.idle_timeout_ms


def test_haproxy_sends_no_copy_later() -> None:
    retries = re.search(r"^\s*retries (\d+)", (ROOT / "config/haproxy.cfg").read_text(), re.M)
    assert retries is not None
    attempt = seconds("haproxy.cfg", "timeout server") + seconds("haproxy.cfg", "timeout connect")
    assert int(retries[1]) * attempt * 1000 <= idempotency.PROXY_MS
    assert seconds("haproxy.cfg", "timeout server") * 1000 > HTTP.request_timeout_ms


def test_the_clients_send_no_copy_later() -> None:
    """One plan for both; tests/client/test_client.py has the call that keeps to it."""
    assert client.REPEAT_S * 1000 <= idempotency.CLIENT_MS
    assert client.Client._steps is AsyncClient._steps


def why_not() -> str:
    """Why this machine cannot show it; "": it can."""
    absent = [p for p in ("nginx", "haproxy") if not shutil.which(p, path="/usr/sbin:/usr/bin")]
    return missing() or (f"not installed: {', '.join(absent)}" if absent else "")


@pytest.mark.long
@pytest.mark.skipif(bool(why := why_not()) and os.environ.get("DENGINE_CI") != "1", reason=why)
def test_a_copy_that_comes_when_its_path_heals(tmp_path: Path) -> None:
    done = subprocess.run(
        ["unshare", "--net", "--mount", "--propagation", "private", sys.executable, "-m",
         "tests.http.cut", str(tmp_path)],
        cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}, text=True, capture_output=True,
        timeout=120.0)
    assert done.returncode == 0, done.stderr + "".join(
        p.read_text()[-2000:] for p in tmp_path.glob("*log*"))
    held = json.loads(done.stdout)
    assert {held[f"{way}1"] for way in ("nginx", "haproxy", "new")} == {"newer"}, "as shipped"
    assert (held["nginx2"], held["new2"]) == ("old", "old"), "without defence: the copies did come"
