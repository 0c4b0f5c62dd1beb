"""`dengine rejoin`: bring back a node that lost its hard state. Uses real processes."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import Result

from dengine._core.node import restore
from dengine._node.datadir import setup_of
from dengine._system.files import Files
from dengine.cli.fsck.scan import scan_directory
from dengine.config import load
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Cluster, eventually

pytestmark = pytest.mark.long

SETTLE_S = 5.0
ELECTION_S = 3.0  # more than twice the maximum election timeout
PAGE = 4096


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as started:
        yield started


def missing(meta: Path, _: bytes) -> None:
    meta.unlink()


def damaged(meta: Path, _: bytes) -> None:
    data = bytearray(meta.read_bytes())
    data[20] ^= 1
    data[PAGE + 20] ^= 1
    meta.write_bytes(data)


def older(meta: Path, before: bytes) -> None:
    meta.write_bytes(before)


def rejoin(cluster: Cluster, node: int, *others: int) -> Result:
    own = cluster.nodes[node]
    return cli(
        "rejoin",
        own.data,
        "--config-path",
        own.config,
        "--health",
        ",".join(f"127.0.0.1:{cluster.nodes[i].health}" for i in others),
    )


def put(cluster: Cluster, node: int, key: str) -> None:
    assert cluster.put(node, key, "v").status == 200


@pytest.mark.parametrize("damage", [missing, damaged, older], ids=lambda f: f.__name__)
def test_node_that_lost_its_hard_state_can_rejoin(
    cluster: Cluster, damage: Callable[[Path, bytes], None]
) -> None:
    leader = cluster.wait_leader()
    victim = next(i for i in (1, 2, 3) if i != leader)
    meta = cluster.nodes[victim].data / "meta"
    before = meta.read_bytes()
    put(cluster, leader, "a")
    cluster.kill(leader)  # puts a later term into every log
    now = cluster.wait_leader(other_than=[leader])
    put(cluster, now, "b")
    cluster.start(leader)
    cluster.wait_caught_up(leader)
    cluster.wait_caught_up(victim)
    assert cluster.terminate(victim) == 0
    damage(meta, before)
    process = cluster.nodes[victim].process = cluster.spawn(victim)
    assert process.wait(10) == 1
    assert "dengine rejoin" in cluster.nodes[victim].log.read_text()
    others = [i for i in (1, 2, 3) if i != victim]
    term = cluster.health(cluster.wait_leader())["term"]  # type: ignore[index]

    cluster.terminate(others[0])  # rejoin needs all other nodes
    lost = meta.read_bytes() if meta.exists() else None
    assert rejoin(cluster, victim, *others).exit_code == 3
    assert rejoin(cluster, victim, others[1]).exit_code == 3
    assert (meta.read_bytes() if meta.exists() else None) == lost
    cluster.start(others[0])
    cluster.wait_leader()

    done = rejoin(cluster, victim, *others)
    assert done.exit_code == 0, done.output
    state = scan_directory(str(cluster.nodes[victim].data)).meta
    assert state is not None
    assert (state["vote"], state["doubt"]) == (victim, 1)  # it cannot vote again in this term
    assert state["term"] >= term
    cluster.start(victim)
    cluster.wait_caught_up(victim)
    eventually(
        "it recovers", lambda: (cluster.health(victim) or {}).get("recovering") is False, SETTLE_S
    )
    health = cluster.health(victim)
    assert health is not None
    assert health["term"] >= term
    for key in "ab":
        assert cluster.get(victim, key, "eventual").status == 200
    leader = cluster.wait_leader()
    gone = next(i for i in others if i != leader) if leader == victim else leader
    cluster.kill(gone)  # its vote counts again towards the quorum
    put(cluster, cluster.wait_leader(other_than=[gone]), "c")


def test_rejoin_with_meta_in_place_lowers_neither_term_nor_sequence(cluster: Cluster) -> None:
    put(cluster, 3, "a")
    cluster.terminate(3)
    node = cluster.nodes[3]
    before = scan_directory(str(node.data))
    setup = setup_of(load(node.config))
    setup.incarnation = before.incarnation
    with Files(str(node.data)) as files:  # as if it had campaigned, unseen by its peers
        restore.rejoin(files, setup, 50, 1 << 30)
    before = scan_directory(str(node.data))
    assert rejoin(cluster, 3, 1).exit_code == 3
    assert scan_directory(str(node.data)).meta == before.meta
    assert rejoin(cluster, 3, 1, 2).exit_code == 0
    after = scan_directory(str(node.data)).meta
    assert (after["term"], after["doubt"]) == (50, 1)
    assert after["sequence"] > before.meta["sequence"]


def test_node_restored_from_an_old_copy_stops_until_it_rejoins(
    cluster: Cluster, tmp_path: Path
) -> None:
    """It may have forgotten votes, so it stops when its peers know of a later start."""
    leader = cluster.wait_leader()
    victim, third = (i for i in (1, 2, 3) if i != leader)
    put(cluster, leader, "a")
    cluster.wait_caught_up(victim)
    assert cluster.terminate(victim) == 0
    data = cluster.nodes[victim].data
    older = tmp_path / "older"
    shutil.copytree(data, older)
    cluster.start(victim)
    put(cluster, victim, "b")
    assert cluster.terminate(victim) == 0
    shutil.rmtree(data)
    shutil.copytree(older, data)
    process = cluster.nodes[victim].process = cluster.spawn(victim)
    assert process.wait(10) == 1
    log = cluster.nodes[victim].log.read_text()
    assert "an outdated copy" in log
    assert "dengine rejoin" in log
    (data / "meta").rename(data / "meta.older")
    assert rejoin(cluster, victim, leader, third).exit_code == 0
    cluster.start(victim)
    cluster.wait_caught_up(victim)
    assert cluster.get(victim, "b", "eventual").status == 200


def test_vote_of_a_rejoined_node_counts_only_after_it_catches_up(cluster: Cluster) -> None:
    leader = cluster.wait_leader()
    victim, third = (i for i in (1, 2, 3) if i != leader)
    put(cluster, leader, "a")
    cluster.wait_caught_up(victim)
    assert cluster.terminate(victim) == 0
    (cluster.nodes[victim].data / "meta").unlink()
    assert rejoin(cluster, victim, leader, third).exit_code == 0
    cluster.kill(leader, third)
    cluster.start(victim, third)
    with pytest.raises(AssertionError, match="a leader with its vote"):
        eventually("a leader with its vote", cluster.leader, ELECTION_S)
    cluster.start(leader)
    put(cluster, cluster.wait_leader(), "b")


def test_rejoin_refuses_to_rely_on_a_wiped_node(cluster: Cluster) -> None:
    leader = cluster.wait_leader()
    victim, wiped = (i for i in (1, 2, 3) if i != leader)
    put(cluster, leader, "a")
    cluster.wait_caught_up(victim)
    for node in (victim, wiped):
        assert cluster.terminate(node) == 0
    shutil.rmtree(cluster.nodes[wiped].data)
    cluster.start(wiped)
    meta = cluster.nodes[victim].data / "meta"
    meta.unlink()
    refused = rejoin(cluster, victim, leader, wiped)
    assert (refused.exit_code, "has no log" in refused.output) == (3, True)
    assert not meta.exists()


def test_rejoin_refuses_nodes_of_another_cluster(cluster: Cluster, tmp_path: Path) -> None:
    leader = cluster.wait_leader()
    victim = next(i for i in (1, 2, 3) if i != leader)
    put(cluster, leader, "a")
    cluster.wait_caught_up(victim)
    assert cluster.terminate(victim) == 0
    meta = cluster.nodes[victim].data / "meta"
    meta.unlink()
    with Cluster(tmp_path / "other", settings={"cluster.name": "other"}) as other:
        own = cluster.nodes[victim]
        refused = cli(
            "rejoin",
            own.data,
            "--config-path",
            own.config,
            "--health",
            ",".join(f"127.0.0.1:{n.health}" for n in other.nodes.values()),
        )
    assert refused.exit_code == 1
    assert "belongs to cluster" in refused.output
    assert not meta.exists()


def test_rejoin_needs_peers_and_the_configuration_of_the_stopped_node(cluster: Cluster) -> None:
    put(cluster, 3, "a")
    cluster.kill(3)
    (cluster.nodes[3].data / "meta").unlink()
    assert rejoin(cluster, 3).exit_code == 2
    shutil.copy(cluster.nodes[1].config, cluster.nodes[3].config)
    refused = rejoin(cluster, 3, 1, 2)
    assert (refused.exit_code, "is for node 1" in refused.output) == (2, True)
