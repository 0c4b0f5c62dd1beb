"""Starts a dengine cluster and an etcd cluster side by side, with the same durability."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

from benchmarks.harness.load import HOST, Connection
from benchmarks.harness.program import ROOT, present
from benchmarks.rivals import etcd
from tests.support.cluster import Cluster

EVERY_SECOND = {  # settings for MemFirst that match Redis's `appendfsync everysec`
    "raft.persistence.flush_policy": {"Batch": {"threshold": 1_000_000, "interval_ms": 1000}}
}


class Dengine(Cluster):
    """A cluster of the dengine in `tree`, with the same methods as rivals.etcd.Etcd.

    Its reads are linearizable, which is the default. A plain Cluster serves lease reads.
    """

    protocol = Connection

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        strategy: str = "DiskFirst",
        tree: Path = ROOT,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        defaults = {"raft.read_consistency.default_policy": "LinearizableRead"}
        super().__init__(directory, nodes, strategy, {**defaults, **(settings or {})})
        if tree != ROOT:
            self.prelude = f"import sys; sys.path.insert(0, {str(tree)!r})"

    def client_ports(self) -> list[int]:
        return [node.http for node in self.nodes.values()]

    def leader_port(self) -> int:
        return self.nodes[self.wait_leader()].http

    def url(self) -> str:
        """Return the URL for a client. It names the leader last, so the client has to find it."""
        leader = self.leader_port()
        followers = [node.http for node in self.nodes.values() if node.http != leader]
        return "http://" + ",".join(f"{HOST}:{port}" for port in [*followers, leader])

    def pid(self, node: int) -> int:
        process = self.nodes[node].process
        assert process is not None
        return process.pid


Server = Dengine | etcd.Etcd


def available() -> dict[str, type[Server]]:
    """Return dengine's cluster class, and etcd's if it is installed."""
    return {"dengine": Dengine, "etcd": etcd.Etcd} if etcd.newest() else {"dengine": Dengine}


@cache
def versions() -> dict[str, str]:
    binary = etcd.newest()
    return present({"etcd": binary.version if binary else None})


def title(text: str) -> str:
    """Append etcd's version to the title of a table."""
    return text + "".join(f" ({name} {version})" for name, version in versions().items())


@contextmanager
def running(directory: Path) -> Iterator[dict[str, Server]]:
    """Run three nodes of every available system."""
    with ExitStack() as stack:
        clusters = {name: kind(directory / name) for name, kind in available().items()}
        for cluster in clusters.values():
            stack.enter_context(cluster)
        yield clusters
