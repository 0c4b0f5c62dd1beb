"""`dengine recover`: start a new cluster from one node after the quorum is permanently lost."""

import shutil
from pathlib import Path

import pytest

import dengine
from tests.cli.invoke import dengine as command
from tests.support.cluster import Cluster, eventually

JUMP = 1_000_000_000


@pytest.fixture
def survivor(tmp_path: Path) -> Path:
    """Return the data directory of a follower whose cluster has been killed."""
    with Cluster(tmp_path / "cluster", settings={"raft.snapshot.entries": 20}) as cluster:
        leader = cluster.wait_leader()
        for i in range(50):
            assert cluster.put(leader, f"k{i % 40}", str(i)).status == 200
        follower = next(i for i in cluster.nodes if i != leader)
        cluster.wait_caught_up(follower)
        cluster.kill(*cluster.nodes)
    return cluster.nodes[follower].data


def files(directory: Path) -> dict[Path, bytes]:
    return {
        p: p.read_bytes() for p in sorted(directory.rglob("*")) if p.is_file() and p.name != "lock"
    }


@pytest.mark.long
def test_recover_without_a_target_only_reports(survivor: Path) -> None:
    before = files(survivor)
    result = command("recover", survivor)
    assert result.exit_code == 0, result.output
    assert "whose voters are 1, 2, 3" in result.output
    assert "is lost" in result.output
    assert "Nothing was changed" in result.output
    assert files(survivor) == before


def test_recover_copies_all_data_into_a_new_cluster(survivor: Path, tmp_path: Path) -> None:
    before = files(survivor)
    result = command("recover", survivor, tmp_path / "new", "--yes")
    assert result.exit_code == 0, result.output
    assert files(survivor) == before, "the old directory must not change"
    with dengine.open(tmp_path / "new") as store:
        assert dict(store.items()) == {
            b"k%d" % i: b"%d" % (i + 40 if i < 10 else i) for i in range(40)
        }
        revision = store.revision
        assert revision >= JUMP + 50
        assert store.put("more", "1") == revision + 1


@pytest.mark.long
def test_damaged_log_is_recovered_up_to_the_damage(survivor: Path, tmp_path: Path) -> None:
    log = max(file for file in (survivor / "log").glob("*.seg") if b"k9" in file.read_bytes())
    data = bytearray(log.read_bytes())
    at = data.rindex(b"k9")
    data[at] ^= 1
    log.write_bytes(data)
    result = command("recover", survivor, tmp_path / "new", "--yes")
    assert result.exit_code == 0, result.output
    assert "does not match its checksum" in result.output
    with dengine.open(tmp_path / "new") as store:
        assert len(store) == 40


@pytest.mark.long
def test_non_empty_target_and_missing_meta_are_refused(survivor: Path, tmp_path: Path) -> None:
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "file").write_text("")
    result = command("recover", survivor, tmp_path / "full", "--yes")
    assert (result.exit_code, "is not empty" in result.output) == (1, True)
    (survivor / "meta").unlink()
    result = command("recover", survivor)
    assert (result.exit_code, "has no readable `meta`" in result.output) == (1, True)


@pytest.mark.long
def test_recover_asks_for_confirmation(survivor: Path, tmp_path: Path) -> None:
    result = command("recover", survivor, tmp_path / "new", input="n\n")
    assert result.exit_code == 1
    assert not (tmp_path / "new").exists()


@pytest.mark.long
def test_documented_procedure_rebuilds_the_cluster(tmp_path: Path) -> None:
    """The survivor keeps its configuration, so it forms no new cluster if it loses its data."""
    with Cluster(tmp_path) as cluster:
        assert cluster.put(3, "k", "v").status == 200
        cluster.kill(1, 2, 3)
        survivor = cluster.nodes[3]
        assert command("recover", survivor.data, tmp_path / "new", "--yes").exit_code == 0
        for node in cluster.nodes.values():
            shutil.rmtree(node.data)
            node.config.write_text(
                node.config.read_text().replace("cluster = { ", "cluster = { join = true, ", 1)
            )
        (tmp_path / "new").rename(survivor.data)
        cluster.start(3)
        health = ",".join(f"127.0.0.1:{node.health}" for node in cluster.nodes.values())
        for node in (cluster.nodes[1], cluster.nodes[2]):
            node.process = cluster.spawn(node.id)
            added = command(
                "member", "add", node.id, f"127.0.0.1:{node.raft}", "--promote", "--health", health
            )
            assert added.exit_code == 0, added.output
        assert f"127.0.0.1:{survivor.raft}" in command("member", "list", "--health", health).output
        cluster.kill(3)
        shutil.rmtree(survivor.data)
        survivor.process = cluster.spawn(3)
        assert command("member", "replace", 3, "--health", health).exit_code == 0
        assert eventually("node 3 serves", lambda: cluster.get(3, "k").status == 200, 20)
