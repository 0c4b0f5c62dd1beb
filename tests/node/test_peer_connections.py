"""One connection to each peer, however it came to a second one."""

from pathlib import Path

import pytest

from dengine import Engine
from tests.support.cluster import free_ports
from tests.support.engines import run, three, until


def test_the_end_of_a_connection_that_was_replaced_ends_no_other(tmp_path: Path) -> None:
    """A node that left and came back is dialled anew, beside the connection that it still has."""
    async def main() -> None:
        async with three(tmp_path, "current") as engines:
            node = engines[0]._node
            assert node is not None
            key = 2, False
            await until("it is connected", lambda: key in node._peers)
            before = node._peers[key]
            node._dialling.pop(key).cancel()
            node._follow_members()
            after = await until("it is connected anew", lambda: node._peers.get(key, before)
                                is not before and node._peers[key])
            turns = engines[0].status()["counters"]["turns"]
            await until("time goes by",
                        lambda: engines[0].status()["counters"]["turns"] > turns + 100)
            assert node._peers[key] is after

    run(main())


def test_a_second_node_of_the_same_id_takes_no_connection_over(
        tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A machine that was replaced and still runs, or a copied configuration."""
    async def main() -> None:
        async with three(tmp_path) as engines:
            for node in engines:
                await until("all are connected", lambda n=node: len(n.status()["connected"]) == 2)
            before = [engines[i].status()["starts"] for i in (0, 2)]
            async with Engine.open(tmp_path / "n2" / "node.toml", overrides={
                    "cluster.db_root_dir": str(tmp_path / "other"),
                    "cluster.listen_address": f"127.0.0.2:{free_ports(1)[0]}"}):
                await until("they say so", lambda: "the same node_id" in caplog.text)
            assert [engines[i].status()["starts"] for i in (0, 2)] == before

    run(main())
