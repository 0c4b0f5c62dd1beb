"""What an operator is told while a replaced node receives a snapshot."""

import re
from pathlib import Path

import pytest

from tests.cli.invoke import dengine
from tests.support.cluster import Cluster, eventually, request
from tests.support.held_transfer import (
    SETTINGS,
    WAIT_S,
    emptied_node,
    health_ports,
    replace_until_held,
    state,
)

pytestmark = pytest.mark.long


def test_transfer_is_shown_and_nothing_advises_starting_over(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, settings=SETTINGS)

    def status(*nodes: int) -> str:
        return " ".join(dengine("status", "--health", health_ports(cluster, *nodes)).output.split())

    def has_logged(node: int, pattern: str) -> bool:
        return bool(re.search(pattern, cluster.nodes[node].log.read_text()))

    with emptied_node(cluster) as release:
        leader = cluster.wait_leader()
        assert "dengine member replace 3" in status()
        replace_until_held(cluster)

        progress = rf"3 is receiving a snapshot from node {leader}: \d\d% \([\d.]+ MiB of 13 MiB\)"
        for shown in (status(), status(3), status(leader)):
            assert len(re.findall(progress, shown)) == 1, shown
            assert "member replace" not in shown
        assert re.search(rf"{leader} │ \S+ │ 28 │ 13 MiB │ [\d.]+ [MG]iB", status())
        for node in (leader, 3):
            page = request(cluster.nodes[node].health, "GET", "/").body.decode()
            assert re.search(progress, page)
            assert "not formed" not in page
            assert "not connected" not in page
        snapshot = r"the snapshot at entry \d+ \(13 MiB\)"
        eventually(
            "both ends log it",
            lambda: (
                has_logged(leader, f"sending {snapshot} to node 3")
                and has_logged(3, f"receiving {snapshot} from node {leader}")
            ),
            WAIT_S,
        )

        again = request(cluster.nodes[leader].health, "POST", "/admin/member/replace?id=3")
        assert again.status == 400
        assert "node 3 is catching up" in again.json["detail"]
        replace = "member", "replace", 3, "--health", health_ports(cluster)
        assert "do not retry" in dengine(*replace, "--timeout", 1).output

        release()
        eventually("it is a voter", lambda: cluster.check(3, "/replica") == 200, WAIT_S)
        assert [state(cluster, node)["snapshot_transfers"] for node in cluster.nodes] == [[]] * 3
        assert "snapshot" not in status()
