"""The etcd port with large requests, many waiters, and a node that loses its quorum."""

from __future__ import annotations

import asyncio
import http.client
import json
import random
import socket
import sys
import time
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dengine import Engine, config
from dengine._core.calls import leases
from dengine._core.http.access import UNRESTRICTED
from dengine._server import gate
from dengine._server.etcd import gateway as gateways
from dengine._server.etcd.cluster import Members
from dengine._server.etcd.errors import EtcdError
from dengine._server.etcd.json_encoding import decode_message
from dengine._server.etcd.kv import check
from dengine._server.etcd.operations import Operations
from dengine._server.http.handler import INLINE_BYTES, Request
from dengine._server.service import set_client_timeouts
from dengine.config._schema import Etcd, Limits
from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import WITHIN_S, Stream, b64, call, locks_of
from tests.http.harness import open_admission
from tests.support.cluster import eventually, request, shipped_with
from tests.support.engines import run, until
from tests.support.features import needs_inherited_keep_alive


class Port:
    """The gateway of an engine, called without HTTP."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        node: Any = SimpleNamespace(status=lambda: {"cluster_id": "1"}, driver=engine._driver)
        config: Any = SimpleNamespace(
            cluster=SimpleNamespace(node_id=1),
            limits=Limits(value_bytes=1 << 20),
            tls=SimpleNamespace(certificate=""),
            etcd=Etcd(),
        )
        self.gateway = gateways.Gateway(
            Operations(engine, node, config, open_admission(engine)), 10
        )

    async def handle(self, path: str, body: bytes) -> Any:
        request = Request("POST", f"/v3/{path}", "", {}, body)
        gate.begin(request, request.path)
        return await self.gateway.handler("POST", request.path)(request)

    async def pieces(self, path: str, **fields: Any) -> list[bytes]:
        body = (await self.handle(path, json.dumps(fields).encode())).body
        return [body] if isinstance(body, bytes) else [piece async for piece in body]

    async def __call__(self, path: str, **fields: Any) -> Any:
        return json.loads(b"".join(await self.pieces(path, **fields)))


@asynccontextmanager
async def opened(directory: Path) -> AsyncIterator[Port]:
    async with Engine.open(directory) as engine:
        await engine.wait_leader(timeout=WITHIN_S)
        yield Port(engine)


async def longest_step(work: Awaitable[Any]) -> tuple[Any, float]:
    """Return the result, and the most CPU seconds that the loop spent without yielding."""
    task, longest = asyncio.ensure_future(work), 0.0
    while not task.done():
        began = time.thread_time()
        await asyncio.wait([task], timeout=0.001)
        longest = max(longest, time.thread_time() - began)
    return task.result(), longest


# ---------------------------------------------------------------------------------------- ranges
def test_long_range_is_streamed_from_one_revision(tmp_path: Path) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:
            rng = random.Random(1)
            for _ in range(8):
                async with port.engine.batch() as batch:
                    for i in rng.sample(range(3000), 1000):
                        batch[f"r{i:04}"] = str(rng.randrange(50)) * 20
            whole = {"key": b64("r"), "range_end": b64("s")}
            pieces = await port.pieces("kv/range", **whole)
            assert len(pieces) > 3
            assert max(map(len, pieces)) < 2 * INLINE_BYTES
            response = await port.handle("kv/range", json.dumps(whole).encode())
            async with port.engine.batch() as batch:
                for i in range(0, 3500, 2):
                    batch[f"r{i:04}"] = "new"
                    del batch[f"r{i + 1:04}"]
            then = json.loads(b"".join([piece async for piece in response.body]))
            assert then == json.loads(b"".join(pieces))
            past = {**whole, "revision": then["header"]["revision"]}
            assert (await port("kv/range", **past))["kvs"] == then["kvs"]
            for target, key in (
                ("VALUE", lambda kv: b64decode(kv["value"])),
                ("MOD", lambda kv: int(kv["mod_revision"])),
            ):
                found = await port(
                    "kv/range", **past, sort_target=target, sort_order="DESCEND", limit=2000
                )
                assert found["kvs"] == sorted(then["kvs"], key=key, reverse=True)[:2000]
                assert (found["more"], found["count"]) == (True, then["count"])

    run(main())


@pytest.mark.parametrize("limit", [1, 700, 20_000])
def test_pages_of_the_past_behind_many_changes(tmp_path: Path, limit: int) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:
            rng, whole = random.Random(2), {"key": b64("p"), "range_end": b64("q")}
            for turn in range(20):
                if turn == 4:
                    then = await port("kv/range", **whole)
                async with port.engine.batch() as batch:
                    for i in rng.sample(range(12_000), 1000):
                        if rng.random() < 0.2:
                            del batch[f"p{i:05}"]
                        else:
                            batch[f"{rng.choice('oppq')}{i:05}"] = str(turn)
            for at in range(0, len(then["kvs"]), 700):
                found = await port(
                    "kv/range",
                    **whole | {"key": then["kvs"][at]["key"]},
                    revision=then["header"]["revision"],
                    limit=limit,
                )
                assert found["kvs"] == then["kvs"][at : at + limit]
                assert int(found["count"]) == len(then["kvs"]) - at

    run(main())


@pytest.mark.long
def test_history_is_limited_by_age_beyond_its_first_16_mib(tmp_path: Path) -> None:
    with Gateways(tmp_path, 1, settings={"etcd.history_ms": 200}) as cluster:
        port, value = cluster.ports[1], b64("v" * (1 << 20))
        watch = Stream(port, key=b64("quiet"))
        revisions = [
            call(port, "kv/put", key=b64(f"k{i}"), value=value).json["header"]["revision"]
            for i in range(40)
        ]
        eventually(
            "old changes are dropped",
            lambda: cluster.metrics(1)["history_bytes"] < 26 << 20,
            WITHIN_S,
        )
        assert call(port, "kv/range", key=b64("k0"), revision=revisions[0]).json["code"] == 11
        assert call(port, "kv/range", key=b64("k0"), revision=revisions[-12]).status == 200
        call(port, "kv/put", key=b64("quiet"))
        assert watch.next()["events"]
        watch.close()


@pytest.mark.parametrize(
    ("settings", "size", "age"),
    [
        ({}, 16, 900_000),
        ({"etcd.port": 2379}, 256, 900_000),
        ({"etcd.port": 2379, "watch.history_bytes": 64 << 20}, 64, 0),
    ],
)
def test_default_history(settings: dict[str, int], size: int, age: int) -> None:
    loaded = config.loads(shipped_with(settings), "n1.toml")
    assert (loaded.watch.history_bytes >> 20, loaded.etcd.history_ms) == (size, age)


def test_header_has_the_revision_that_was_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:

            async def pin_then_write(**more: Any) -> Any:
                pin = await Engine._pin(port.engine, **more)
                await port.engine.put("k", "later")
                return pin

            await port.engine.put("k", "v")
            monkeypatch.setattr(port.engine, "_pin", pin_then_write)
            found = await port("kv/range", key=b64("k"))
            assert found["header"]["revision"] == found["kvs"][0]["mod_revision"]

    run(main())


def test_json_ranges_take_turns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:

            async def slow_pin(**more: Any) -> Any:
                running.append(running[-1] + 1)
                await asyncio.sleep(0)
                running.append(running[-1] - 1)
                return await Engine._pin(port.engine, **more)

            running = [0]
            await port.engine.put("a", bytes(20_000))  # a small range needs no turn
            monkeypatch.setattr(port.engine, "_pin", slow_pin)
            found = await asyncio.gather(
                *(port("kv/range", key=b64("a"), range_end=b64("b")) for _ in range(100))
            )
            assert all("header" in each for each in found)
            assert max(running) == 16

    run(main())


def test_bounds_may_be_longer_than_a_key(tmp_path: Path) -> None:
    """Clients append a zero byte to a key to select only that key, or to resume after it."""

    async def main() -> None:
        async with opened(tmp_path) as port:
            key = "k" * 4096
            for name in (key, "l"):
                await port.engine.put(name, "v")
            found = await port(
                "kv/txn",
                success=[
                    {"request_range": {"key": b64(key + "\0"), "range_end": b64("\0")}},
                    {"request_range": {"key": b64(key), "keys_only": True}},
                    {"request_delete_range": {"key": b64(key + "k")}},
                    {"request_delete_range": {"key": b64(key), "range_end": b64(key + "\0")}},
                ],
                compare=[{"key": b64(key + "k"), "target": "VERSION", "version": 0}],
            )
            after, single, none, one = (next(iter(each.values())) for each in found["responses"])
            assert [kv["key"] for kv in after["kvs"] + single["kvs"]] == [b64("l"), b64(key)]
            assert (none.get("deleted"), one["deleted"]) == (None, "1")
            await port.engine.put(key, "v")
            assert (await port("kv/deleterange", key=b64(key), prev_kv=True))["prev_kvs"]

    run(main())


# ---------------------------------------------------------------------------------- transactions
def test_keys_only_does_not_count_values_and_reads_skip_the_log(tmp_path: Path) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:
            await port.engine.put("f", bytes(1 << 20))
            last = port.engine.status()["last"]
            for revision in (0, 2):
                reads = [
                    {
                        "request_range": {
                            "key": b64("f"),
                            "range_end": b64("g"),
                            "keys_only": keys_only,
                            "revision": revision,
                        }
                    }
                    for keys_only in (True, False)
                ]
                assert len((await port("kv/txn", success=reads[:1] * 40))["responses"]) == 40
                assert "too large" in (await port("kv/txn", success=reads[1:] * 40))["message"]
            assert port.engine.status()["last"] == last
            node = SimpleNamespace(
                status=port.engine.status,
                driver=port.engine._driver,
                overview=lambda: {"members": []},
            )
            found = await Members(node, port.engine.config).status(None, UNRESTRICTED)
            assert int(found["dbSize"]) > 1 << 20

    run(main())


@pytest.mark.parametrize("end", ["", "!"])
@pytest.mark.timing
def test_large_transaction_does_not_block_the_loop(tmp_path: Path, end: str) -> None:
    nested = [
        {
            "request_txn": {
                "success": [
                    {
                        kind: {
                            "key": b64(key := f"{kind}{i:02}{j:03}"),
                            "range_end": b64(end and key + end),
                        }
                    }
                    for j in range(120)
                ]
            }
        }
        for i in range(40)
        for kind in ("request_put", "request_delete_range")
    ]
    body = json.dumps({"success": nested}).encode()

    async def main() -> None:
        async with opened(tmp_path) as port:
            response, longest = await longest_step(port.handle("kv/txn", body))
            assert response.status == 200
            assert longest < 0.25

    run(main())


def test_put_and_delete_of_the_same_key_are_rejected() -> None:
    def is_refused(*operations: Any) -> bool:
        try:
            check(decode_message("TxnRequest", {"success": list(operations)}), 128)
        except EtcdError:
            return True
        return False

    put = {"request_put": {"key": b64("c")}}
    wide, short = (
        {"request_delete_range": {"key": b64("a"), "range_end": b64(end)}} for end in "dc"
    )
    inner_put, inner_wide = ({"request_txn": {"success": [each]}} for each in (put, wide))
    assert all(
        is_refused(*each)
        for each in (
            (put, short, wide),
            (inner_put, wide),
            (put, inner_wide),
            (inner_wide, inner_put),
            (put, inner_put),
        )
    )
    assert not any(
        is_refused(*each)
        for each in (
            (short, put),
            (inner_put, inner_wide),
            ({"request_txn": {"success": [put], "failure": [wide]}},),
        )
    )


# ----------------------------------------------------------------------------------------- locks
async def handover_steps(engine: Engine, waiters: int) -> int:
    """Pass the lock through all waiters; return the fewest lines of Python in an early handover."""

    def trace(*_: object) -> Any:
        steps[-1] += 1
        return trace

    locks = locks_of(engine)
    ids = await asyncio.gather(*(leases.grant(engine, 600_000) for _ in range(waiters)))
    tasks = [
        asyncio.create_task(locks.lock(SimpleNamespace(name=b"n", lease=id), UNRESTRICTED))
        for id in ids
    ]
    held, steps = await tasks[0], []
    await until("all have joined", lambda: len(locks.queues[b"n/"].waiters) == waiters - 1)
    for position, task in enumerate(tasks[1:], 1):
        assert not task.done(), position
        steps.append(0)
        sys.settrace(trace)
        try:
            await locks.unlock(SimpleNamespace(**held), UNRESTRICTED)
            held = await task
        finally:
            sys.settrace(None)
    await locks.unlock(SimpleNamespace(**held), UNRESTRICTED)
    assert not locks.queues
    return min(steps[:9])


@pytest.mark.long
def test_lock_handover_cost_is_independent_of_the_queue_length(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(config.single(tmp_path, strategy="MemFirst")) as engine:
            await engine.wait_leader(timeout=WITHIN_S)
            assert await handover_steps(engine, 2000) < 2 * await handover_steps(engine, 10)

    run(main())


def test_waiter_fails_immediately_when_its_lease_is_revoked(tmp_path: Path) -> None:
    async def main() -> None:
        async with opened(tmp_path) as port:
            ids = [await leases.grant(port.engine, 600_000) for _ in range(3)]
            first, second, third = (
                asyncio.create_task(port("lock/lock", name=b64("n"), lease=id)) for id in ids
            )
            held = await first
            await leases.revoke(port.engine, ids[1])
            assert (await second)["code"] == 5
            assert not third.done()
            await port("lock/unlock", key=held["key"])
            assert "key" in await third

    run(main())


# ---------------------------------------------------------------------------------------- quorum
@pytest.mark.long
def test_quorum_loss_ends_watches_and_lock_waits(tmp_path: Path) -> None:
    with Gateways(tmp_path, 3) as cluster, ThreadPoolExecutor() as pool:
        leader = cluster.wait_leader()
        survivor, follower = (i for i in cluster.nodes if i != leader)
        port = cluster.ports[survivor]
        for _ in range(30):  # a new watch starts after all acknowledged writes
            put = call(cluster.ports[leader], "kv/put", key=b64("k"), value=b64("v"))
            watch = http.client.HTTPConnection("127.0.0.1", port, timeout=WITHIN_S)
            watch.request("POST", "/v3/watch", json.dumps({"create_request": {"key": b64("k")}}))
            created = json.loads(watch.getresponse().read1())["result"]["header"]
            watch.close()
            assert int(created["revision"]) >= int(put.json["header"]["revision"])
        streams = [Stream(port, key=b64("k"), progress_notify=notify) for notify in (False, True)]
        assert call(port, "lock/lock", name=b64("n")).status == 200
        waiter = pool.submit(call, port, "lock/lock", WITHIN_S, name=b64("n"))
        eventually(
            "the waiter is queued",
            lambda: call(port, "kv/range", key=b64("n/"), range_end=b64("n0")).json["count"] == "2",
            WITHIN_S,
        )
        cluster.kill(leader, follower)
        late = pool.submit(call, port, "watch", create_request={"key": b64("k")})
        for stream in streams:
            error = json.loads(stream.response.read())["error"]
            assert (error["grpc_code"], error["message"]) == (14, "etcdserver: no leader")
            stream.close()
        assert (waiter.result().json["code"], late.result().json["code"]) == (14, 14)
        assert request(port, "GET", "/health?serializable=true").json == {"health": "true"}
        found = call(
            port, "kv/txn", success=[{"request_range": {"key": b64("k"), "serializable": True}}]
        )
        assert found.json["responses"][0]["response_range"]["count"] == "1"


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        ("range", {"serializable": True}, True),
        ("put", {"serializable": True}, False),
        ("txn", {"success": [{"request_range": {"serializable": True}}]}, True),
        (
            "txn",
            {"success": [{"request_range": {"serializable": True}}, {"request_put": {}}]},
            False,
        ),
    ],
)
def test_only_serializable_reads_skip_the_check_for_revoked_tokens(
    path: str, fields: Any, expected: bool
) -> None:
    received = Request("POST", f"/v3/kv/{path}", "", {}, json.dumps(fields).encode())
    assert asyncio.run(gateways.is_serializable(received)) == expected


@needs_inherited_keep_alive
def test_accepted_connections_have_tcp_keep_alive() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        set_client_timeouts(server, 60_000)
        with socket.create_connection(server.getsockname()), server.accept()[0] as accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 30
