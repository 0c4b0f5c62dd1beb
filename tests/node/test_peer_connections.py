"""A node keeps one connection to each peer, even when a second one appears."""

from pathlib import Path

import pytest

from dengine import Engine
from tests.support.cluster import free_ports
from tests.support.engines import run, three, until

pytestmark = pytest.mark.long


def test_closing_a_replaced_connection_keeps_the_new_one(tmp_path: Path) -> None:
    """A node that was removed and added again is dialled while its old connection is open."""

    async def main() -> None:
        async with three(tmp_path, "current") as engines:
            node = engines[0]._node
            assert node is not None
            key = 2, False
            await until("it is connected", lambda: key in node.connections._peers)
            before = node.connections._peers[key]
            node.connections._dialling.pop(key).cancel()
            node._follow_members()
            after = await until(
                "it has reconnected",
                lambda: (
                    node.connections._peers.get(key, before) is not before
                    and node.connections._peers[key]
                ),
            )
            turns = engines[0].status()["counters"]["turns"]
            await until(
                "100 more steps", lambda: engines[0].status()["counters"]["turns"] > turns + 100
            )
            assert node.connections._peers[key] is after

    run(main())


def test_duplicate_node_id_cannot_take_over_a_connection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """For example, a replaced machine that is still running, or a copied configuration."""

    async def main() -> None:
        async with three(tmp_path) as engines:
            for node in engines:
                await until("all are connected", lambda n=node: len(n.status()["connected"]) == 2)
            before = [engines[i].status()["starts"] for i in (0, 2)]
            async with Engine.open(
                tmp_path / "n2" / "node.toml",
                overrides={
                    "cluster.db_root_dir": str(tmp_path / "other"),
                    "cluster.listen_address": f"127.0.0.2:{free_ports(1)[0]}",
                },
            ):
                await until("it is logged", lambda: "the same node_id" in caplog.text)
            assert [engines[i].status()["starts"] for i in (0, 2)] == before

    run(main())
