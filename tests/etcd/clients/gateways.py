"""A dengine cluster with the etcd gateway enabled, as a store for third-party clients."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.etcd.clients.store import Store
from tests.support.cluster import Cluster, Node, free_ports


class Gateways(Cluster):
    """A cluster in which each node has an etcd port and advertises those of all nodes."""

    def __init__(
        self,
        root: Path,
        n: int,
        strategy: str = "MemFirst",
        settings: Mapping[str, object] | None = None,
    ) -> None:
        self.ports = dict(enumerate(free_ports(n), 1))
        self.urls = {i: f"http://127.0.0.1:{port}" for i, port in self.ports.items()}
        super().__init__(root, n, strategy, settings)

    def _write_config(self, node: Node, founders: Iterable[Node], *others: Node) -> None:
        self.settings["etcd.port"] = self.ports[node.id]
        self.settings["etcd.client_urls"] = list(self.urls.values())
        super()._write_config(node, founders, *others)


class Dengine(Store):
    """`n` nodes with their files under `root`."""

    def __init__(self, root: Path, n: int) -> None:
        self.cluster = Gateways(root, n)
        self.urls = self.cluster.urls

    def start(self, *ids: int) -> None:
        self.cluster.start(*ids)

    def kill(self, i: int) -> None:
        self.cluster.kill(i)

    def end(self) -> None:
        self.cluster.stop()
