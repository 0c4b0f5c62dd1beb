"""The status page: its content, how it is served, and how it behaves in a browser."""

import asyncio
import logging
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from dengine import Engine
from dengine._server.http.page.view import HISTORY_S, SAMPLE_S, History, build_view, quantile
from tests.contract.blocking import Blocking, loop_in_thread
from tests.page.browser import WAIT_S, chromium, errors_of, needs_chromium
from tests.support.cluster import Answer, eventually, free_ports, request
from tests.support.engines import run

MARKUP = "<script>alert(1)</script> & <b data-text='x'>"
STATE: dict[str, Any] = {
    "node_id": 2,
    "cluster_id": "c0ffee",
    "term": 7,
    "leader": 1,
    "commit": 1000,
    "applied": 990,
    "revision": 900,
    "keys": 12,
    "data_bytes": 3 << 30,
    "memory_bytes": 3500 << 20,
    "memory_limit_bytes": 8 << 30,
    "snapshot_transfers": [],
    "formed": True,
    "diverged": False,
    "disk_full": False,
    "memory_full": False,
    "idempotency_full": False,
    "unavailable": None,
    "recovering": False,
    "ready": True,
    "version": "1.2.3",
    "level": 2,
    "cluster_name": "shop",
    "tls": None,
    "access_required": False,
    "recent_refusals": [],
    "unreached": [],
    "events": [{"at": 0.0, "what": MARKUP}],
    "members": [
        {
            "id": n,
            "address": f"10.0.0.{n}:9081",
            "role": "voter",
            "promoting": False,
            "connected": True,
            "match": None,
        }
        for n in (1, 2, 3)
    ],
    "disk": {"log_bytes": 3 << 20, "snapshot_bytes": 0, "free_bytes": 5 << 30, "busy_s": 0.0},
    "counters": {
        "syncs": 10,
        "sync_us": 5000,
        "longest_sync_us": 1_500_000,
        "watches": 0,
        "writes_in_flight": 0,
        "writes_waiting": 0,
        "reads_waiting": 0,
        "leases": 0,
    },
}
UNREACHABLE = {"id": 3, "address": "10.0.0.3:9081", "why": "Connection refused", "for_s": 12.0}
TLS = {"mixed": False, "expires_in_s": 90 * 86400, "expiring": []}
LEADER = "Node 1 is the leader"


def view_with(**changes: object) -> dict[str, Any]:
    return build_view({**STATE, **changes}, History())


# ----------------------------------------------------------------------------------------- content
def test_follower_names_the_leader() -> None:
    view = view_with()
    assert (view["verdict"], view["mark"], view["troubles"]) == ("Node 1 is the leader", "good", [])
    for fact in ("node 2", "follower", "term 7", "All 3 members"):
        assert fact in view["standing"]
    assert (view["lag"], view["rate"], view["free"]) == ("10", "–", "5 GiB")
    assert [row["role"] for row in view["members"]] == ["leader", "voter", "voter"]
    facts = {row["name"]: row["value"] for row in view["facts"]}
    assert (facts["data"], facts["memory"]) == ("3 GiB", "3.4 GiB of 8 GiB")


@pytest.mark.parametrize(
    ("changes", "verdict", "mark", "trouble"),
    [
        (
            {"unreached": [UNREACHABLE]},
            LEADER,
            "warn",
            "10.0.0.3:9081 for 12 s: Connection refused",
        ),
        ({"disk_full": True}, LEADER, "bad", "The disk of node 2 is full"),
        (
            {"unavailable": "its disk is full", "disk_full": True},
            "Node 2 is unavailable because its disk is full",
            "bad",
            "The disk of node 2 is full",
        ),
        (
            {
                "formed": False,
                "snapshot_transfers": [{"from": 1, "to": 2, "bytes": 2048, "total_bytes": 2048}],
            },
            "Node 2 is catching up",
            "warn",
            "Node 2 is loading a snapshot of 2 KiB from node 1",
        ),
        ({"memory_full": True}, LEADER, "bad", "The memory of node 2 is full"),
        ({"idempotency_full": True}, LEADER, "bad", "more idempotency results"),
        ({"recent_refusals": ["too_many_watches"]}, LEADER, "warn", "with too_many_watches"),
        ({"recovering": True}, LEADER, "warn", "its vote counts only if"),
        ({"disk": {**STATE["disk"], "busy_s": 3.0}}, LEADER, "warn", "has taken 3 s so far"),
        ({"diverged": True}, "Node 2 must be replaced", "bad", "nor votes"),
        (
            {"tls": {**TLS, "expiring": [{"file": "n2.crt", "in_s": 86400}]}},
            LEADER,
            "warn",
            "n2.crt of node 2 expires in 24 h",
        ),
        (
            {"tls": {**TLS, "expiring": [{"file": "ca.crt", "in_s": -5}]}},
            LEADER,
            "warn",
            "ca.crt of node 2 has expired",
        ),
    ],
)
def test_problem_is_shown(changes: dict[str, Any], verdict: str, mark: str, trouble: str) -> None:
    view = view_with(**changes)
    assert (view["verdict"], view["mark"]) == (verdict, mark)
    assert trouble in view["troubles"][0]["trouble"]


