"""Upgrade from the previous release, and rollback to it: directories and clusters.

`make released` builds that release and runs all tests that need it. Without it, they skip.

    DENGINE_TREE=/another/checkout python -m pytest tests/released/test_released.py
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released import versions
from tests.released.checks import (
    check_mixed_cluster,
    summary_of,
)
from tests.released.make import fill, run_program
from tests.released.versions import OLD, PREVIOUS, THIS
from tests.support.cluster import eventually
from tests.support.load import checked_writes

pytestmark = pytest.mark.released(PREVIOUS)


def test_rolling_upgrade_and_rollback_under_load(tmp_path: Path) -> None:
    with (
        versions.Mixed(tmp_path, dict.fromkeys((1, 2, 3), OLD)) as cluster,
        checked_writes(cluster) as load,
    ):
        for tree in (THIS, OLD):
            for node in (1, 2, 3):
                restart_as(cluster, node, tree)
                load.wait_for_progress()


@pytest.mark.parametrize("how", ["closed", "killed"])
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_versions_open_each_others_directories(tmp_path: Path, strategy: str, how: str) -> None:
    """Upgrade and downgrade one directory repeatedly, without a spurious revision jump."""
    directory = tmp_path / "db"
    for version, other in [(OLD, THIS), (THIS, OLD)] * 2:
        content = fill(version, directory, strategy, how)
        assert summary_of(other, directory, strategy)[0] == content, version


@pytest.mark.parametrize("name", ["caches", "queues", "locks", "values"])
def test_previous_release_reads_what_this_version_stores(tmp_path: Path, name: str) -> None:
    written = run_program(THIS, name, "write", tmp_path, PREVIOUS)
    assert run_program(OLD, name, "read", tmp_path, PREVIOUS) == written


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize("majority", ["released", "this"])
def test_mixed_cluster(tmp_path: Path, majority: str, strategy: str) -> None:
    check_mixed_cluster(tmp_path, OLD, majority, strategy)


def restart_as(cluster: versions.Mixed, node: int, tree: Path) -> None:
    assert cluster.terminate(node) == 0
    cluster.trees[node] = tree
    cluster.start(node)
    cluster.wait_caught_up(node)
    eventually("the node is ready", lambda: cluster.check(node, "/ready") == 200, 10)
