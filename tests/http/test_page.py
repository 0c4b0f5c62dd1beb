"""The page of a node: what it says, how it is served, and what a browser makes of it.

The last tests need Chromium (`apt install chromium`); without it they are skipped, or fail where
DENGINE_CI=1 says that it must be there.
"""
import asyncio
import contextlib
import logging
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from dengine import Engine
from dengine._server.http import page
from dengine._server.http.health import CONNECTIONS
from dengine._server.http.page.view import HISTORY_S, SAMPLE_S, History, build_view, quantile
from tests.page.browser import PROGRAM, Browser
from tests.support.cluster import Answer, free_ports, request
from tests.support.engines import run, until

ODD = "<script>alert(1)</script> & <b data-text='x'>"
STATE: dict[str, Any] = {
    "node_id": 2, "cluster_id": "c0ffee", "term": 7, "leader": 1, "commit": 1000, "applied": 990,
    "revision": 900, "keys": 12, "formed": True, "diverged": False, "disk_full": False,
    "recovering": False, "ready": True, "version": "1.2.3", "level": 2, "level_kept_by": [],
    "cluster_name": "shop", "tls": None, "access_required": False,
    "unreached": [], "events": [{"at": 0.0, "what": ODD}],
    "members": [{"id": n, "address": f"10.0.0.{n}:9081", "role": "voter", "promoting": False,
                 "connected": True, "match": None} for n in (1, 2, 3)],
    "disk": {"log_bytes": 3 << 20, "snapshot_bytes": 0, "free_bytes": 5 << 30, "busy_s": 0.0},
    "counters": {"syncs": 10, "sync_us": 5000, "longest_sync_us": 1_500_000, "watches": 0,
                 "writes_in_flight": 0, "writes_waiting": 0, "reads_waiting": 0, "leases": 0}}
AWAY = {"id": 3, "address": "10.0.0.3:9081", "why": "Connection refused", "for_s": 12.0}
TLS = {"mixed": False, "expires_in_s": 90 * 86400, "expiring": []}


def says(**changes: object) -> dict[str, Any]:
    return build_view({**STATE, **changes}, History())


# ------------------------------------------------------------------------------- what it says
def test_a_follower_names_the_leader() -> None:
    said = says()
    assert (said["verdict"], said["mark"], said["troubles"]) == ("Node 1 is the leader", "good", [])
    assert said["standing"] == ("This page is from node 2, a follower in term 7. All 3 members are "
                                "connected.")
    assert (said["lag"], said["rate"], said["free"]) == ("10", "–", "5 GiB")
    assert [row["role"] for row in said["members"]] == ["leader", "voter", "voter"]


@pytest.mark.parametrize(("changes", "verdict", "mark", "trouble"), [
    ({"unreached": [AWAY]}, "Node 1 is the leader", "warn", "Node 3 at 10.0.0.3:9081 has been unreachable "
     "for 12 s: Connection refused."),
    ({"disk_full": True}, "Node 1 is the leader", "bad", "The disk is full"),
    ({"recovering": True}, "Node 1 is the leader", "warn", "its vote does not count"),
    ({"disk": {**STATE["disk"], "busy_s": 3.0}}, "Node 1 is the leader", "warn", "has taken 3 s so far"),
    ({"diverged": True}, "Node 2 must be replaced", "bad", "does not vote"),
    ({"tls": {**TLS, "expiring": [{"file": "n2.crt", "in_s": 86400}]}}, "Node 1 is the leader", "warn",
     "The certificate in n2.crt expires in 24 h."),
    ({"tls": {**TLS, "expiring": [{"file": "ca.crt", "in_s": -5}]}}, "Node 1 is the leader", "warn",
     "The certificate in ca.crt has expired."),
    ({"level": 1, "level_kept_by": [{"id": 3, "why": "runs an older version"}]}, "Node 1 is the leader",
     "warn", "stays at level 1: node 3 runs an older version."),
])
def test_a_trouble_is_said(changes: dict[str, Any], verdict: str, mark: str, trouble: str) -> None:
    said = says(**changes)
    assert (said["verdict"], said["mark"]) == (verdict, mark)
    assert trouble in said["troubles"][0]["trouble"]


