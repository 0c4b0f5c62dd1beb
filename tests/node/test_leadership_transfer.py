"""Leadership transfer between real nodes: on request, on SIGTERM, and when an Engine closes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

import dengine
from dengine.errors import RequestError, UnavailableError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import START_S, Cluster, eventually, request
from tests.support.engines import Loop, leader_of, others, run, three, until
from tests.support.load import Load

STEP_S = 0.5  # timeout for what takes a few milliseconds


@contextmanager
def writing(cluster: Cluster, *nodes: int) -> Iterator[list[int]]:
    """Write sequentially through each of the nodes. Yield the list of the HTTP statuses."""
    statuses: list[int] = []

    def write(node: int, n: int) -> None:
        statuses.append(cluster.put(node, f"{node}/{n}", "v").status)

    with Load(*(partial(write, node) for node in nodes)):
        yield statuses


def healths(cluster: Cluster) -> str:
    return ",".join(f"127.0.0.1:{node.health}" for node in cluster.nodes.values())


def transfer(cluster: Cluster, *arguments: str) -> tuple[int, str]:
    done = cli("transfer", "--health", healths(cluster), *arguments)
    return done.exit_code, done.output


@pytest.mark.long
def test_transfer_to_each_node_in_turn(tmp_path: Path) -> None:
    """With writers on every node, no write fails and each is applied exactly once."""
    with Cluster(tmp_path) as cluster:
        with writing(cluster, *cluster.nodes) as statuses:
            for _ in range(2):
                for node in cluster.nodes:
                    if node != (leader := cluster.wait_leader()):
                        term = cluster.health(leader)["term"]
                        assert transfer(cluster, "--to", str(node)) == (
                            0,
                            f"node {node} is now the leader\n",
                        )
                        assert cluster.wait_leader(STEP_S) == node
                        assert cluster.health(node)["term"] == term + 1, "no other election"
            before = cluster.wait_leader()
            code, output = transfer(cluster)
            assert (code, output) == (
                0,
                f"node {cluster.wait_leader(STEP_S, [before])} is now the leader\n",
            )
        assert set(statuses) == {200}
        state = cluster.health(cluster.wait_leader())
        assert state is not None
        assert state["revision"] == len(statuses)


@pytest.mark.long
def test_impossible_transfers_are_refused(tmp_path: Path, closed: str) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        code, output = transfer(cluster, "--to", "9")
        assert (code, "node 9 is not a voter" in output) == (1, True)
        follower = next(i for i in cluster.nodes if i != leader)
        response = request(cluster.nodes[follower].health, "POST", "/admin/transfer")
        assert (response.status, response.json["code"]) == (503, "not_transferred")
        assert f"request to node {leader}" in response.json["detail"]
        follower = cluster.nodes[leader % 3 + 1]
        code, output = transfer(cluster, "--health", f"127.0.0.1:{follower.health}")
        assert (code, f"needs the leader, node {leader}" in output) == (3, True)
        for i in cluster.nodes:
            if i != leader:
                cluster.kill(i)
        code, output = transfer(cluster)
        assert code == 3, output
        code, output = transfer(cluster, "--health", closed)
        assert (code, "no leader found" in output) == (3, True)


@pytest.mark.timing
@pytest.mark.long
def test_leader_transfers_leadership_on_sigterm(tmp_path: Path) -> None:
    """Another node leads before the process exits, and no write to the other nodes fails."""
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        term = cluster.health(leader)["term"]  # type: ignore[index]
        a, b = (i for i in cluster.nodes if i != leader)
        eventually(
            "the followers are connected",
            lambda: f"connected to node {b}" in cluster.nodes[a].log.read_text(),
            START_S,
        )
        with writing(cluster, a, b) as statuses:
            begun = time.monotonic()
            assert cluster.terminate(leader) == 0
            took = time.monotonic() - begun
            assert "leader" in [cluster.health(i)["role"] for i in (a, b)], "no successor yet"
            successor = cluster.wait_leader(STEP_S)  # once its first entry is committed
            assert cluster.health(successor)["term"] == term + 1  # type: ignore[index]
        assert set(statuses) == {200}
        assert took < 5


@pytest.mark.parametrize("loop", ["own", "current"])
@pytest.mark.long
def test_engine_transfers_leadership(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with three(tmp_path, loop) as engines:
            leader, (a, b) = others(engines)
            assert await leader.transfer(a.config.cluster.node_id) == a.config.cluster.node_id
            assert await until("a leads", lambda: leader_of(engines)) is a
            with pytest.raises(UnavailableError, match="is not the leader"):
                await b.transfer()
            with pytest.raises(RequestError, match="not a voter"):
                await a.transfer(7)
            put = asyncio.ensure_future(b.put("k", "v"))
            await a.close()
            assert await put == 1
            await until("another leads", lambda: leader_of([b, leader]))
            assert b.status()["term"] >= 3

    run(main())


def test_single_node_has_no_transfer_target(tmp_path: Path) -> None:
    async def main() -> None:
        async with dengine.Engine.open(tmp_path / "n") as engine:
            await engine.wait_leader()
            with pytest.raises(UnavailableError, match="no other voter"):
                await engine.transfer()
            assert await engine.put("k", "v") == 1

    run(main())
