"""`dengine status` and `member replace` during a snapshot transfer between two versions."""

import pytest

from tests.cli.invoke import dengine
from tests.released import versions
from tests.support.held_transfer import SETTINGS, emptied_node, health_ports, replace_until_held


@pytest.mark.parametrize("old", versions.releases(since=5))
@pytest.mark.parametrize("old_nodes", [(1, 2), (3,), (1, 2, 3)], ids=["sender", "receiver", "both"])
def test_either_command_works_with_either_node(tmp_path, old, old_nodes):
    tree = versions.RELEASED[old]
    cluster = versions.Mixed(tmp_path, dict.fromkeys(old_nodes, tree), settings=SETTINGS)
    with emptied_node(cluster):
        replace_until_held(cluster)
        health = "--health", health_ports(cluster)
        shown = dengine("status", *health, status=0).output
        assert "node 3 is getting its data from the leader" in shown
        assert ("node 3 is receiving a snapshot" in shown) == (len(old_nodes) < 3 or old != "0.6")
        assert "13 MiB" in shown
        assert "member replace" not in shown
        assert "do not retry" in dengine("member", "replace", 3, *health, "--timeout", 1).output
        done = versions.run(tree, "-m", "dengine", "status", *health)
        assert (done.returncode, done.stderr) == (0, "")
