"""`dengine recover`: start a new cluster from one node after the quorum is permanently lost."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import dengine
from dengine.cli import root
from tests.support.cluster import Cluster

JUMP = 1_000_000_000


def run(*arguments: object, typed: str = "") -> Result:
    return CliRunner().invoke(root, ["recover", *map(str, arguments)], input=typed)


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
    return {p: p.read_bytes() for p in sorted(directory.rglob("*"))
            if p.is_file() and p.name != "lock"}


def test_recover_without_a_target_only_reports(survivor: Path) -> None:
    before = files(survivor)
    result = run(survivor)
    assert result.exit_code == 0, result.output
    assert "whose voters are 1, 2, 3" in result.output
    assert "is lost" in result.output
    assert "Nothing was changed" in result.output
    assert files(survivor) == before


def test_recover_copies_all_data_into_a_new_cluster(survivor: Path, tmp_path: Path) -> None:
    before = files(survivor)
    result = run(survivor, tmp_path / "new", "--yes")
    assert result.exit_code == 0, result.output
    assert files(survivor) == before, "the old directory must not change"
    with dengine.open(tmp_path / "new") as store:
        assert dict(store.items()) == {
            b"k%d" % i: b"%d" % (i + 40 if i < 10 else i) for i in range(40)}
        assert store.revision == JUMP + 50
        assert store.put("more", "1") == JUMP + 51


def test_damaged_log_is_recovered_up_to_the_damage(survivor: Path, tmp_path: Path) -> None:
    log = max(file for file in (survivor / "log").glob("*.seg") if b"k9" in file.read_bytes())
    data = bytearray(log.read_bytes())
    at = data.rindex(b"k9")
    data[at] ^= 1
    log.write_bytes(data)
    result = run(survivor, tmp_path / "new", "--yes")
    assert result.exit_code == 0, result.output
    assert "does not match its checksum" in result.output
    with dengine.open(tmp_path / "new") as store:
        assert len(store) == 40


def test_non_empty_target_and_missing_meta_are_refused(survivor: Path, tmp_path: Path) -> None:
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "file").write_text("")
    result = run(survivor, tmp_path / "full", "--yes")
    assert (result.exit_code, "is not empty" in result.output) == (1, True)
    (survivor / "meta").unlink()
    result = run(survivor)
    assert (result.exit_code, "has no readable `meta`" in result.output) == (1, True)


def test_recover_asks_for_confirmation(survivor: Path, tmp_path: Path) -> None:
    result = run(survivor, tmp_path / "new", typed="n\n")
    assert result.exit_code == 1
    assert not (tmp_path / "new").exists()
