"""Leases and keys with a time to live as users meet them: Store, Engine, HTTP and both clients."""
# ruff: noqa: PT012 - the end of a `with` raises, and what comes before must not
from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import dengine
from dengine import AsyncClient, Client, Engine, Store
from dengine._core.calls import leases as calls
from dengine._model.arguments import MAX_TTL_S
from dengine._recipes.async_leases import AsyncLease, AsyncRenewer
from dengine._recipes.leases import ENDED, SAFE_FRACTION, now
from dengine.cli import root
from dengine.errors import LeaseLostError, RequestError
from tests.support.cluster import ROOT, Cluster, eventually, request
from tests.support.engines import run, until

WAIT_S = 10.0
EXIT = """
import dengine, sys
s = dengine.open(sys.argv[1])
s.put("k", "v", ttl=60)
lease = s.lease().__enter__()
s.put("l", "v", lease=lease)
"""


def threads() -> list[str]:
    """Those of leases and of time: other threads may belong to the fixtures of other tests."""
    return [t.name for t in threading.enumerate() if t.name in ("dengine-leases", "dengine-time")]


@pytest.fixture
def store(tmp_path: Path) -> Any:
    with dengine.open(tmp_path / "s", strategy="MemFirst") as opened:
        yield opened
    assert not threads()


# --------------------------------------------------------------------------------------- Store
def test_the_keys_of_a_lease_go_with_it(store: Store) -> None:
    store["stays"] = b"v"
    with store.lease() as lease:
        store.put("a", "1", lease=lease)
        store.put("b", "2", lease=lease)
        store.put("b", "3")                     # takes it off
        assert lease.keys() == [b"a"]
        found = store.item("a")
        assert found == (b"1", 2, 2, 1, lease.id, found and found.remaining)
        assert 9 < ((found and found.remaining) or 0) <= 10
        before = store.revision
    assert dict(store.items()) == {b"b": b"3", b"stays": b"v"}
    assert store.revision == before + 1
    assert store.item("b") == (b"3", 3, 4, 2, None, None)
    assert store.item("a") is None
    with pytest.raises(LeaseLostError, match="released by its holder"):
        store.put("c", "1", lease=lease)


def test_a_key_goes_when_its_time_is_over(store: Store) -> None:
    """Though nobody writes; then no thread is left."""
    begun = time.monotonic()
    store.put("k", "v", ttl=0.3)
    assert threads() == ["dengine-time"]
    assert b"k" in store
    eventually("the key goes", lambda: "k" not in store, WAIT_S)
    assert 0.3 <= time.monotonic() - begun < 2.3
    eventually("its thread ends", lambda: not threads(), WAIT_S)
    store.put("k", "v", ttl=0.1)
    eventually("another one came", lambda: "k" not in store, WAIT_S)


def test_time_does_not_count_while_a_store_is_closed(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=0.4)
    time.sleep(0.5)
    with dengine.open(tmp_path / "s") as s:
        assert "k" in s
        eventually("the key goes", lambda: "k" not in s, WAIT_S)


def test_a_backup_has_its_leases(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=60)
        file = s.snapshot()
        done = CliRunner().invoke(root, ["restore", file, str(tmp_path / "r")])
        assert done.exit_code == 0, done.output
    done = CliRunner().invoke(root, ["recover", str(tmp_path / "s"), str(tmp_path / "n"), "--yes"])
    assert done.exit_code == 0, done.output
    for copy in ("r", "n"):
        with dengine.open(tmp_path / copy) as s:
            found = s.item("k")
            assert found is not None
            assert 50 < (found.remaining or 0) <= 60


@pytest.mark.parametrize("leases_before", [0, 1])
def test_a_restored_store_gives_no_id_of_a_lease_again(tmp_path: Path, leases_before: int) -> None:
    """Programs may still hold the leases that were made after the backup."""
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=60 if leases_before else None)
        file = s.snapshot()
        done = CliRunner().invoke(root, ["restore", file, str(tmp_path / "r")])
        assert done.exit_code == 0, done.output
        with s.lease(60) as old, dengine.open(tmp_path / "r") as r, r.lease(60) as new:
            assert new.id > old.id


def test_the_longest_time_survives_a_snapshot(tmp_path: Path) -> None:
    """What may be written may be read again."""
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=MAX_TTL_S)
        s.snapshot()
    with dengine.open(tmp_path / "s") as s:
        found = s.item("k")
        assert found is not None
        assert found.remaining == pytest.approx(MAX_TTL_S, abs=60)