def test_without_a_leader_it_says_what_an_election_takes() -> None:
    members = [{**member, "connected": member["id"] == 2} for member in STATE["members"]]
    said = says(leader=0, members=members)
    assert (said["verdict"], said["mark"]) == ("No leader is known", "bad")
    assert "needs 2 of the 3 voters, and this node reaches 1" in said["standing"]
    assert [row["link"] for row in said["members"]] == ["not connected", "this node",
                                                        "not connected"]


def test_before_the_cluster_begins_and_while_the_node_stops() -> None:
    said = says(formed=False, leader=0)
    assert (said["verdict"], said["mark"]) == ("The cluster has not formed yet", "warn")
    assert build_view(STATE, History(), stopping=True)["verdict"] == "Node 2 is stopping"


def test_it_names_the_cluster_and_its_security() -> None:
    assert (says()["name"], says()["security"]) == ("shop", "TLS off, no tokens required")
    assert says(tls=TLS, access_required=True)["security"] == (
        "TLS on, valid for 90 days, tokens required")
    assert says(tls={**TLS, "mixed": True})["security"].startswith("TLS optional")


def test_the_first_look_has_the_last_five_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("time.monotonic", lambda: now)
    past = History()

    def state(writes: int, key: str = "put") -> dict[str, Any]:
        times = {key: {"bounds_s": [0.001, 0.002], "counts": [50, writes, 9], "sum_s": 1.0}}
        counters = {**STATE["counters"], "syncs": writes // 40, "sync_us": writes // 40 * 2000}
        return {**STATE, "commit": writes, "counters": counters, "latency": times}

    for step in range(1000):
        past.add(state(800 * step))
        now += SAMPLE_S
    assert len(past.samples) <= HISTORY_S / SAMPLE_S + 1
    said = build_view(state(800_000), past)
    assert (said["rate"], said["rate_top"], said["median"]) == ("400", "400", "1.5 ms")
    assert {"name": "fsyncs", "value": "10 per second"} in said["disk"]
    assert {"name": "mean fsync", "value": "2 ms"} in said["disk"]
    for name in ("rate_line", "median_line", "most_line"):
        assert re.fullmatch(r"M0\.0,[^M]*L300\.0,[0-9.]+", said[name]), name
    for writes in (800_000, 800_000, 800_000, 800_800):         # a pause is a gap
        past.add(state(writes))
        now += SAMPLE_S
    said = build_view(state(800_800), past)
    assert (said["median_line"].count("M"), said["rate_line"].count("M")) == (2, 1)
    for _ in range(200):
        past.add(state(800_800))
        now += SAMPLE_S
    said = build_view(state(800_800), past)
    assert (said["rate"], said["latencies"], said["idle"]) == ("0", [], "no writes")
    past = History()
    past.add(state(0, "sync"))
    now += SAMPLE_S
    assert build_view(state(40, "sync"), past)["latency_of"] == "Log fsync latency"


def test_a_quantile() -> None:
    bounds = [0.001, 0.01, 0.1]
    assert quantile(bounds, [0, 0, 0, 0], 0.5) == "–"
    assert quantile(bounds, [100, 0, 0, 0], 0.5) == "0.5 ms"
    assert quantile(bounds, [50, 50, 0, 0], 0.99) == "9.8 ms"
    assert quantile(bounds, [0, 0, 0, 5], 0.5) == "over 100 ms"


# ------------------------------------------------------------------------------ how it is served
@asynccontextmanager
async def served(root: Path, port: int = 0) -> AsyncIterator[tuple[Engine, int]]:
    """A node, with something to say."""
    port = port or free_ports(1)[0]
    async with Engine.open(root / "n", health_port=port) as engine:
        await engine.put("k", "v")
        assert engine._node is not None
        engine._node.diagnostics.report(logging.WARNING, ODD)
        yield engine, port


async def get(port: int, path: str) -> Answer:
    return await asyncio.to_thread(request, port, "GET", path)


def test_the_first_state_is_in_the_page_and_nothing_else_runs_in_it(tmp_path: Path) -> None:
    async def main() -> None:
        async with served(tmp_path) as (_, port):
            answer = await get(port, "/")
            text = answer.body.decode()
            assert '<h1 id="verdict" data-text="verdict">Node 1 is the leader</h1>' in text
            assert len(re.findall(r'<path [^>]* d="M[0-9]', text)) == 3
            assert "TLS off, no tokens required" in text
            assert "&lt;script&gt;alert(1)&lt;/script&gt; &amp; &lt;b data-text=&#x27;x" in text
            assert not re.search(r"<script>|<style|\son\w+=|\sstyle=|https?:", text)
            assert "default-src 'none'; script-src 'self'" in answer.headers[
                "Content-Security-Policy"]
            for name in re.findall(r'(?:src|href)="([^"]+)"', text):
                assert (await get(port, f"/{name.removeprefix('./')}")).status == 200, name
            for path in ("/page/", "/page/page.html", "/page/__init__.py", "/page/x/page.css",
                         "/page/../page.js", "/x"):
                assert (await get(port, path)).status == 404, path

    run(main())


async def stream(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /page/live HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b" 200 " in await reader.readline()
    return reader, writer


def test_who_looks_keeps_no_check_out_and_costs_nothing_afterwards(tmp_path: Path) -> None:
    async def main() -> None:
        async with served(tmp_path) as (engine, port):
            looks = [await stream(port) for _ in range(page.MAX_STREAMS)]
            for reader, _ in looks:
                assert await reader.readuntil(b'"verdict":"Node 1 is the leader"')
            one_more = await get(port, "/page/live")        # it ends, and says when to ask again
            assert one_more.body.startswith(b"retry: 5000\nevent: pace\ndata: 5\n\ndata: {")
            idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS)]
            assert (await get(port, "/ready")).status == 200
            assert await looks[0][0].readuntil(b'"verdict":"Node 1 is the leader"')     # a second later
            for _, writer in (*idle, *looks):
                writer.close()
            checks = engine._engine_thread._health_server
            assert checks is not None
            await until("they have gone", lambda: checks.health.page.open == 0)

    run(main())