def test_page_without_a_leader_shows_the_required_quorum() -> None:
    members = [{**member, "connected": member["id"] == 2} for member in STATE["members"]]
    view = view_with(leader=0, members=members)
    assert (view["verdict"], view["mark"]) == (
        "Node 2 takes no writes, because it has no leader",
        "bad",
    )
    assert "needs 2 of the 3 voters, and node 2 reaches 1; start" in view["troubles"][0]["trouble"]
    assert [row["link"] for row in view["members"]] == [
        "not connected",
        "this node",
        "not connected",
    ]


def test_verdict_before_formation_and_during_shutdown() -> None:
    view = view_with(formed=False, leader=0)
    assert (view["verdict"], view["mark"]) == ("The cluster has not formed yet", "warn")
    assert build_view(STATE, History(), stopping=True)["verdict"] == "Node 2 is stopping"


def test_learner_is_not_called_a_follower() -> None:
    members = [each | {"role": "learner"} if each["id"] == 2 else each for each in STATE["members"]]
    assert "a learner in term 7" in view_with(members=members)["standing"]


def test_page_shows_cluster_name_and_security() -> None:
    assert (view_with()["name"], view_with()["security"]) == ("shop", "TLS off, no tokens required")
    assert view_with(tls=TLS, access_required=True)["security"] == (
        "TLS on, valid for 90 days, tokens required"
    )
    assert view_with(tls={**TLS, "mixed": True})["security"].startswith("TLS optional")


