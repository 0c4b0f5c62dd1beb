"""The member list shows where each node is, whether the log or `initial_cluster` is newer."""

import shutil
from pathlib import Path

import pytest

from tests.cli.invoke import dengine
from tests.support.cluster import Cluster, Node, eventually, free_ports, request

pytestmark = pytest.mark.long


def move(node: Node, *informed: Node) -> None:
    """Give the node a new Raft port, in the configuration files of `informed`."""
    old, node.raft = node.raft, free_ports(1)[0]
    for each in informed:
        each.config.write_text(each.config.read_text().replace(f':{old}"', f':{node.raft}"'))


def wait_for_addresses(cluster: Cluster) -> None:
    expected = [f"127.0.0.1:{node.raft}" for node in cluster.nodes.values()]
    for node in cluster.nodes.values():
        eventually(
            f"node {node.id} lists {expected}",
            lambda node=node: (
                expected
                == [row["address"] for row in request(node.health, "GET", "/admin/members").json]
            ),
            20,
        )


def test_addresses_edited_in_the_configuration_are_listed(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        for i in cluster.nodes:
            cluster.wait_caught_up(i)
        cluster.stop()
        for node in cluster.nodes.values():
            move(node, *cluster.nodes.values())
        cluster.start(*cluster.nodes)
        wait_for_addresses(cluster)
        assert cluster.put(cluster.wait_leader(), "k", "v").status == 200


def test_outdated_configuration_does_not_hide_the_address_of_an_added_node(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        health = ",".join(f"127.0.0.1:{node.health}" for node in cluster.nodes.values())
        assert dengine("member", "remove", 1, "--health", health).exit_code == 0
        cluster.terminate(1)
        node = cluster.join(1)
        shutil.rmtree(node.data)
        move(node, node)
        cluster.start(1)
        assert (
            dengine(
                "member", "add", 1, f"127.0.0.1:{node.raft}", "--promote", "--health", health
            ).exit_code
            == 0
        )
        wait_for_addresses(cluster)
