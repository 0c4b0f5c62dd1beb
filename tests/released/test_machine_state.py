"""The decimal context and saved cycles, between 0.7 and this version."""

import shutil

import pytest

from dengine import Client
from tests.released.versions import RELEASED, THIS, Mixed, run
from tests.support.cluster import ROOT

pytestmark = pytest.mark.released("0.7")
OLD = RELEASED["0.7"]
PROGRAM = ROOT / "tests" / "machines" / "billing.py"


def billing(tree, *arguments):
    done = run(tree, PROGRAM, *arguments)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


@pytest.mark.parametrize("way", ["store", "shared", "own", "current"])
def test_changed_decimal_context_replays_to_the_same_state(tmp_path, way):
    acknowledged = billing(OLD, way, tmp_path / "data", 10)
    assert acknowledged == ("1.20 []" if way == "own" else "1.30 []")
    assert billing(THIS, way, tmp_path / "data", 0) == acknowledged


def test_servers_of_both_versions_round_alike(tmp_path):
    cluster = Mixed(tmp_path, {1: OLD}, settings={"machines": {"taxes": "billing:Taxes"}})
    for node in cluster.nodes.values():
        shutil.copy(PROGRAM, node.directory)

    def call(i, method):
        with Client(f"127.0.0.1:{cluster.nodes[i].http}", timeout=20) as client:
            return getattr(client.machine("taxes"), method)()

    with cluster:
        for i in cluster.nodes:
            call(i, "sell")
        assert [call(i, "report") for i in cluster.nodes] == ["0.39 []"] * 3
        cluster.terminate(1)
        cluster.trees.clear()
        cluster.start(1)
        assert call(1, "report") == "0.39 []"


def test_saved_cycle_is_loaded_by_the_previous_release(tmp_path):
    assert billing(THIS, "link", tmp_path / "data", 0) == "0 [True]"
    assert billing(OLD, "store", tmp_path / "data", 0) == "0 [True]"
