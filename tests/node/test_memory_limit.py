"""Nodes of a cluster at their memory limit. A limit of 1 MiB makes a node full from its start."""

import re
import tomllib
from pathlib import Path

import pytest

import dengine
from dengine._system.backend import PORTABLE
from dengine.errors import NoMemoryError, NotProposedError
from tests.support.cluster import Cluster, eventually, request, toml
from tests.support.engines import run, until

pytestmark = [pytest.mark.long, pytest.mark.skipif(PORTABLE, reason="needs Linux")]

TINY = 1 << 20


def restart_full(cluster: Cluster, *ids: int) -> None:
    for i in ids:
        cluster.terminate(i)
        settings = tomllib.loads(cluster.nodes[i].config.read_text())
        settings.setdefault("limits", {})["memory_bytes"] = TINY
        cluster.nodes[i].config.write_text(
            "".join(f"{section} = {toml(table)}\n" for section, table in settings.items())
        )
    cluster.start(*ids)
    for i in cluster.nodes:
        eventually("it is ready", lambda i=i: cluster.check(i, "/ready") == 200, 15)


def test_full_cluster_refuses_data_and_accepts_deletes_through_any_node(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        for i in cluster.nodes:
            assert cluster.put(i, f"k{i}", "v").status == 200
        restart_full(cluster, 1, 2, 3)
        for i in cluster.nodes:
            refused = cluster.put(i, "new", "v")
            assert (refused.status, b"no memory left" in refused.body) == (503, True)
            assert cluster.get(i, f"k{i}").json == {"value": "v"}
            assert cluster.delete(i, f"k{i}").status == 200
            assert cluster.get(i, f"k{i}").status == 404
            assert cluster.metrics(i)["memory_full"] == 1
            log = cluster.nodes[i].log
            assert (
                eventually("a log line", lambda log=log: log.read_text().count("memory is full"), 5)
                == 1
            )


def test_only_a_full_majority_refuses_data(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        restart_full(cluster, 1)
        for leader in (2, 1):
            with_leader(cluster, leader)
            assert [cluster.put(i, "k", "v").status for i in cluster.nodes] == [200] * 3
            assert cluster.leader() == leader
        restart_full(cluster, 2)
        assert [cluster.put(i, "k", "v").status for i in cluster.nodes] == [503, 503, 507]


def test_history_cannot_fill_the_memory(tmp_path: Path) -> None:
    """With the etcd port, the history is 256 MiB by default."""
    limit = 192 << 20
    with Cluster(
        tmp_path, 1, settings={"limits.memory_bytes": limit, "watch.history_bytes": 256 << 20}
    ) as cluster:
        assert {cluster.put(1, "k", "x" * 500_000).status for _ in range(250)} == {200}
        assert limit // 16 < cluster.metrics(1)["history_bytes"] <= limit // 8


def test_memory_that_is_full_of_gaps_is_not_reported_as_a_full_disk(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, settings={"limits.memory_bytes": 200 << 20}) as cluster:
        with dengine.Client(f"127.0.0.1:{cluster.nodes[1].http}") as db:
            db.update((str(n), bytes(3000)) for n in range(25_000))
            for digit in range(1, 10):
                db.txn(then=[{"delete": {"key": str(n)}} for n in range(digit, 25_000, 10)])
        puts = (cluster.put(1, f"large/{n}", "x" * 200_000) for n in range(1000))
        refused = next(put for put in puts if put.status != 200)
        assert (refused.status, b"no memory left" in refused.body) == (503, True)
    # A full node frees what it can, so its metric may already be lower.
    full = re.search(r"memory is full \((\d+) of 200 MiB", cluster.nodes[1].log.read_text())
    assert full
    assert int(full[1]) > 150


def with_leader(cluster: Cluster, to: int) -> None:
    def transfer() -> bool:
        if (leader := cluster.wait_leader()) != to:
            request(cluster.nodes[leader].health, "POST", f"/admin/transfer?to={to}")
        return leader == to

    eventually(f"node {to} leads", transfer, 15)


def test_helper_of_a_shared_store_has_the_limit(tmp_path: Path) -> None:
    with dengine.open(tmp_path) as store:
        store["k"] = "v"
    with dengine.open(tmp_path, shared=True, memory_bytes=TINY) as store:
        with pytest.raises(NoMemoryError):
            store["new"] = "v"
        assert store.pop("k") == b"v"


def test_engine_never_reads_a_gap_while_it_loads_a_snapshot_in_place(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def follow(cluster: Cluster, follower: int) -> None:
        config = cluster.nodes[follower].config
        async with dengine.Engine.open(config, overrides={"limits.memory_bytes": TINY}) as engine:

            def has_new_data() -> bool:
                try:
                    assert engine.get_eventual("old") == b"v"
                    return engine.get_eventual("new") is not None
                except NotProposedError:
                    return False

            await until("the snapshot is installed", has_new_data)
            assert await engine.count() == 42  # waits for the end of the installing step
            assert engine.status()["counters"]["snapshots_installed"] == 1
            await until("it is logged", lambda: "in place of the old data" in caplog.text)

    with Cluster(
        tmp_path, settings={"raft.snapshot.keep_bytes": 0, "log.segment_bytes": 1 << 20}
    ) as cluster:
        leader = cluster.wait_leader()
        follower = leader % 3 + 1
        assert cluster.put(follower, "old", "v").status == 200
        assert request(cluster.nodes[follower].health, "POST", "/admin/snapshot").status == 200
        cluster.terminate(follower)
        for key in [*range(40), "new"]:
            assert cluster.put(leader, f"{key}", "x" * 500_000).status == 200
        cluster.compact(leader)
        run(follow(cluster, follower))


def test_full_cluster_accepts_fenced_deletes(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, 1) as cluster,
        dengine.Client(f"http://127.0.0.1:{cluster.nodes[1].http}") as db,
    ):
        db.put("a", "v")
        db.put("b", "v")
        with db.lock("cleaner", ttl=600) as lock:
            restart_full(cluster, 1)
            db.txn(then=[{"delete": {"key": "a"}}], fence=lock)
            with db.batch(fence=lock) as batch:
                del batch["b"]
        assert list(db.keys()) == []
