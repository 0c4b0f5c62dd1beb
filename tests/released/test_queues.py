"""The tasks and jobs of a release stay, and workers of both releases share them."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.frameworks.upstream import cluster_url
from tests.released import versions

NEW = versions.THIS
RUNS = sorted(map(str, ["claimed", "scheduled", *range(40), [*range(40)]]))
LEFT = ["0 0 43 [('renamed', 'active', True), ('echo', 'paused', False)]"]


def run(tree, *words):
    done = versions.run(tree, Path(__file__).with_name("queues.py"), *words)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_a_directory_with_a_half_finished_chord(tmp_path, old):
    run(old, tmp_path, "add")
    assert sorted(run(old, tmp_path, "work", 20) + run(NEW, tmp_path, "work")) == RUNS
    assert run(NEW, tmp_path, "list") == LEFT


def test_workers_of_both_releases_in_one_cluster(tmp_path, old):
    with versions.Mixed(tmp_path, {1: old, 2: old}) as cluster, ThreadPoolExecutor(2) as pool:
        url = cluster_url(cluster)
        run(old, url, "add")
        theirs, ours = pool.map(lambda tree: run(tree, url, "work", 18), (old, NEW))
        assert sorted(theirs + ours + run(old, url, "work")) == RUNS
        assert run(old, url, "list") == run(NEW, url, "list") == LEFT
