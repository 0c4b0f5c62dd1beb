"""Values of 16 MiB work in every class and file format, and one byte more is rejected."""

import asyncio
import json
import random

import pytest

import dengine
from dengine.errors import BatchFullError, TooLargeError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import SLOW_ELECTIONS, Cluster, eventually, free_ports, request
from tests.support.load import checked_writes

pytestmark = pytest.mark.long

MIB = 1 << 20
LARGEST = random.Random(1).randbytes(16 * MIB)
TOO_LARGE = LARGEST + b"!"
LONGEST_KEY = b"k" * 4096


def test_store_snapshot_backup_and_restart(tmp_path, strategy):
    with dengine.open(tmp_path / "db", strategy=strategy) as store:
        store[LONGEST_KEY] = LARGEST
        with pytest.raises(TooLargeError, match="16777217 bytes"):
            store["more"] = TOO_LARGE
        store.snapshot()
        with store.batch() as batch:
            batch["batch"] = LARGEST
            with pytest.raises(BatchFullError):
                batch["second"] = LARGEST[:MIB]
        store.put("ttl", LARGEST, ttl=3600)
    cli("check", tmp_path / "db", status=0)
    cli("backup", tmp_path / "db", tmp_path / "saved", status=0)
    cli("restore", tmp_path / "saved", tmp_path / "restored", status=0)
    for name in ("db", "restored"):
        with dengine.open(tmp_path / name) as store:
            assert {key: value == LARGEST for key, value in store.items()} == {
                LONGEST_KEY: True,
                b"batch": True,
                b"ttl": True,
            }


def test_engine_with_a_watch_and_a_transaction(tmp_path):
    async def main():
        async with dengine.Engine.open(tmp_path) as engine:
            revision = await engine.put("k", LARGEST)
            with pytest.raises(TooLargeError):
                await engine.put("k", TOO_LARGE)
            other = LARGEST[::-1]
            outcome = await engine.txn(
                then=[{"get": {"key": "k"}}, {"put": {"key": "k", "value": other}}]
            )
            assert outcome.succeeded
            assert await engine.get("k") == other
            async with engine.watch("k", since=revision - 1) as watch:
                assert [
                    (await anext(watch)).changes[0].value == value for value in (LARGEST, other)
                ] == [True, True]

    asyncio.run(main())


@pytest.mark.parametrize(
    ("settings", "limit"),
    [({}, MIB), ({"limits.value_bytes": 3 * MIB}, 3 * MIB), ({"etcd.port": 0}, 3 * MIB // 2)],
)
def test_value_limit_of_a_server(tmp_path, settings, limit):
    if "etcd.port" in settings:
        settings = {"etcd.port": free_ports(1)[0]}
    with Cluster(tmp_path, 1, settings=settings) as cluster:
        port = cluster.nodes[1].http
        assert request(port, "GET", "/limits").json["value_bytes"] == limit
        with dengine.Client(f"http://127.0.0.1:{port}") as client:
            for more in ({}, {"ttl": 60}):
                client.put("k", LARGEST[:limit], **more)
                with pytest.raises(TooLargeError):
                    client.put("k", LARGEST[: limit + 1], **more)
            with client.batch() as batch:
                batch["b"] = LARGEST[:limit]
            assert client.get("k") == client.get("b") == LARGEST[:limit]


def test_transaction_at_the_limit_is_applied_or_rejected(tmp_path):
    """An Idempotency-Key lengthens the command, so the size check has to include it."""

    def send(size, headers):
        operations = [
            {"put": {"key": "a", "value": "x" * 16 * MIB}},
            {"put": {"key": "b", "value": "y" * size}},
        ]
        return request(
            port, "POST", "/txn", json.dumps({"then": operations}).encode(), headers
        ).status

    with Cluster(tmp_path, 1, settings={"limits.value_bytes": 16 * MIB}) as cluster:
        port = cluster.nodes[1].http
        near = (512 << 10) - 100
        statuses = [
            send(near + more, {"Idempotency-Key": str(more)}) for more in range(-96, 97, 16)
        ]
        assert statuses == sorted(statuses)
        assert set(statuses) == {200, 413}
        cluster.kill(1)
        cluster.start(1)
        cluster.wait_leader()
        assert cluster.get(1, "b").status == 200


def test_cluster_under_load(tmp_path):
    """Large values pass through a follower and through a snapshot without causing an election."""
    settings = {
        "limits.value_bytes": 16 * MIB,
        "raft.snapshot.keep_bytes": 0,
        **SLOW_ELECTIONS,
    }
    with Cluster(tmp_path, settings=settings) as cluster:
        leader = cluster.wait_leader()
        follower, lagging = (node for node in cluster.nodes if node != leader)
        urls = {i: f"http://127.0.0.1:{node.http}" for i, node in cluster.nodes.items()}
        term = cluster.health(leader)["term"]
        with checked_writes(cluster):
            cluster.kill(lagging)
            with dengine.Client(urls[follower], timeout=30) as client:
                client.put("blocking", LARGEST)
                with pytest.raises(TooLargeError):
                    client.put("blocking", TOO_LARGE)

            async def put():
                async with dengine.AsyncClient(urls[leader], timeout=30) as client:
                    await client.put("async", LARGEST)
                    with pytest.raises(TooLargeError):
                        await client.put("async", TOO_LARGE)
                    assert await client.get("blocking") == LARGEST

            asyncio.run(put())
            cluster.compact(leader)
            assert cluster.put(leader, "after", "v").status == 200
            cluster.start(lagging)
            with dengine.Client(urls[lagging], timeout=30) as client:
                eventually(
                    "the node has both values",
                    lambda: all(
                        client.get(key, consistency="eventual") == LARGEST
                        for key in ("blocking", "async")
                    ),
                    30,
                )
            assert cluster.metrics(lagging)["snapshots_installed"]
        assert {cluster.health(node)["term"] for node in cluster.nodes} == {term}