def test_a_stream_ends_with_its_node(tmp_path: Path) -> None:
    async def main() -> None:
        async with served(tmp_path) as (_, port):
            reader, writer = await stream(port)
        with contextlib.suppress(ConnectionError):
            await reader.read()
        writer.close()

    run(main())


# ----------------------------------------------------------------------- what a browser makes of it
LINK = "document.getElementById('link').textContent"
TEXT = "document.querySelector('main').innerText"
DRAWN = "[...document.querySelectorAll('.plot path')].every((path) => path.getTotalLength() > 0)"


@pytest.mark.skipif(not PROGRAM and os.environ.get("DENGINE_CI") != "1",
                    reason="chromium is not installed")
def test_a_page_is_live_until_the_node_is_gone_and_again_when_it_is_back(tmp_path: Path) -> None:
    def look(port: int) -> Any:
        still = browser.open(f"http://127.0.0.1:{port}/", script=False)
        assert "Without JavaScript this page does not update." in still.run(TEXT)
        assert re.search(r"keys\s+1\b", still.run(TEXT))
        assert still.run(DRAWN)
        tab = browser.open(f"http://127.0.0.1:{port}/", width=390)
        first = tab.run("document.querySelector('.verdict').outerHTML")
        tab.until(f"{LINK} == 'Live' && {DRAWN}")
        assert tab.run("document.querySelector('.verdict').outerHTML") == first
        assert ODD in tab.run(TEXT)
        assert tab.run("document.documentElement.scrollWidth") == 390
        assert tab.errors() == []
        quiet = browser.open(f"http://127.0.0.1:{port}/", still=True)
        quiet.until(DRAWN)
        assert quiet.run("document.querySelector('.plot svg').getClientRects().length") == 0
        assert tab.run("document.querySelector('.plot svg').getClientRects().length") == 1
        return tab

    async def main() -> None:
        async with served(tmp_path) as (engine, port):
            tab = await asyncio.to_thread(look, port)
            await engine.put("one", "more")
            await asyncio.to_thread(tab.until, f"/keys\\s+2/.test({TEXT})")
        await asyncio.to_thread(tab.until, f"{LINK} == 'Connection lost'")
        assert "last update" in tab.run("document.getElementById('heard').textContent")
        async with served(tmp_path, port):
            await asyncio.to_thread(tab.until, f"{LINK} == 'Live'")

    with Browser() as browser:
        run(main())
