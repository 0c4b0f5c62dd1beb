"""Leases and keys with a TTL, through Store, Engine, HTTP, both clients and the CLI."""

# ruff: noqa: PT012 - only leaving the `with` block may raise
from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import AsyncClient, Client, Engine, Store
from dengine._api.leases.state import ENDED, SAFE_FRACTION, now
from dengine._api.leases.tasks import AsyncLease, AsyncRenewer
from dengine._core.calls import leases as calls
from dengine._model.arguments import MAX_TTL_S
from dengine.errors import LeaseLostError, RequestError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import ROOT, Cluster, eventually, request
from tests.support.engines import run, until
from tests.support.leaks import new_threads

WAIT_S = 10.0
EXIT = """
import dengine, sys
s = dengine.open(sys.argv[1])
s.put("k", "v", ttl=60)
lease = s.lease().__enter__()
s.put("l", "v", lease=lease)
"""


@pytest.fixture
def store(tmp_path: Path) -> Any:
    threads = new_threads()
    with dengine.open(tmp_path / "s", strategy="MemFirst") as opened:
        yield opened
    assert not threads()


# --------------------------------------------------------------------------------------- Store
def test_keys_attach_to_and_detach_from_a_lease(store: Store) -> None:
    store["stays"] = b"v"
    with store.lease() as lease:
        store.put("a", "1", lease=lease)
        store.put("b", "2", lease=lease)
        store.put("b", "3")  # detaches the key from the lease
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


@pytest.mark.timing
@pytest.mark.long
def test_key_expires_after_its_ttl(store: Store) -> None:
    """The key expires without further writes, and the timer thread then exits."""
    started, threads = time.monotonic(), new_threads()
    store.put("k", "v", ttl=0.3)
    assert threads() == ["dengine-time"]
    assert b"k" in store
    eventually("the key expires", lambda: "k" not in store, WAIT_S)
    assert 0.3 <= time.monotonic() - started < 2.3
    eventually("the timer thread exits", lambda: not threads(), WAIT_S)
    store.put("k", "v", ttl=0.1)
    eventually("a new timer thread expires the key", lambda: "k" not in store, WAIT_S)


@pytest.mark.long
def test_short_ttl_survives_downtime_that_is_not_counted(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", count_downtime=False) as s:
        s.put("k", "v", ttl=0.4)
    time.sleep(0.5)
    with dengine.open(tmp_path / "s") as s:
        assert "k" in s
        eventually("the key expires", lambda: "k" not in s, WAIT_S)


def test_restore_and_recover_keep_ttls(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=60)
        file = s.snapshot()
        cli("restore", file, tmp_path / "r", status=0)
    cli("recover", tmp_path / "s", tmp_path / "n", "--yes", status=0)
    for copy in ("r", "n"):
        with dengine.open(tmp_path / copy) as s:
            found = s.item("k")
            assert found is not None
            assert 50 < (found.remaining or 0) <= 60


@pytest.mark.parametrize("leases_before", [0, 1])
def test_restored_store_does_not_reuse_lease_ids(tmp_path: Path, leases_before: int) -> None:
    """Programs may still hold leases that were granted after the backup."""
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=60 if leases_before else None)
        file = s.snapshot()
        cli("restore", file, tmp_path / "r", status=0)
        with s.lease(60) as old, dengine.open(tmp_path / "r") as r, r.lease(60) as new:
            assert new.id > old.id


def test_maximum_ttl_survives_a_snapshot(tmp_path: Path) -> None:
    """The snapshot loader must accept every TTL that a write accepts."""
    with dengine.open(tmp_path / "s") as s:
        s.put("k", "v", ttl=MAX_TTL_S)
        s.snapshot()
    with dengine.open(tmp_path / "s") as s:
        found = s.item("k")
        assert found is not None
        assert found.remaining == pytest.approx(MAX_TTL_S, abs=60)


@pytest.mark.parametrize("id", [2**52, 2**63])
def test_lease_id_in_the_automatic_range_is_rejected(store: Store, id: int) -> None:
    before = store.revision
    with pytest.raises(RequestError, match=f"lease ID {id} is reserved.*choose another"):
        calls.grant_sync(store, 1000, id)
    assert store.revision == before


