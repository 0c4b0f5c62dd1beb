from collections.abc import Iterator

import pytest

from tests.support.cluster import Cluster


@pytest.fixture(scope="package")
def node_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The HTTP port of a real single node, which the tests share."""
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster.nodes[cluster.wait_leader()].http