def test_initial_view_covers_the_last_five_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("time.monotonic", lambda: now)
    history = History()

    def state(writes: int, key: str = "put") -> dict[str, Any]:
        times = {key: {"bounds_s": [0.001, 0.002], "counts": [50, writes, 9], "sum_s": 1.0}}
        counters = {**STATE["counters"], "syncs": writes // 40, "sync_us": writes // 40 * 2000}
        return {**STATE, "commit": writes, "counters": counters, "latency": times}

    for step in range(1000):
        history.add(state(800 * step))
        now += SAMPLE_S
    assert len(history.samples) <= HISTORY_S / SAMPLE_S + 1
    view = build_view(state(800_000), history)
    assert (view["rate"], view["rate_top"], view["median"]) == ("400", "400", "1.5 ms")
    assert {"name": "fsyncs", "value": "10 per second"} in view["disk"]
    assert {"name": "mean fsync", "value": "2 ms"} in view["disk"]
    for name in ("rate_line", "median_line", "most_line"):
        assert re.fullmatch(r"M0\.0,[^M]*L300\.0,[0-9.]+", view[name]), name
    for writes in (800_000, 800_000, 800_000, 800_800):  # an idle period leaves a gap
        history.add(state(writes))
        now += SAMPLE_S
    view = build_view(state(800_800), history)
    assert (view["median_line"].count("M"), view["rate_line"].count("M")) == (2, 1)
    for _ in range(200):
        history.add(state(800_800))
        now += SAMPLE_S
    view = build_view(state(800_800), history)
    assert (view["rate"], view["latencies"], view["idle"]) == ("0", [], "no writes")
    history = History()
    history.add(state(0, "sync"))
    now += SAMPLE_S
    assert build_view(state(40, "sync"), history)["latency_of"] == "Log fsync latency"


def test_quantile() -> None:
    bounds = [0.001, 0.01, 0.1]
    assert quantile(bounds, [0, 0, 0, 0], 0.5) == "–"
    assert quantile(bounds, [100, 0, 0, 0], 0.5) == "0.5 ms"
    assert quantile(bounds, [50, 50, 0, 0], 0.99) == "9.8 ms"
    assert quantile(bounds, [0, 0, 0, 5], 0.5) == "over 100 ms"


# ----------------------------------------------------------------------------------------- serving
@asynccontextmanager
async def served(root: Path) -> AsyncIterator[tuple[Engine, int]]:
    """Yield an engine that has one key and one logged event, and its health port."""
    [port] = free_ports(1)
    async with Engine.open(root / "n", health_port=port) as engine:
        await engine.put("k", "v")
        assert engine._node is not None
        engine._node.diagnostics.report(logging.WARNING, MARKUP)
        yield engine, port


async def get(port: int, path: str) -> Answer:
    return await asyncio.to_thread(request, port, "GET", path)


def test_initial_state_is_rendered_and_escaped(tmp_path: Path) -> None:
    async def main() -> None:
        async with served(tmp_path) as (_, port):
            response = await get(port, "/")
            text = response.body.decode()
            assert '<h1 id="verdict" data-text="verdict">Node 1 is the leader</h1>' in text
            assert len(re.findall(r'<path [^>]* d="M[0-9]', text)) == 3
            assert "TLS off, no tokens required" in text
            assert "&lt;script&gt;alert(1)&lt;/script&gt; &amp; &lt;b data-text=&#x27;x" in text
            assert not re.search(r"<script>|<style|\son\w+=|\sstyle=|https?:", text)
            assert (
                "default-src 'none'; script-src 'self'"
                in response.headers["Content-Security-Policy"]
            )
            for name in re.findall(r'(?:src|href)="([^"]+)"', text):
                assert (await get(port, f"/{name.removeprefix('./')}")).status == 200, name
            for path in (
                "/page/",
                "/page/page.html",
                "/page/__init__.py",
                "/page/x/page.css",
                "/page/../page.js",
                "/x",
            ):
                assert (await get(port, path)).status == 404, path

    run(main())


# ------------------------------------------------------------------------------------ in a browser
PHONE = {"viewport": {"width": 390, "height": 800}, "is_mobile": True}
DRAWN = "[...document.querySelectorAll('.plot path')].every((path) => path.getTotalLength() > 0)"


@needs_chromium
def test_page_updates_live_and_reconnects_after_a_restart(tmp_path: Path) -> None:
    from playwright.sync_api import Page, expect

    def visit(**options: Any) -> Page:
        tab = browser.new_page(**options)
        tab.goto(f"http://127.0.0.1:{port}/")
        return tab

    [port] = free_ports(1)
    with loop_in_thread() as loop, chromium() as browser:
        with Blocking(Engine.open(tmp_path, health_port=port), loop) as engine:
            engine.put("k", "v")
            engine._node.diagnostics.report(logging.WARNING, MARKUP)
            still = visit(java_script_enabled=False)
            assert "Without JavaScript this page does not update." in still.inner_text("main")
            assert re.search(r"keys\s+1\b", still.inner_text("main"))
            assert still.evaluate(DRAWN)

            tab = visit(**PHONE)
            link, verdict = tab.locator("#link"), "document.querySelector('.verdict').outerHTML"
            first = tab.evaluate(verdict)
            expect(link).to_have_text("Live")
            eventually("the charts are drawn", lambda: tab.evaluate(DRAWN), WAIT_S)
            assert tab.evaluate(verdict) == first
            assert MARKUP in tab.inner_text("main")
            assert tab.evaluate("document.documentElement.scrollWidth") == 390
            assert errors_of(tab) == []
            expect(tab.locator(".plot svg").first).to_be_visible()
            quiet = visit(reduced_motion="reduce")
            eventually("its charts are drawn", lambda: quiet.evaluate(DRAWN), WAIT_S)
            assert quiet.locator(".plot svg").first.is_hidden()
            tab.emulate_media(reduced_motion="reduce")
            expect(tab.locator(".plot svg").first).to_be_hidden()

            engine.put("one", "more")
            expect(tab.locator("main")).to_contain_text(
                re.compile(r"keys\s+2"), use_inner_text=True
            )
        expect(link).to_have_text("Connection lost")
        expect(tab.locator("#heard")).to_contain_text("last update")
        with Blocking(Engine.open(tmp_path, health_port=port), loop):
            expect(link).to_have_text("Live")
