"""Old data rises to the live cluster version when it is first opened for writing."""

import itertools
import json
import shutil
import signal
import subprocess
import sys

import pytest

import dengine
from dengine._core.node.status import cluster_version
from tests.campaigns.torture.directories import contents
from tests.cli.invoke import dengine as cli
from tests.released import versions
from tests.released.checks import agree, check_contents
from tests.released.content import content
from tests.released.make import ALONE, unpacked
from tests.released.versions import LEVEL, LEVELS, Mixed
from tests.support.cluster import eventually, request
from tests.support.requirements import needs_program

RISE = f"the cluster version was raised to {LEVEL}"
BELOW = [release for release, level in LEVELS.items() if level < LEVEL][::-1]
CHANGES = (
    "pwrite64",
    "pwritev",
    "fdatasync",
    "fsync",
    "fallocate",
    "ftruncate",
    "rename",
    "unlink",
)
OPEN = "import dengine, sys; dengine.open(sys.argv[1], strategy=sys.argv[2]).close()"
ALL = (1, 2, 3)


def stored(release, where, name):
    """Extract a store, and return the summary of its content."""
    return json.loads((unpacked(release, where, name) / "content.json").read_text())[name]


def version_of(directory, expected, **options):
    with dengine.open(directory, **options) as store:
        assert agree(content(store), expected)
        return cluster_version(store._driver)


def killed_at(call, nth):
    """Return a command that runs a program until one of its threads makes a call the nth time."""
    injection = f"inject={call}:signal=KILL:when={nth}"
    return ["strace", "-fqq", "-o", "/dev/null", "-e", f"trace={call}", "-e", injection]


@pytest.mark.long
@pytest.mark.parametrize("name", ALONE)
@pytest.mark.parametrize("release", LEVELS)
def test_store_rises_only_when_it_is_opened_for_writing(tmp_path, release, name, caplog):
    expected, directory = stored(release, tmp_path, name), tmp_path / name
    files = contents(directory)
    assert version_of(directory, expected, readonly=True) <= LEVELS[release]
    cli("check", directory, status=0)
    cli("backup", directory, tmp_path / "backup", status=0)
    assert contents(directory) == files
    for options in ({"strategy": ALONE[name][0]}, {"readonly": True}, {}):
        assert version_of(directory, expected, **options) == LEVEL
    assert caplog.text.count(RISE) == (release in BELOW)


@pytest.mark.parametrize("release", BELOW)
def test_upgrade_command_raises_a_restored_backup(tmp_path, release):
    cli("restore", unpacked(release, tmp_path, "keys.backup") / "keys.backup", tmp_path / "db")
    assert cli("upgrade", tmp_path / "db").stdout == f"the store has cluster version {LEVEL}\n"
    with dengine.open(tmp_path / "db", readonly=True) as store:
        assert cluster_version(store._driver) == LEVEL


@needs_program("strace")
@pytest.mark.parametrize("name", ["disk-killed", "mem-closed"])
@pytest.mark.parametrize("release", BELOW)
def test_store_survives_a_kill_at_each_step(tmp_path, release, name):
    expected, directory, left_at = stored(release, tmp_path, name), tmp_path / "db", set()
    for call in CHANGES:
        for nth in itertools.count(1):
            shutil.copytree(tmp_path / name, directory)
            command = [*killed_at(call, nth), sys.executable, "-c", OPEN, directory, ALONE[name][0]]
            status = subprocess.run(
                command, capture_output=True, timeout=60, check=False
            ).returncode
            if status:
                assert status == -signal.SIGKILL
                left_at.add(version_of(directory, expected, readonly=True))
            assert version_of(directory, expected) == LEVEL, (call, nth)
            cli("check", directory, status=0)
            shutil.rmtree(directory)
            if status == 0:
                break
    assert min(left_at) < LEVEL == max(left_at), "it was killed before and after the switch"


def old_cluster(release, where):
    """Return a stopped cluster with a release's directories, and its idempotency results."""
    kept = unpacked(release, where / "kept", "n1", "n2", "n3")
    cluster = Mixed(where)
    for i, node in cluster.nodes.items():
        (kept / f"n{i}").rename(node.data)
    return cluster, json.loads((kept / "content.json").read_text())["cluster"]["results"]


def check_risen(cluster, results):
    for i in ALL:
        check_contents(cluster, i, results)
        assert cluster.put(i, "new", "v").status == 200
        assert cluster.health(i)["level"] == LEVEL


@pytest.mark.long
@pytest.mark.parametrize("release", [*LEVELS][::-1])
def test_cluster_rises(tmp_path, release):
    cluster, results = old_cluster(release, tmp_path)
    with cluster:
        check_risen(cluster, results)
        assert request(cluster.nodes[1].health, "POST", "/admin/upgrade").json["level"] == LEVEL
    for node in cluster.nodes.values():
        assert node.log.read_text().count(RISE) == (release in BELOW)


@needs_program("strace")
@pytest.mark.parametrize("nth", range(1, 9))
def test_cluster_survives_a_kill_at_each_sync(tmp_path, nth, monkeypatch):
    """All nodes die within their first election or their first commits."""

    def have_died():
        for i, node in cluster.nodes.items():
            if node.alive and cluster.health(i):
                cluster.put(i, "new", "v", timeout=0.5)
        return sum(node.alive for node in cluster.nodes.values()) < 2

    cluster, results = old_cluster("0.3", tmp_path)
    try:
        with monkeypatch.context() as patch:
            traced = [*killed_at("fdatasync", nth), "-D", sys.executable]
            patch.setattr(versions, "python", lambda _: traced)
            for i, node in cluster.nodes.items():
                node.process = cluster.spawn(i)
        eventually("a majority is killed", have_died, 30)
    finally:
        cluster.kill(*ALL)
    with cluster:
        check_risen(cluster, results)
