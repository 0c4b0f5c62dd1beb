"""The data directory of a Store: ownership, locking, and directories that must be rejected.

Each error names the file or process, explains the problem, and leaves the directory unchanged.
"""

import contextlib
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store, config
from dengine._core.node import control, status
from dengine._node.datadir import Directory, setup_of
from dengine.errors import (
    ConfigError,
    CorruptionError,
    Error,
    FormatError,
    LockedError,
    StorageError,
)
from tests.core.small_logs import of_format
from tests.support.cluster import Cluster, eventually
from tests.support.data_directory import overwrite, populate, segments
from tests.support.processes import WAIT_S, child, finish

PAGE = 4096


def open_as(settings: config.Config) -> Callable[[], object]:
    """Return a function that opens and closes the directory as a node with `settings` would."""

    def opening() -> None:
        with contextlib.closing(Directory(settings.cluster.db_root_dir)) as opened:
            control.close(opened.open_driver(setup_of(settings)))

    return opening


def single_node(directory: Path, node: int, more: str = "") -> config.Config:
    return config.loads(
        f'[cluster]\nnode_id = {node}\ndb_root_dir = "{directory}"\n'
        f'initial_cluster = [{{ id = {node}, address = "127.0.0.1:9081" }}]\n{more}',
        "test",
    )


def test_second_open_fails_and_names_the_pid(store: Store, directory: Path) -> None:
    with pytest.raises(LockedError, match=rf"s is open in this process \(pid {os.getpid()}\)"):
        dengine.open(directory)
    code, _, err = finish(
        child("import dengine, sys; dengine.open(sys.argv[1], lock_timeout=0)", directory)
    )
    assert code == 1
    assert f"open in the parent of this process (pid {os.getpid()})" in err
    store["still"] = "open"


def test_store_adopts_the_identity_in_the_directory(directory: Path) -> None:
    """A directory of a single-voter `dengine serve` opens as a Store, with any ID and timeouts."""
    settings = single_node(directory, 7, "[raft.election]\nelection_timeout_min_ms = 900\n")
    with contextlib.closing(Directory(directory)) as opened:
        driver = opened.open_driver(setup_of(settings))
        control.start(driver, -1)
        eventually(
            "the node is the leader",
            lambda: driver.run() or status.report(driver)["applied"] == 3,
            WAIT_S,
        )
        control.close(driver)
    with dengine.open(directory) as store:
        store["k"] = "v"
        assert status.report(store._driver)["node_id"] == 7
    with pytest.raises(FormatError, match="s belongs to node 7, not to node 8"):
        open_as(single_node(directory, 8))()


def test_joining_node_keeps_the_cluster_id_it_was_given(directory: Path) -> None:
    """A joining node cannot derive the cluster ID from its configuration, which may list either the
    initial or the current members. It must be able to restart before receiving any entry."""
    members = ", ".join(
        f'{{ id = {i}, address = "127.0.0.1:{9080 + i}", role = {role} }}'
        for i, role in ((1, 1), (2, 1), (3, 1), (4, 4))
    )
    settings = config.loads(
        f'[cluster]\nnode_id = 4\ndb_root_dir = "{directory}"\ninitial_cluster = [{members}]\n',
        "test",
    )
    for to_join in (0x0123456789ABCDEF, 0):  # 0: a restart, the directory has the ID
        with contextlib.closing(Directory(directory)) as opened:
            driver = opened.open_driver(setup_of(settings, to_join=to_join))
            assert status.report(driver)["cluster_id"] == "0123456789abcdef"
            control.close(driver)