@pytest.mark.parametrize("id", [2**52, 2**63])
def test_an_id_that_may_be_given_to_another_lease_is_refused(store: Store, id: int) -> None:
    before = store.revision
    with pytest.raises(RequestError, match="choose another"):
        calls.grant_sync(store, 1000, id)
    assert store.revision == before


def test_a_lease_belongs_to_its_process(store: Store) -> None:
    with store.lease() as lease:
        store.put("k", "v", lease=lease)
        child = os.fork()
        if child == 0:
            os._exit(0 if lease.lost else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert not lease.lost
        assert "k" in store


def test_a_process_ends_while_it_holds_leases(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-W", "error", "-c", EXIT, str(tmp_path / "s")],
                          cwd=ROOT, capture_output=True, text=True, timeout=20)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_a_closed_store_loses_its_leases(tmp_path: Path) -> None:
    s = dengine.open(tmp_path / "s", strategy="MemFirst")
    with pytest.raises(LeaseLostError, match="closed"), s.lease(1) as lease:
        s.close()
        eventually("it is lost", lambda: lease.lost, WAIT_S)


def test_a_time_that_is_none_is_refused(store: Store) -> None:
    for ttl in (0, -1, 0.5, 2e9, float("nan"), float("inf"), "10", None, True):
        with pytest.raises(RequestError, match="ttl must be a number"):
            store.lease(ttl)                    # type: ignore[arg-type]
    with pytest.raises(RuntimeError, match="use `with`"):
        print(store.lease().id)


# --------------------------------------------------------------------------------------- Engine
def test_a_body_whose_lease_is_lost_is_cancelled(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            async with e.lease(1) as lease:
                await e.put("k", "v", lease=lease)
                assert await lease.keys() == [b"k"]
                assert (await e.item("k") or ())[4] == lease.id
            assert await e.get("k") is None
            with pytest.raises(LeaseLostError, match="expired or was revoked"):
                async with e.lease(1) as lease:
                    await calls.revoke(e, lease.id)
                    await asyncio.sleep(60)
            with pytest.raises(LeaseLostError):
                async with e.lease(1) as lease:
                    lease._lose("it is over")
                    for _ in range(2):      # its timer and its renewer see it in one moment
                        lease._check_lost()
                    await asyncio.sleep(60)
            task = asyncio.create_task(hold(e))
            await until("it is held", lambda: e._renewers)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    async def hold(e: Engine) -> None:
        async with e.lease():
            await asyncio.sleep(60)

    run(main())


class Nodes:
    """They answer a renewal once they have ended the second lease, and say that they did so later.
    `slow`: they end it when its time is over."""

    def __init__(self, slow: bool) -> None:
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self.slow, self.leases = slow, [AsyncLease(self, 10, None), AsyncLease(self, 1, None)]
        self.granted = 0
        self.asked, self.ended = asyncio.Event(), asyncio.Event()

    async def _grant(self, ttl: float, within_s: float | None) -> int:
        self.granted += 1
        return self.granted

    async def _renew(self, ids: Collection[int], within_s: float) -> Collection[int]:
        self.asked.set()
        await self.ended.wait()
        return [2]

    async def _revoke(self, id: int, within_s: float | None) -> bool:
        if self.slow:
            await until("its time is over", lambda: self.leases[1].lost)
        self.ended.set()
        for _ in range(10):                     # turns of the loop, in which the renewal is heard
            await asyncio.sleep(0)
        return True

    async def _keys_of(self, id: int, within_s: float | None) -> list[bytes]:
        return []


@pytest.mark.parametrize("how", ["at the end", "late", "by hand"])
def test_the_end_of_a_lease_is_not_taken_for_its_loss(how: str) -> None:
    """By a renewal that was under way, while another lease is held: nobody is cancelled."""
    async def main() -> None:
        nodes = Nodes(slow=how == "late")
        async with nodes.leases[0] as other, nodes.leases[1] as lease:
            await nodes.asked.wait()
            if how == "by hand":
                await lease.revoke()
        assert other.why == ENDED

    run(main())


def test_a_lease_that_is_granted_too_late_is_lost() -> None:
    """A node counted from any moment after it was asked."""
    class Late(Nodes):
        async def _grant(self, ttl: float, within_s: float | None) -> int:
            end = now() + SAFE_FRACTION * ttl
            await until("it is too late", lambda: now() > end)
            return await super()._grant(ttl, within_s)

    async def main() -> None:
        with pytest.raises(LeaseLostError, match="it was not renewed"):
            async with AsyncLease(Late(slow=False), 1, None):
                await asyncio.sleep(60)

    run(main())


# --------------------------------------------------------------------------------------- HTTP
BAD = {
    ("POST", "/leases", b""): "The body is not valid JSON",
    ("POST", "/leases", b'{"ttl": 0}'): "The ttl must be a number",
    ("POST", "/leases", b'{"ttl": "10"}'): "The ttl must be a number",
    ("POST", "/leases", b'{"ttl": 10, "id": 5}'): "The body must be",
    ("POST", "/leases?ttl=10", b'{"ttl": 10}'): "Unknown parameter ttl",
    ("POST", "/leases/renew", b'{"ids": 5}'): "Ids must be a list",
    ("POST", "/leases/renew", b'{"ids": [0]}'): "Ids must be a list",
    ("GET", "/leases/first", b""): "Invalid lease ID first",
    ("GET", "/leases?limit=x", b""): "limit=x must be a number",
    ("GET", "/item/", b""): "Key must not be empty",
}


def test_leases_over_http(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        cluster.wait_leader()
        port = cluster.nodes[1].http
        url = f"http://127.0.0.1:{port}"

        def ask(method: str, path: str, body: bytes = b"", status: int = 200,
                **headers: str) -> Any:
            answer = request(port, method, path, body, headers)
            assert answer.status == status, answer.body
            return answer.json

        once = {"Idempotency-Key": "once"}
        made = ask("POST", "/leases", b'{"ttl": 20}', **once)
        assert made == {"id": 2**52, "ttl": 20, "remaining": 20, "keys": []}
        assert ask("POST", "/leases", b'{"ttl": 20}', **once) == made
        path = f"/leases/{made['id']}"
        ask("PUT", f"/kv/a%FF?lease={made['id']}", b"v")
        assert ask("GET", path)["keys"] == [{"base64": "Yf8="}]
        assert ask("GET", "/item/a%FF")["lease"] == made["id"]
        assert ask("GET", "/item/b", status=404)["code"] == "key_not_found"
        assert ask("POST", "/leases/renew", b'{"ids": [%d.0, 5]}' % made["id"]) == {
            "renewed": 1, "gone": [5]}
        for (method, target, body), why in BAD.items():
            assert why in ask(method, target, body, 400)["detail"], target
        assert ask("GET", "/leases/renew", status=405)["code"] == "method_not_allowed"
        assert ask("DELETE", path) == {"ended": True}
        assert ask("DELETE", path) == {"ended": False}
        assert ask("GET", path, status=404)["code"] == "lease_not_found"
        with Client(url) as c:
            with c.lease(1) as lease:
                c.put("k", "v", lease=lease)
                time.sleep(1.2)
                assert lease.keys() == [b"k"]
                found = c.item("k")
                assert found is not None
                assert found[:5] == (b"v", found[1], found[1], 1, lease.id)
            assert c.item("k") is None
        eventually("its thread ends", lambda: not threads(), WAIT_S)
        run(held_by_a_task(url))
        on_the_command_line(url)


async def held_by_a_task(url: str) -> None:
    async with AsyncClient(url) as c:
        async with c.lease(1) as lease:
            await c.put("k", "v", lease=lease)
            assert await lease.keys() == [b"k"]
        assert await c.item("k") is None
        with pytest.raises(LeaseLostError):
            async with c.lease(1) as lease:
                await lease.revoke()
                await c.put("k", "v", lease=lease)


def on_the_command_line(url: str) -> None:
    def dengine(*arguments: object, status: int = 0) -> str:
        done = CliRunner().invoke(root, ["lease", *map(str, arguments), "--endpoint", url])
        assert done.exit_code == status, done.output
        return done.output.strip()

    ids = [int(dengine("grant", 60)) for _ in range(2)]
    with Client(url) as c:
        c.put("k", "v", lease=ids[0])
    assert dengine("keys", ids[0]) == "k"
    dengine("renew", *ids)
    rows = [json.loads(line) for line in dengine("list", "--json").splitlines()]
    assert [(row["id"], row["count"]) for row in rows] == [(ids[0], 1), (ids[1], 0)]
    assert "60 s" in dengine("list")
    dengine("end", ids[0])
    assert "no such lease" in dengine("end", ids[0], status=1)
    assert "no such lease" in dengine("renew", *ids, status=1)
    assert "no such lease" in dengine("keys", ids[0], status=1)
