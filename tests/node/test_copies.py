"""A directory is copied or moved to another disk."""

import json
import shutil
from pathlib import Path

import pytest

import dengine
from tests.campaigns.operations.slips.site import ALL, Site
from tests.released import versions
from tests.support.cluster import Cluster, eventually
from tests.support.engines import WAIT_S
from tests.support.requirements import needs_program
from tests.support.volumes import needs_mounts, run_on_volume

pytestmark = pytest.mark.long

# Prints whether a member is recovering after a restart, a remount, a rename and a copy.
STARTS = """
import json, os, shutil, subprocess, sys, tempfile
from pathlib import Path
from dengine import config
from dengine._core.node import control, status
from dengine._node.datadir import Directory, setup_of
from tests.support.cluster import Cluster

volume, layer = Path(sys.argv[1]), sys.argv[2]
with tempfile.TemporaryDirectory() as scratch:
    settings = config.load(Cluster(Path(scratch)).nodes[1].config)
for name in "lower", "upper", "work", "top":
    (volume / name).mkdir()
MOUNT = {
    "": "mount --bind upper top",
    "overlay": "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none top",
    "fuse": "bindfs upper top",
}

def sh(command):
    subprocess.run(command, shell=True, check=True, cwd=volume)

def is_recovering(name):
    directory = Directory(volume / "top" / name)
    driver = directory.open_driver(setup_of(settings))
    found = status.report(driver)["recovering"]
    control.close(driver)
    directory.close()
    return found

sh(MOUNT[layer])
try:
    found = [is_recovering("data"), is_recovering("data")]
    sh(f"umount top && {MOUNT[layer]}")
    found.append(is_recovering("data"))
    sh("mv top/data top/moved")
    found.append(is_recovering("moved"))
    sh("cp -a top/moved top/copy && rm -r top/moved && cp -a top/copy top/moved")
    print(json.dumps([*found, is_recovering("moved")]))
finally:
    sh("umount top")
"""


def replace_with_copy(directory: Path) -> None:
    copy = shutil.copytree(directory, directory.with_name("copy"))
    shutil.rmtree(directory)
    copy.rename(directory)


@needs_mounts
@pytest.mark.parametrize(
    ("kind", "layer"),
    [
        ("ext4", ""),
        ("tmpfs", ""),
        pytest.param("xfs", "", marks=needs_program("mkfs.xfs")),
        pytest.param("btrfs", "", marks=needs_program("mkfs.btrfs")),
        ("ext4", "overlay"),
        pytest.param("ext4", "fuse", marks=needs_program("bindfs")),
    ],
)
def test_only_a_copy_makes_a_member_recover(tmp_path, kind, layer):
    *restarts, copied = json.loads(run_on_volume(tmp_path, kind, 512, STARTS, layer))
    assert restarts == [False] * 4
    if kind != "tmpfs":  # it has no birth times before Linux 5.18
        assert copied == (not layer)


def test_copied_store_opens_as_before(tmp_path):
    with dengine.open(tmp_path / "data") as db:
        revision = db.put("key", "value")
    replace_with_copy(tmp_path / "data")
    with dengine.open(tmp_path / "data") as db:
        assert db.revision == revision


def test_member_on_an_older_copy_loses_no_write(tmp_path):
    with Cluster(tmp_path, strategy="DiskFirst") as cluster:
        data = cluster.nodes[2].data
        cluster.wait_caught_up(2)
        cluster.kill(3, 2)
        shutil.copytree(data, tmp_path / "copy", ignore=shutil.ignore_patterns("socket"))
        cluster.start(2)
        eventually("a write succeeds", lambda: cluster.put(1, "key", "value").status == 200, WAIT_S)
        cluster.kill(1, 2)
        shutil.rmtree(data)
        (tmp_path / "copy").rename(data)
        cluster.start(2, 3)
        assert cluster.health(2)["recovering"]
        assert cluster.get(3, "key", "linearizable").status == 503
        cluster.start(1)
        assert cluster.get(cluster.wait_leader(), "key", "linearizable").json == {"value": "value"}


def overwrite(site: Site, i: int, copy: Path) -> None:
    """Put a copy back in place, so that `meta` remains the same file."""
    site.down(i)
    shutil.rmtree(site.data(i) / "log")
    shutil.copytree(copy, site.data(i), dirs_exist_ok=True)


def wait_for_starts(site: Site, witness: int, i: int, after: int = 0) -> int:
    """Wait until the witness knows that node i has saved a start above `after`, and return that."""

    def known() -> int:
        start = (site.health(witness) or {}).get("starts", {}).get(str(i), 0)
        return start if start > after + 1000 else 0

    return eventually(f"node {witness} knows the start of node {i}", known, WAIT_S)


def test_restarted_peer_refuses_a_copy_that_was_written_in_place(tmp_path):
    with Site(tmp_path) as site:
        site.form()
        first = wait_for_starts(site, 3, 2)
        copy = site.old_copy(2)
        wait_for_starts(site, 3, 2, first)
        site.lead(1)
        site.write(3)  # its log is written after the start is saved
        site.down(3)
        site.write(1)
        site.down(1)
        overwrite(site, 2, copy)
        for _ in range(3):  # while no peer responds
            site.start(2)
            site.kill(2)
        site.up(2, 3)
        site.is_refused(2, "an outdated copy")
        site.down(2)
        site.up(1)
        site.write(1)
        site.rejoin(2)
        site.up(2)
        site.verify()


def test_restarts_and_copies_of_all_members_raise_no_alarm(tmp_path):
    with Site(tmp_path) as site:
        site.form()
        site.down(*ALL)
        copies, written = {i: site.copy(i) for i in ALL}, list(site.written)
        site.form()
        for i in ALL:
            site.down(i)
            site.up(i)
            site.write(i)
        for put_back in overwrite, Site.put_back:
            site.down(*ALL)
            for i, copy in copies.items():
                put_back(site, i, copy)
            site.written = list(written)
            site.up(*ALL)
            site.verify()


@pytest.mark.released(versions.PREVIOUS)
def test_no_alarm_when_nodes_go_to_the_previous_release_and_back(tmp_path):
    with Site(tmp_path) as site:
        site.form()
        for tree in versions.OLD, versions.THIS:
            for i in ALL:
                site.down(i)
                site.trees[i] = tree
                site.up(i)
                site.wait_connected(i)
                site.write(i)
                assert not site.exits
        site.verify()


def test_moved_cluster_serves_once_all_its_nodes_run(tmp_path):
    with Cluster(tmp_path, strategy="DiskFirst") as cluster:
        assert cluster.put(1, "key", "value").status == 200
        for i in cluster.nodes:
            assert cluster.terminate(i) == 0
        for node in cluster.nodes.values():
            replace_with_copy(node.data)
        cluster.start(*cluster.nodes)
        leader = cluster.wait_leader()
        assert cluster.get(leader, "key", "linearizable").json == {"value": "value"}
