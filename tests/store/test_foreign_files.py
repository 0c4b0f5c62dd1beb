"""What other programs do to a data directory: files that are longer or shorter, and files that are
not dengine's. Everything that is whole is read."""
from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import dengine
from dengine.cli import root
from dengine.errors import CorruptionError
from tests.support.cluster import Cluster, eventually
from tests.torture.directories import fill, small_store

PUTS = 120
PAGE = 4096


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Several segments, two snapshots, and a log that begins within the first of these."""
    path = tmp_path / "db"
    with small_store(path, "DiskFirst") as store:
        fill(store, 0, PUTS)
    return path


def items(directory: Path) -> dict[bytes, bytes]:
    with dengine.open(directory) as store:
        return dict(store.items())


def run(*words: str | Path) -> Result:
    return CliRunner().invoke(root, [str(w) for w in words])


def segments(directory: Path) -> list[Path]:
    return [f for f in sorted((directory / "log").glob("*.seg")) if any(f.read_bytes())]


def echo(file: Path) -> None:
    """echo x >> FILE"""
    with file.open("ab") as opened:
        opened.write(b"x\n")


def padded(file: Path) -> None:
    """To the size of a larger block."""
    os.truncate(file, file.stat().st_size + 3 * PAGE + 512)


def without_zeros(file: Path) -> None:
    """By what takes zeros at the end for nothing."""
    file.write_bytes(file.read_bytes().rstrip(b"\0"))


@pytest.mark.parametrize("change", [echo, padded, without_zeros], ids=lambda f: f.__name__)
@pytest.mark.parametrize("which", [0, 2, -1])
def test_a_segment_of_another_length_is_whole(
        directory: Path, which: int, change: Callable[[Path], None]) -> None:
    whole = items(directory)
    file = segments(directory)[which]
    length = file.stat().st_size
    change(file)
    if file.stat().st_size != length:
        assert file.name in run("check", directory).output
    assert run("check", directory).exit_code < 2
    assert "needs no repair" in run("repair", directory, "--yes").output
    assert items(directory) == whole
    assert file.stat().st_size >= length        # what was cut off is there again
    for n in range(3):                          # it is appended to, and found again
        with dengine.open(directory) as store:
            assert dict(store.items()) == whole
            store["later"] = str(n)
            whole[b"later"] = b"%d" % n
    assert run("check", directory).exit_code == 0


def test_what_is_missing_is_said_and_the_rest_is_kept(directory: Path) -> None:
    """An interrupted copy, of a segment in the middle."""
    whole = items(directory)
    file = segments(directory)[1]
    os.truncate(file, 3 * PAGE + 1000)
    with pytest.raises(CorruptionError, match=(
            r"2\.seg, offset \d+: entry \d+ is missing: the file was truncated to 13288 "
            r"of 16384 bytes, but 0000000000000003\.seg continues after entry \d+")):
        dengine.open(directory)
    said = run("check", directory)
    assert said.exit_code == 2
    assert "is missing: the file was truncated to 13288 of 16384 bytes" in said.output
    assert run("repair", directory, "--yes").exit_code == 0
    kept = items(directory)
    assert kept
    assert kept.keys() <= whole.keys()


def test_a_snapshot_that_is_longer(directory: Path) -> None:
    """Also where it is the only one, and the log before it is gone."""
    with dengine.open(directory) as store:
        store.snapshot()
        whole = dict(store.items())
    saved = directory.with_name("saved")
    assert run("backup", directory, saved).exit_code == 0
    echo(saved)
    made = directory.with_name("made")
    assert run("restore", saved, made).exit_code == 0
    for file in (made / "snapshot").iterdir():
        echo(file)
    assert run("check", made).exit_code < 2
    assert items(made) == whole


@pytest.mark.parametrize("change", [echo, padded], ids=lambda f: f.__name__)
@pytest.mark.parametrize("name", ["meta", "lock", "log/reserve"])
def test_the_other_files(directory: Path, name: str, change: Callable[[Path], None]) -> None:
    whole = items(directory)
    change(directory / name)
    assert run("check", directory).exit_code == 0
    assert items(directory) == whole


def test_the_second_half_of_meta_is_gone(directory: Path) -> None:
    whole = items(directory)
    os.truncate(directory / "meta", PAGE)
    assert run("check", directory).exit_code == 1
    assert items(directory) == whole
    assert (directory / "meta").stat().st_size == 2 * PAGE
    assert run("check", directory).exit_code == 0


def test_files_of_others_are_left_alone(directory: Path) -> None:
    """What editors, file managers, network file systems and careful people leave."""
    with dengine.open(directory) as store:
        store.snapshot()
        whole = dict(store.items())
    first = segments(directory)[0]
    snapshot = next((directory / "snapshot").iterdir())
    strange = []
    for folder, file in ((directory, directory / "meta"), (first.parent, first),
                         (snapshot.parent, snapshot)):
        for name in (f".{file.name}.swp", ".DS_Store", f"{file.name}~", ".nfs000000000123",
                     f"{file.name}.bak", f"{file.stem} (copy){file.suffix}", f"Copy of {file.name}",
                     f"{file.name}.new~", "old.seg", "old.snap", "old.seg.new", "old.snap.new",
                     "old.snap.part"):
            shutil.copy(file, folder / name)
            strange.append(folder / name)
        (folder / "lost+found").mkdir()
        (folder / "old.seg.d").mkdir()
        strange += [folder / "lost+found", folder / "old.seg.d"]
    assert run("check", directory).exit_code == 0
    assert run("log", "dump", directory).exit_code == 0
    for _ in range(2):
        with dengine.open(directory) as store:
            assert dict(store.items()) == whole
            store.snapshot()
    assert [file for file in strange if not file.exists()] == []


def test_a_log_that_is_cut_short_while_it_is_open(tmp_path: Path) -> None:
    """The leader reads it for a follower that was away: an error like any other, and a snapshot."""
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        away = 1 + leader % 3
        assert cluster.terminate(away) == 0
        for n in range(100):
            assert cluster.put(leader, f"k{n}", "v" * 1000).status == 200
        assert len(segments(cluster.nodes[leader].data)) == 2       # both are mapped
        os.truncate(segments(cluster.nodes[leader].data)[0], 3 * PAGE)
        cluster.start(away)
        eventually("the follower has all", lambda: all(
            cluster.get(away, key, "eventual").status == 200 for key in ("k0", "k99")), 20)
        assert cluster.leader() == leader
        log = cluster.nodes[leader].log         # notes of the core are written a moment later
        eventually("the leader says why", lambda: (
            "followers that need them will get a snapshot" in log.read_text()), 20)


def test_a_new_node_in_a_volume_of_its_own(tmp_path: Path) -> None:
    """The root of one has `lost+found`."""
    for folder in ("", "log", "snapshot"):
        (tmp_path / folder / "lost+found").mkdir(parents=True)
    (tmp_path / "log" / "old.seg~").touch()
    with dengine.open(tmp_path) as store:
        store["k"] = "v"
    assert items(tmp_path) == {b"k": b"v"}