@pytest.mark.long
def test_store_rejects_a_directory_with_several_voters(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.put(1, "k", "v")
    node = cluster.nodes[2]
    for _ in range(2):  # the failure leaves it closed and unlocked
        with pytest.raises(StorageError) as error:
            dengine.open(node.data)
        for part in (
            str(node.data),
            "node 2 of cluster",
            "the voters 1, 2, 3",
            "with Engine or dengine serve",
            "data is untouched",
        ):
            assert part in str(error.value)
    open_as(config.load(node.config))()
    open_as(config.load(node.config, {"cluster.name": "other"}))()  # the stored cluster ID wins
    with pytest.raises(FormatError, match="belongs to node 2, not to node 1"):
        open_as(config.load(cluster.nodes[1].config, {"cluster.db_root_dir": str(node.data)}))()


@pytest.mark.long
def test_directory_without_entries_must_match_the_configured_cluster(tmp_path: Path) -> None:
    """No log entry identifies the cluster yet, so the configuration file has to agree."""
    with Cluster(tmp_path) as cluster:
        cluster.stop()
        node = cluster.nodes[2]
        for path in (*node.data.glob("log/*"), *node.data.glob("meta")):
            path.unlink()
        open_as(config.load(node.config))()
        with pytest.raises(FormatError, match="belongs to another cluster"):
            open_as(config.load(node.config, {"cluster.name": "other"}))()


def test_single_node_directory_cannot_start_as_a_cluster_member(directory: Path) -> None:
    """With a restored backup, for example, this would lead to two leaders."""
    populate(directory)
    several = ", ".join(f'{{ id = {i}, address = "127.0.0.1:908{i}" }}' for i in (1, 2, 3))
    settings = config.loads(
        f'[cluster]\nnode_id = 1\ndb_root_dir = "{directory}"\ninitial_cluster = [{several}]\n',
        "test",
    )
    with pytest.raises(FormatError, match=r"another cluster \(single-node\)"):
        open_as(settings)()
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_newer_format_is_rejected(directory: Path) -> None:
    populate(directory)
    meta = (directory / "meta").read_bytes()
    for slot in (0, PAGE):
        overwrite(directory / "meta", slot + 8, b"\xff")
    with pytest.raises(FormatError, match="meta has a newer format; nothing was changed"):
        dengine.open(directory)
    (directory / "meta").write_bytes(meta)
    segment = segments(directory)[0]
    segment.write_bytes(of_format(segment.read_bytes(), 255))
    with pytest.raises(FormatError, match=r"seg has a newer format; nothing was changed"):
        dengine.open(directory)


def test_lost_meta_file(directory: Path) -> None:
    populate(directory)
    meta = (directory / "meta").read_bytes()
    (directory / "meta").unlink()
    with pytest.raises(CorruptionError, match=r"no `meta` file.*vote is lost.*never use an older"):
        dengine.open(directory)
    (directory / "meta").write_bytes(bytes(len(meta)))
    with pytest.raises(CorruptionError, match=r"meta: both copies.*run `dengine repair`"):
        dengine.open(directory)
    (directory / "meta").write_bytes(meta[:PAGE] + bytes(PAGE))  # one copy is enough
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_damage_before_the_sync_watermark_is_corruption(directory: Path) -> None:
    populate(directory)
    file = segments(directory)[0]
    good = file.read_bytes()
    at = good.index(b"key 050")
    for offset, damage in ((at, b"K"), (at - 40, b"\x99"), (at, bytes(PAGE))):
        overwrite(file, offset, damage)
        with pytest.raises(CorruptionError) as error:
            dengine.open(directory)
        for part in (str(file), "offset ", "entry 54 ", "nothing was changed", "from a backup"):
            assert part in str(error.value), error.value
        assert file.read_bytes()[offset : offset + len(damage)] == damage
        file.write_bytes(good)
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_permissions_and_symlinks(directory: Path, tmp_path: Path) -> None:
    mask = os.umask(0)
    try:
        populate(directory)
    finally:
        os.umask(mask)
    for path in (directory, *directory.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path
    for name in ("lock", "meta", f"log/{segments(directory)[0].name}"):
        (directory / name).rename(tmp_path / "away")
        (directory / name).symlink_to(tmp_path / "away")
        with pytest.raises(StorageError, match=r"[Ss]ymbolic link"):
            dengine.open(directory)
        (directory / name).unlink()
        (tmp_path / "away").rename(directory / name)
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_invalid_path_or_settings(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for path in (tmp_path / "file", tmp_path / "file" / "below"):
        with pytest.raises(StorageError, match="cannot be used as a data directory"):
            dengine.open(path)
    wrong: Any = "Quickly"
    with pytest.raises(Error, match="strategy"):
        dengine.open(tmp_path / "s", strategy=wrong)
    with pytest.raises(Error, match="DiskFirst always syncs immediately"):
        dengine.open(tmp_path / "s", flush_policy={"Batch": {"threshold": 1, "interval_ms": 5}})
    assert not (tmp_path / "s").exists()


@pytest.mark.parametrize("opener", [dengine.open, dengine.connect])
@pytest.mark.parametrize("name", [":memory:", "localhost"])
def test_a_refused_name_works_after_a_dot_and_a_slash(tmp_path, monkeypatch, opener, name) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError):
        opener(name)
    assert not list(tmp_path.iterdir())
    with opener(f"./{name}") as db:
        db["k"] = "v"
    assert (tmp_path / name / "meta").exists()
