"""Cache entries and rate limits of a release, also while workers of both versions use them."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine.contrib import cachelib
from tests.frameworks.upstream import cluster_url
from tests.released import caches, versions
from tests.values.test_cache import listed_bytes

NEW = versions.THIS


def run(tree, *arguments):
    done = versions.run(tree, caches.__file__, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_entries_and_limits_in_a_directory_are_kept(tmp_path, old):
    run(old, tmp_path, "old", "fill")
    run(NEW, tmp_path, "old", "check")


MEMOIZED = """
import dataclasses, sys, dengine, pydantic

class User(pydantic.BaseModel):
    name: str

@dataclasses.dataclass
class Point:
    x: int

def main(db):
    cache, view = dengine.Cache(db), db.typed("n/", int)

    @cache.memoize(ttl=600)
    def user(name: str, at: Point) -> User:
        print("miss")
        return User(name=name * at.x)

    @cache.memoize(ttl=600)
    def capturing(names: list[str], reverse=False) -> list[str]:
        print("miss")
        return sorted([*names, *view.keys(), *db.keys("none")], reverse=reverse)

    assert user("a", Point(2)) == User(name="aa")
    assert capturing(["a", "b"], reverse=True) == ["b", "a"]

with dengine.connect(sys.argv[1]) as db:
    main(db)
"""


@pytest.mark.parametrize("release", versions.releases(since=5))
def test_memoized_results_of_a_release_are_hits(tmp_path, release):
    program = tmp_path / "program.py"
    program.write_text(MEMOIZED)
    for tree, output in ((versions.RELEASED[release], "miss\nmiss\n"), (NEW, "")):
        done = versions.run(tree, program, tmp_path / "data")
        assert (done.returncode, done.stdout) == (0, output), done.stderr


def test_workers_of_both_versions_share_a_cluster(tmp_path, old):
    with (
        versions.Mixed(tmp_path, {1: old, 3: old}) as cluster,
        ThreadPoolExecutor(2) as pool,
        dengine.connect(url := cluster_url(cluster)) as client,
    ):

        def both(what, names):
            return list(pool.map(lambda tree, name: run(tree, url, name, what), (old, NEW), names))

        both("fill", ("old", "new"))
        assert sum(map(int, both("work", ("old", "new")))) == caches.LIMIT
        both("check", ("new", "old"))
        counters = cachelib.DengineCache(url)
        assert counters.get("rounds") == 2 * caches.ROUNDS
        counters.close()
        stored = sum(len(key) + len(value) for key, value in client.items("cache/"))
        assert 0 < stored <= listed_bytes(client) <= caches.MAX_BYTES

        cache = dengine.Cache(client, max_bytes=caches.MAX_BYTES)
        cache.clear()
        cache.set("k", 1)  # removes the uses of the entries that the release has deleted
        assert [client.count(f"cache/{part}/") for part in "kiu"] == [1, 1, 1]
