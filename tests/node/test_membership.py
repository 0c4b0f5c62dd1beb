"""Membership changes with real processes: a short campaign, and the `member` commands."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import Result

import dengine
from dengine.errors import FormatError
from tests.campaigns.operations import members
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Cluster, eventually

SETTLE_S = 20.0


@pytest.mark.long
def test_cluster_grows_replaces_members_and_shrinks_under_load(tmp_path: Path) -> None:
    result = asyncio.run(members.campaign(tmp_path, "MemFirst", 0.1))
    assert result["violations"] == []
    assert result["changes"] == 11
    assert result["acknowledged"]


def run(cluster: Cluster, *arguments: object) -> Result:
    health = ",".join(f"127.0.0.1:{n.health}" for n in cluster.nodes.values() if n.alive)
    return cli("member", *arguments, "--health", health)


def roles(cluster: Cluster) -> dict[int, str]:
    result = run(cluster, "list", "--json")
    assert result.exit_code == 0, result.output
    return {row["id"]: row["role"] for row in json.loads(result.output)}


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["MemFirst", "DiskFirst"])
def test_member_commands(tmp_path: Path, strategy: str) -> None:
    with Cluster(tmp_path, strategy=strategy) as cluster:
        joining = cluster.join(4)
        joining.process = cluster.spawn(4)
        for bad in ("node4", "node4:0", "node4:99999", "a b:9081", "é:9081"):
            result = run(cluster, "add", 4, bad)
            assert result.exit_code == 1, result.output
            assert "is not a valid address" in result.output
        result = run(cluster, "add", 4, f"127.0.0.1:{joining.raft}")
        assert result.exit_code == 0, result.output
        assert roles(cluster) == {1: "voter", 2: "voter", 3: "voter", 4: "learner"}
        result = run(cluster, "promote", 4)
        assert (result.exit_code, result.output) == (0, "node 4 is a voter\n")
        again = run(cluster, "add", 4, f"127.0.0.1:{joining.raft}")
        assert (again.exit_code, "already a member" in again.output) == (1, True)
        leader = cluster.wait_leader()
        result = run(cluster, "remove", leader)
        assert (result.exit_code, result.output) == (0, f"node {leader} is removed\n")
        process = cluster.nodes[leader].process
        assert process is not None
        assert process.wait(SETTLE_S) == 0
        assert f"node {leader} was removed" in cluster.nodes[leader].log.read_text()
        assert set(roles(cluster)) == {1, 2, 3, 4} - {leader}
        assert "voter" in run(cluster, "list").output


@pytest.mark.long
def test_node_waiting_to_join_can_be_stopped(tmp_path: Path) -> None:
    with Cluster(tmp_path, n=1) as cluster:
        cluster.stop()
        node = cluster.join(2)
        node.process = cluster.spawn(2)
        eventually("it waits", lambda: "waits to join" in node.log.read_text(), SETTLE_S)
        assert cluster.terminate(2) == 0


@pytest.mark.long
def test_store_grows_into_a_cluster(tmp_path: Path) -> None:
    """The cluster keeps the store's data, and the directory no longer opens as a Store."""
    with Cluster(tmp_path, n=1) as cluster:
        cluster.stop()
        data = cluster.nodes[1].data
        for path in sorted(data.rglob("*"), reverse=True):
            path.rmdir() if path.is_dir() else path.unlink()
        with dengine.open(data) as store:
            store["a"] = "of the store"
        cluster.start(1)
        for node in (2, 3):
            joining = cluster.join(node)
            joining.process = cluster.spawn(node)
            result = run(cluster, "add", node, f"127.0.0.1:{joining.raft}", "--promote")
            assert result.exit_code == 0, result.output
        assert cluster.get(3, "a").json == {"value": "of the store"}
        rows = json.loads(run(cluster, "list", "--json").output)
        assert [row["address"] for row in rows] == [
            f"127.0.0.1:{cluster.nodes[i].raft}" for i in (1, 2, 3)
        ]
        cluster.kill(1)
        cluster.wait_leader(other_than=[1])
        eventually("writes resume", lambda: cluster.put(2, "b", "2").status == 200, SETTLE_S)
        with pytest.raises(FormatError, match="which has the voters 1, 2, 3"):
            dengine.open(data)


def test_only_member_cannot_be_removed(tmp_path: Path) -> None:
    async def main() -> None:
        async with dengine.Engine.open(tmp_path / "s") as engine:
            await engine.wait_leader(timeout=10)
            with pytest.raises(dengine.errors.RequestError, match="only member"):
                await engine.change_members("remove", 1)

    asyncio.run(main())