def test_forked_child_does_not_inherit_a_lease(store: Store) -> None:
    with store.lease() as lease:
        store.put("k", "v", lease=lease)
        child = os.fork()
        if child == 0:
            os._exit(0 if lease.lost else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert not lease.lost
        assert "k" in store


def test_process_exits_cleanly_while_holding_leases(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", EXIT, str(tmp_path / "s")],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=20,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.long
def test_closed_store_loses_its_leases(tmp_path: Path) -> None:
    s = dengine.open(tmp_path / "s", strategy="MemFirst")
    with pytest.raises(LeaseLostError, match="closed"), s.lease(1) as lease:
        s.close()
        eventually("the lease is lost", lambda: lease.lost, WAIT_S)


def test_invalid_ttl_and_use_outside_with(store: Store) -> None:
    for ttl in (0, -1, 0.5, 2e9, float("nan"), float("inf"), "10", None, True):
        with pytest.raises(RequestError, match="ttl must be a number"):
            store.lease(ttl)  # type: ignore[arg-type]
    with pytest.raises(RuntimeError, match="not held; use `with`"):
        print(store.lease().id)


# --------------------------------------------------------------------------------------- Engine
@pytest.mark.long
def test_body_is_cancelled_when_its_lease_is_lost(tmp_path: Path) -> None:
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
                    await asyncio.Event().wait()
            with pytest.raises(LeaseLostError):
                async with e.lease(1) as lease:
                    lease._lose("the test expired it")
                    for _ in range(2):  # the timer and the renewer notice at the same time
                        lease._check_lost()
                    await asyncio.Event().wait()
            task = asyncio.create_task(hold(e))
            await until("the lease is held", lambda: e._renewers)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    async def hold(e: Engine) -> None:
        async with e.lease():
            await asyncio.Event().wait()

    run(main())


class FakeCluster:
    """A fake cluster that delays a renewal until the second lease is revoked, and responds to the
    renewal before the revocation. With `slow`, it revokes only after that lease has run out."""

    def __init__(self, slow: bool) -> None:
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self.slow, self.leases = slow, [AsyncLease(self, 10, None), AsyncLease(self, 1, None)]
        self.granted = 0
        self.renewing, self.ended = asyncio.Event(), asyncio.Event()

    async def _grant(self, ttl: float, timeout_s: float | None) -> int:
        self.granted += 1
        return self.granted

    async def _renew(self, ids: Collection[int], timeout_s: float) -> Collection[int]:
        self.renewing.set()
        await self.ended.wait()
        return [2]

    async def _revoke(self, id: int, timeout_s: float | None) -> bool:
        if self.slow:
            await until("the lease runs out", lambda: self.leases[1].lost)
        self.ended.set()
        for _ in range(10):  # let the renewer process its response
            await asyncio.sleep(0)
        return True

    async def _keys_of(self, id: int, timeout_s: float | None) -> list[bytes]:
        return []


@pytest.mark.parametrize("how", ["on exit", "late", "explicit"])
@pytest.mark.long
def test_revoking_a_lease_is_not_mistaken_for_losing_it(how: str) -> None:
    """A renewal in flight reports the revoked lease as gone, which must not cancel any task."""

    async def main() -> None:
        fake = FakeCluster(slow=how == "late")
        async with fake.leases[0] as other, fake.leases[1] as lease:
            await fake.renewing.wait()
            if how == "explicit":
                await lease.revoke()
        assert other.why == ENDED

    run(main())


@pytest.mark.long
def test_lease_that_is_granted_too_late_is_lost() -> None:
    """The node may have started the TTL at any moment after the request was sent."""

    class Late(FakeCluster):
        async def _grant(self, ttl: float, timeout_s: float | None) -> int:
            end = now() + SAFE_FRACTION * ttl
            await until("the safe part of the TTL has passed", lambda: now() > end)
            return await super()._grant(ttl, timeout_s)

    async def main() -> None:
        with pytest.raises(LeaseLostError, match="it was not renewed"):
            async with AsyncLease(Late(slow=False), 1, None):
                await asyncio.Event().wait()

    run(main())


# --------------------------------------------------------------------------------------- HTTP
BAD_REQUESTS = {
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


@pytest.mark.long
def test_leases_over_http(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        cluster.wait_leader()
        port = cluster.nodes[1].http
        url = f"http://127.0.0.1:{port}"

        def call(
            method: str, path: str, body: bytes = b"", status: int = 200, **headers: str
        ) -> Any:
            response = request(port, method, path, body, headers)
            assert response.status == status, response.body
            return response.json

        once = {"Idempotency-Key": "once"}
        granted_lease = call("POST", "/leases", b'{"ttl": 20}', **once)
        assert granted_lease == {"id": 2**52, "ttl": 20, "remaining": 20, "keys": []}
        assert call("POST", "/leases", b'{"ttl": 20}', **once) == granted_lease
        path = f"/leases/{granted_lease['id']}"
        call("PUT", f"/kv/a%FF?lease={granted_lease['id']}", b"v")
        assert call("GET", path)["keys"] == [{"base64": "Yf8="}]
        assert call("GET", "/item/a%FF")["lease"] == granted_lease["id"]
        assert call("GET", "/item/b", status=404)["code"] == "key_not_found"
        assert call("POST", "/leases/renew", b'{"ids": [%d.0, 5]}' % granted_lease["id"]) == {
            "renewed": 1,
            "gone": [5],
        }
        for (method, target, body), why in BAD_REQUESTS.items():
            assert why in call(method, target, body, 400)["detail"], target
        assert call("GET", "/leases/renew", status=405)["code"] == "method_not_allowed"
        assert call("DELETE", path) == {"ended": True}
        assert call("DELETE", path) == {"ended": False}
        assert call("GET", path, status=404)["code"] == "lease_not_found"
        threads = new_threads()
        with Client(url) as c:
            with c.lease(1) as lease:
                c.put("k", "v", lease=lease)
                time.sleep(1.2)
                assert lease.keys() == [b"k"]
                found = c.item("k")
                assert found is not None
                assert found[:5] == (b"v", found[1], found[1], 1, lease.id)
            assert c.item("k") is None
        eventually("the renewal thread exits", lambda: not threads(), WAIT_S)
        run(check_async_client(url))
        check_cli(url)


async def check_async_client(url: str) -> None:
    async with AsyncClient(url) as c:
        async with c.lease(1) as lease:
            await c.put("k", "v", lease=lease)
            assert await lease.keys() == [b"k"]
        assert await c.item("k") is None
        with pytest.raises(LeaseLostError):
            async with c.lease(1) as lease:
                await lease.revoke()
                await c.put("k", "v", lease=lease)


def check_cli(url: str) -> None:
    def dengine(*arguments: object, status: int = 0) -> str:
        done = cli("lease", *arguments, "--endpoint", url, status=status)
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
