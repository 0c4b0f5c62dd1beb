"""State machines whose programs disagree, in the logs of release 0.3 and beside its nodes."""

import pytest

from tests.life.outcomes import WAIT_S, Callers, entries_of, journals, repair
from tests.machines.journal import BROKEN
from tests.released import versions
from tests.support.cluster import eventually, request

OLD = dict.fromkeys((1, 2, 3), versions.RELEASED["0.3"])
pytestmark = pytest.mark.released("0.3")


def logged(node, key):
    return sum(path.read_bytes().count(key) for path in node.data.rglob("*.seg"))


def test_votes_and_state_transfers_replay_to_the_same_state(tmp_path):
    def add(entries):
        return {
            request(
                cluster.nodes[1].http, "POST", "/machines/journal/add", b"[%d, true]" % entry
            ).status
            for entry in entries
        }

    cluster = journals(tmp_path, {**OLD})
    for node in cluster.nodes.values():
        (node.directory / BROKEN).touch()
    with cluster:
        assert add(range(10)) == {400, 406}
        for i in (1, 2):
            (cluster.nodes[i].directory / BROKEN).unlink()
        assert add(range(10, 20)) >= {200}
        before = [entries_of(cluster, i) for i in cluster.nodes]
        cluster.kill(*cluster.nodes)
        assert all(logged(cluster.nodes[3], key) for key in (b"@vote", b"@request", b"@piece"))
        cluster.trees = {}
        cluster.start(*cluster.nodes)
        assert [entries_of(cluster, i) for i in cluster.nodes] == before


def test_upgrade_node_by_node_under_load(tmp_path):
    """The first upgraded node has a broken program, and copies the state from nodes of 0.3."""
    with journals(tmp_path, {**OLD}) as cluster:
        with Callers(cluster) as callers:
            for i, node in cluster.nodes.items():
                callers.wait_for_progress()
                cluster.terminate(i)
                del cluster.trees[i]
                if i == 1:
                    (node.directory / BROKEN).touch()
                cluster.start(i)
                eventually(
                    "node 1 has copied the state",
                    lambda: "continuing from the state" in cluster.nodes[1].log.read_text(),
                    WAIT_S,
                )
                callers.wait_for_progress()
                repair(cluster, i)
                entries_of(cluster, i)
            eventually(
                "the cluster version is raised",
                lambda: (
                    request(
                        cluster.nodes[cluster.wait_leader()].health, "POST", "/admin/upgrade"
                    ).status
                    == 200
                ),
                WAIT_S,
            )
            callers.wait_for_progress()
        assert callers.violations() == []
        assert logged(cluster.nodes[1], b"@outcomes")
        cluster.kill(*cluster.nodes)
        cluster.start(*cluster.nodes)
        assert callers.violations() == []


def test_success_is_recorded_without_raising_the_cluster_version(tmp_path):
    """Release 0.3 creates the store, and understands what the current version has recorded."""

    def run(tree, code):
        return versions.run(
            tree,
            "-c",
            "\n".join(
                [
                    f"import os, sys, dengine; os.chdir({str(home)!r}); from journal import "
                    "Journal",
                    "store = dengine.open('data', machines={'journal': Journal()})",
                    f"journal = store.machine('journal'); print({code}, flush=True); os._exit(0)",
                ]
            ),
        )

    home = journals(tmp_path).nodes[1].directory
    assert run(OLD[1], "journal.add(1, False)").returncode == 0
    assert run(versions.THIS, "journal.add(2, True)").returncode == 0
    (home / BROKEN).touch()
    assert "has succeeded according to the log" in run(versions.THIS, "journal.all()").stderr
    (home / BROKEN).unlink()
    assert run(OLD[1], "journal.all()").stdout == "[1, 2]\n"
