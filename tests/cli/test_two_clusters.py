"""A command that is given the addresses of two clusters refuses to choose between them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.invoke import dengine
from tests.support.cluster import Cluster, Node


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """Two single nodes, which have the same cluster name and node ID."""
    with (
        Cluster(tmp_path_factory.mktemp("first"), 1) as first,
        Cluster(tmp_path_factory.mktemp("second"), 1) as second,
    ):
        for each in (first, second):
            assert each.put(1, "k", "v").status == 200
        yield [first.nodes[1], second.nodes[1]]


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "backup {health} {file}",
        "backup {health} {file} --allow-stale",
        "member list --health {health}",
        "member add 2 127.0.0.1:1 --health {health}",
        "member promote 2 --health {health}",
        "member remove 2 --health {health}",
        "member replace 2 --health {health}",
        "snapshot --health {health}",
        "token new web --health {health}",
        "token revoke web --health {health}",
        "transfer --health {health}",
        "upgrade --health {health}",
        "get k --endpoint {endpoint}",
        "put k v --endpoint {endpoint}",
        "lease grant 5 --endpoint {endpoint}",
        "watch k --endpoint {endpoint}",
    ],
)
def test_command_refuses(nodes: list[Node], tmp_path: Path, command: str) -> None:
    addresses = [f"127.0.0.1:{n.http if 'endpoint' in command else n.health}" for n in nodes]
    fields = dict.fromkeys(("health", "endpoint"), ",".join(addresses)) | {
        "file": tmp_path / "file"
    }
    refused = dengine(*(word.format(**fields) for word in command.split()), status=2)
    assert "belong to different clusters" in refused.stderr
    assert all(address in refused.stderr for address in addresses)
    assert (refused.stdout, [*tmp_path.iterdir()]) == ("", [])


@pytest.mark.long
def test_two_addresses_of_one_cluster_are_accepted(nodes: list[Node]) -> None:
    endpoint = f"127.0.0.1:1,127.0.0.1:{nodes[0].http},localhost:{nodes[0].http}"
    assert dengine("get", "k", "--endpoint", endpoint, status=0).stdout.strip() == "v"
