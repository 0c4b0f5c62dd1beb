"""Grows a cluster from one node to five, replaces every node, and shrinks it to three.

    python -m tests.campaigns.operations.members [--strategy DiskFirst] [--pause SECONDS]

Clients write through all members throughout, each write with a new key and an Idempotency-Key. No
write may fail, be lost or be applied twice, so the final revision must equal the number of writes.
The exit status is 1 otherwise.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from dengine.cli.member import change, members, wait_for_voter
from tests.campaigns.operations.load import Clients
from tests.campaigns.operations.once import violations
from tests.support.cluster import Cluster
from tests.support.results import print_result

CLIENTS = 16
WITHIN_S = 60.0  # timeout of one change
PAUSE_S = 1.0  # between changes


class Life:
    """Performs membership changes. `ports` holds the ports that clients may currently use."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.ports = [node.http for node in cluster.nodes.values()]
        self.changes = 0

    @property
    def health(self) -> list[str]:
        return [f"http://127.0.0.1:{n.health}" for n in self.cluster.nodes.values() if n.alive]

    def change(self, what: str, node: int, **more: object) -> None:
        change(what, self.health, WITHIN_S, id=node, **more)
        self.changes += 1
        print(f"{what} {node}", end="  ", file=sys.stderr, flush=True)

    def add(self, node: int) -> None:
        joining = self.cluster.join(node)
        joining.process = self.cluster.spawn(node)  # it waits until it is added
        self.change("add", node, address=f"127.0.0.1:{joining.raft}", promote=1)
        wait_for_voter(node, self.health, WITHIN_S)
        self.ports.append(joining.http)

    def replace(self, node: int) -> None:
        """Replace the node with one that has an empty directory."""
        self.ports.remove(self.cluster.nodes[node].http)
        code = self.cluster.terminate(node)
        assert code == 0, f"node {node} exited with status {code}"
        shutil.rmtree(self.cluster.nodes[node].data)
        self.cluster.join(node)  # its old file may form a single-node cluster
        self.cluster.start(node)
        self.change("replace", node)
        wait_for_voter(node, self.health, WITHIN_S)
        self.ports.append(self.cluster.nodes[node].http)

    def remove(self, node: int) -> None:
        self.ports.remove(self.cluster.nodes[node].http)
        self.change("remove", node)
        process = self.cluster.nodes[node].process
        assert process is not None
        code = process.wait(WITHIN_S)
        assert code == 0, f"node {node} exited with status {code} after its removal"


async def campaign(root: Path, strategy: str, pause_s: float) -> dict[str, Any]:
    with Cluster(
        root / "nodes",
        n=1,
        strategy=strategy,
        settings={"raft.snapshot.entries": 20_000, "raft.snapshot.keep_bytes": 1 << 20},
    ) as cluster:
        life = Life(cluster)
        clients = Clients(CLIENTS, lambda: life.ports, keyed=True)
        begun = time.monotonic()
        clients.start()
        try:
            for what, node in [
                *[(life.add, n) for n in (2, 3, 4, 5)],
                *[(life.replace, n) for n in (1, 2, 3, 4, 5)],
                *[(life.remove, n) for n in (5, 4)],
            ]:
                await asyncio.sleep(pause_s)
                await asyncio.to_thread(what, node)
            await asyncio.sleep(pause_s)
        finally:
            results = await clients.stop()
            print(file=sys.stderr)
        wrong, _ = await asyncio.to_thread(violations, cluster, results, nginx=False)
        leader = await asyncio.to_thread(cluster.wait_leader)
        rows = members(life.health, WITHIN_S)
        if [(row["id"], row["role"]) for row in rows] != [(n, "voter") for n in (1, 2, 3)]:
            wrong.append(f"the members are {rows}")
        return {
            "strategy": strategy,
            "changes": life.changes,
            "leader": leader,
            "acknowledged": len(results.revisions),
            "repeated": results.retries,
            "seconds": round(time.monotonic() - begun),
            "violations": wrong,
        }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.members", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    parser.add_argument("--pause", type=float, default=PAUSE_S, help="seconds between two changes")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-members-") as root:
        result = asyncio.run(campaign(Path(root), a.strategy, a.pause))
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
