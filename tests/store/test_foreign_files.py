"""Data directories that other programs have touched: extended, truncated and unrelated files.

All data that is intact must still be read.
"""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import dengine
from dengine._node.datadir import Directory
from dengine._system.unix import address_of
from dengine.errors import CorruptionError, LockedError, StorageError
from tests.campaigns.torture.directories import fill, small_store
from tests.cli.invoke import dengine as run
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run as run_async

PUTS = 120
PAGE = 4096


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with several segments and two snapshots, whose log overlaps the older one."""
    path = tmp_path / "db"
    with small_store(path, "DiskFirst") as store:
        fill(store, 0, PUTS)
    return path


def items(directory: Path) -> dict[bytes, bytes]:
    with dengine.open(directory) as store:
        return dict(store.items())


def segments(directory: Path) -> list[Path]:
    return [f for f in sorted((directory / "log").glob("*.seg")) if any(f.read_bytes())]


def append_line(file: Path) -> None:
    """echo x >> FILE"""
    with file.open("ab") as opened:
        opened.write(b"x\n")


def pad(file: Path) -> None:
    """Pad the file, as if to a larger block size."""
    os.truncate(file, file.stat().st_size + 3 * PAGE + 512)


def strip_zeros(file: Path) -> None:
    """Strip the trailing zeros, as some copy tools do."""
    file.write_bytes(file.read_bytes().rstrip(b"\0"))


@pytest.mark.parametrize("change", [append_line, pad, strip_zeros], ids=lambda f: f.__name__)
@pytest.mark.parametrize("which", [0, 2, -1])
def test_segment_with_a_changed_length_is_still_readable(
    directory: Path, which: int, change: Callable[[Path], None]
) -> None:
    expected = items(directory)
    file = segments(directory)[which]
    length = file.stat().st_size
    change(file)
    if file.stat().st_size != length:
        assert file.name in run("check", directory).output
    assert run("check", directory).exit_code < 2
    assert "needs no repair" in run("repair", directory, "--yes").output
    assert items(directory) == expected
    assert file.stat().st_size >= length  # the stripped zeros are restored
    for n in range(3):  # later appends survive a reopen
        with dengine.open(directory) as store:
            assert dict(store.items()) == expected
            store["later"] = str(n)
            expected[b"later"] = b"%d" % n
    assert run("check", directory).exit_code == 0


def test_truncated_segment_is_reported_and_repair_keeps_the_rest(directory: Path) -> None:
    """Simulate an interrupted copy of a segment in the middle of the log."""
    expected = items(directory)
    file = segments(directory)[1]
    os.truncate(file, 3 * PAGE + 1000)
    with pytest.raises(
        CorruptionError,
        match=(
            r"2\.seg, offset \d+: entry \d+ is missing: the file was truncated to 13288 "
            r"of 16384 bytes, but 0000000000000003\.seg continues after entry \d+"
        ),
    ):
        dengine.open(directory)
    result = run("check", directory)
    assert result.exit_code == 2
    assert "is missing: the file was truncated to 13288 of 16384 bytes" in result.output
    assert run("repair", directory, "--yes").exit_code == 0
    kept = items(directory)
    assert kept
    assert kept.keys() <= expected.keys()


def test_snapshot_with_trailing_bytes(directory: Path) -> None:
    """The snapshot must load even if it is the only one and the log before it is gone."""
    with dengine.open(directory) as store:
        store.snapshot()
        expected = dict(store.items())
    saved = directory.with_name("saved")
    assert run("backup", directory, saved).exit_code == 0
    append_line(saved)
    restored = directory.with_name("made")
    assert run("restore", saved, restored).exit_code == 0
    for file in (restored / "snapshot").iterdir():
        append_line(file)
    assert run("check", restored).exit_code < 2
    assert items(restored) == expected


@pytest.mark.parametrize("change", [append_line, pad], ids=lambda f: f.__name__)
@pytest.mark.parametrize("name", ["meta", "lock", "log/reserve"])
def test_trailing_bytes_in_the_other_files(
    directory: Path, name: str, change: Callable[[Path], None]
) -> None:
    expected = items(directory)
    change(directory / name)
    assert run("check", directory).exit_code == 0
    assert items(directory) == expected


def test_meta_file_without_its_second_copy(directory: Path) -> None:
    expected = items(directory)
    os.truncate(directory / "meta", PAGE)
    assert run("check", directory).exit_code == 1
    assert items(directory) == expected
    assert (directory / "meta").stat().st_size == 2 * PAGE
    assert run("check", directory).exit_code == 0


def test_unrelated_files_are_left_alone(directory: Path) -> None:
    """These are left behind by editors, file managers, NFS and manual backups."""
    with dengine.open(directory) as store:
        store.snapshot()
        expected = dict(store.items())
    first = segments(directory)[0]
    snapshot = next((directory / "snapshot").iterdir())
    unrelated = []
    for parent, file in (
        (directory, directory / "meta"),
        (first.parent, first),
        (snapshot.parent, snapshot),
    ):
        for name in (
            f".{file.name}.swp",
            ".DS_Store",
            f"{file.name}~",
            ".nfs000000000123",
            f"{file.name}.bak",
            f"{file.stem} (copy){file.suffix}",
            f"Copy of {file.name}",
            f"{file.name}.new~",
            "old.seg",
            "old.snap",
            "old.seg.new",
            "old.snap.new",
            "old.snap.part",
        ):
            shutil.copy(file, parent / name)
            unrelated.append(parent / name)
        (parent / "lost+found").mkdir()
        (parent / "old.seg.d").mkdir()
        unrelated += [parent / "lost+found", parent / "old.seg.d"]
    assert run("check", directory).exit_code == 0
    assert run("log", "dump", directory).exit_code == 0
    for _ in range(2):
        with dengine.open(directory) as store:
            assert dict(store.items()) == expected
            store.snapshot()
    assert [file for file in unrelated if not file.exists()] == []


@pytest.mark.parametrize(
    ("name", "text", "refused"),
    [
        ("lock", "mine", True),
        ("lock", "123\n", True),
        ("meta.new", "mine", True),
        ("log/reserve", "mine", True),
        ("log/reserve.new", "mine", True),
        ("socket", "mine", False),
        ("clock", "12:30", False),
    ],
)
def test_file_with_a_reserved_name_is_kept(
    tmp_path: Path, name: str, text: str, refused: bool
) -> None:
    file = tmp_path / name
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)
    file.chmod(0o644)
    for counts in (False, True):
        if refused:
            with pytest.raises(StorageError, match=f"did not create.*{name}"):
                dengine.open(tmp_path, count_downtime=counts)
            assert len(os.listdir(tmp_path)) == 1
        else:
            dengine.open(tmp_path, count_downtime=counts).close()
    assert file.read_text() == text


def test_token_file_of_the_operator_is_kept(tmp_path: Path) -> None:
    node = Cluster(tmp_path, 1, settings={"access.required": True}).nodes[1]
    node.data.mkdir()
    (node.data / "admin.token").write_text("admin.secret")
    with pytest.raises(StorageError, match=r"admin\.token was not created by this node"):
        run_async(dengine.Engine.open(node.config, health_port=node.health).start())
    assert (node.data / "admin.token").read_text() == "admin.secret"


def test_socket_is_removed_only_if_nothing_listens(tmp_path: Path) -> None:
    file = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as other, address_of(str(file)) as address:
        other.bind(address)
        other.listen()
        with closing(Directory(tmp_path)) as opened, pytest.raises(LockedError, match="listening"):
            opened.listen()
        assert file.exists()
    dengine.open(tmp_path).close()
    assert not file.exists()


@pytest.mark.long
def test_log_truncated_while_the_node_runs(tmp_path: Path) -> None:
    """The leader hits the damage while catching up a follower, and sends a snapshot instead."""
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        lagging = 1 + leader % 3
        assert cluster.terminate(lagging) == 0
        for n in range(100):
            assert cluster.put(leader, f"k{n}", "v" * 1000).status == 200
        assert len(segments(cluster.nodes[leader].data)) == 2  # both are mapped
        os.truncate(segments(cluster.nodes[leader].data)[0], 3 * PAGE)
        cluster.start(lagging)
        eventually(
            "the follower has caught up",
            lambda: all(
                cluster.get(lagging, key, "eventual").status == 200 for key in ("k0", "k99")
            ),
            20,
        )
        assert cluster.leader() == leader
        log = cluster.nodes[leader].log  # the core's messages are logged with a delay
        eventually(
            "the leader logs the reason",
            lambda: "followers that need them will get a snapshot" in log.read_text(),
            20,
        )


def test_new_store_on_dedicated_volumes(tmp_path: Path) -> None:
    """The root of a new volume contains `lost+found`."""
    for subdirectory in ("", "log", "snapshot"):
        (tmp_path / subdirectory / "lost+found").mkdir(parents=True)
    (tmp_path / "log" / "old.seg~").touch()
    with dengine.open(tmp_path) as store:
        store["k"] = "v"
    assert items(tmp_path) == {b"k": b"v"}
