"""A command that is given the addresses of two clusters refuses to choose between them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.invoke import dengine
from tests.support.cluster import Cluster


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The health ports of two single nodes, which have the same cluster name and node ID."""
    with (
        Cluster(tmp_path_factory.mktemp("first"), 1) as first,
        Cluster(tmp_path_factory.mktemp("second"), 1) as second,
    ):
        for each in (first, second):
            assert each.put(1, "k", "v").status == 200
        yield [f"127.0.0.1:{each.nodes[1].health}" for each in (first, second)]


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
    ],
)
def test_command_refuses(addresses: list[str], tmp_path: Path, command: str) -> None:
    fields = {"health": ",".join(addresses), "file": tmp_path / "file"}
    refused = dengine(*(word.format(**fields) for word in command.split()), status=2)
    assert "belong to different clusters" in refused.stderr
    assert all(address in refused.stderr for address in addresses)
    assert (refused.stdout, [*tmp_path.iterdir()]) == ("", [])
