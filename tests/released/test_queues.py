"""The tasks and jobs of 0.3 stay, and workers of both releases share them."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.frameworks.upstream import cluster_url
from tests.released import versions

OLD, NEW = versions.RELEASED["5ba338b"], versions.THIS
RUNS = sorted(map(str, ["claimed", "scheduled", *range(40), [*range(40)]]))
LEFT = ["0 0 43 [('renamed', 'active', True), ('echo', 'paused', False)]"]
pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not versions.is_built("5ba338b"), reason="`make released` builds that version"
    ),
]


def run(tree, *words):
    done = versions.run(tree, Path(__file__).with_name("queues.py"), *words)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_a_directory_with_a_half_finished_chord(tmp_path):
    run(OLD, tmp_path, "add")
    assert sorted(run(OLD, tmp_path, "work", 20) + run(NEW, tmp_path, "work")) == RUNS
    assert run(NEW, tmp_path, "list") == LEFT


def test_workers_of_both_releases_in_one_cluster(tmp_path):
    with versions.Mixed(tmp_path, {1: OLD, 2: OLD}) as cluster, ThreadPoolExecutor(2) as pool:
        url = cluster_url(cluster)
        run(OLD, url, "add")
        old, new = pool.map(lambda tree: run(tree, url, "work", 18), (OLD, NEW))
        assert sorted(old + new + run(OLD, url, "work")) == RUNS
        assert run(OLD, url, "list") == run(NEW, url, "list") == LEFT
