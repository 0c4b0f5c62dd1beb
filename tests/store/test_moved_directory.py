"""A directory that is renamed, or whose symbolic link is switched, while its store is open."""

import shutil
from pathlib import Path

import pytest

import dengine
from dengine import errors
from dengine._system.backend import PORTABLE
from dengine.errors import StorageError
from tests.cli.invoke import dengine as cli
from tests.shared.processes import kill, node_pid
from tests.support.cluster import Cluster

DATA = {b"%d" % i: bytes([i]) * 100_000 for i in range(40)}  # needs several new segments


def contents(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}


def create_other(directory: Path) -> dict[Path, bytes]:
    with dengine.open(directory) as other:
        other["other"] = "store"
        other.snapshot()
    return contents(directory)


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_store_keeps_to_its_own_files(tmp_path: Path, strategy: dengine.config.Strategy) -> None:
    path, moved = tmp_path / "data", tmp_path / "moved"
    with dengine.open(path, strategy=strategy) as store:
        path.rename(moved)
        before = create_other(path)
        for _ in range(3):  # the third removes a snapshot and segments
            store.update(DATA)
            if PORTABLE:
                with pytest.raises(StorageError, match="was moved"):
                    store.snapshot()
            else:
                assert Path(store.snapshot()) in moved.glob("snapshot/*")
    assert contents(path) == before
    with dengine.open(moved) as store:
        assert dict(store) == DATA


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.long
def test_switched_link(tmp_path: Path, shared: bool) -> None:
    link, first, second = tmp_path / "link", tmp_path / "first", tmp_path / "second"
    before = create_other(second)
    first.mkdir()
    link.symlink_to(first)
    with dengine.open(link, shared=shared) as store:
        link.unlink()
        link.symlink_to(second)
        if shared:
            kill(node_pid(first))
        store.update(DATA)
        assert Path(store.snapshot()) in first.glob("snapshot/*")
    assert contents(second) == before
    with dengine.open(first, lock_timeout=0) as store:
        assert dict(store) == DATA


@pytest.mark.parametrize("successor", ["copy", "new store in the same directory"])
@pytest.mark.long
def test_shared_handle_starts_no_helper_on_another_store(tmp_path: Path, successor: str) -> None:
    path, moved = tmp_path / "data", tmp_path / "moved"
    with dengine.open(path, shared=True) as store:
        path.rename(moved)
        store.update(DATA)
        kill(node_pid(moved))
        dengine.open(moved).close()  # removes the socket, which cannot be copied
        if successor == "copy":
            shutil.copytree(moved, path)
        else:
            moved.rename(path)
            moved.mkdir()
            for file in list(path.iterdir()):
                file.rename(moved / file.name)
        before = create_other(path)
        with pytest.raises(StorageError, match="moved, removed or replaced"):
            store["k"] = "v"
    assert contents(path) == before
    with dengine.open(moved) as store:
        assert dict(store) == DATA


@pytest.mark.long
def test_backup_of_a_server(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        node.data.rename(tmp_path / "moved")
        before = create_other(node.data)
        cluster.put(1, "k", "v")
        cli("backup", f"127.0.0.1:{node.health}", tmp_path / "backup", status=0)
    assert contents(node.data) == before
    cli("restore", tmp_path / "backup", tmp_path / "restored", status=0)
    with dengine.open(tmp_path / "restored") as store:
        assert dict(store) == {b"k": b"v"}


def test_store_stops_when_its_files_are_deleted(tmp_path):
    store = dengine.open(tmp_path / "s")
    (tmp_path / "s" / "lock").unlink()
    with pytest.raises(errors.LockedError, match="its lock file was deleted"):
        dengine.open(tmp_path / "s", lock_timeout=0)
    shutil.rmtree(tmp_path / "s")
    with pytest.raises(errors.Error, match="its files were deleted while it was open"):
        store["k"] = "v"
    store.close()
