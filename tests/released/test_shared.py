"""Processes of this version and of 0.4 or later share a store, whichever started the helper."""

import pickle
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import dengine
from tests.released import versions
from tests.shared.processes import kill, node_pid

# Runs all calls once for each line of its input.
CALLS = """
import asyncio, sys, dengine
rows = {b"k/%04d" % i: b"%d" % i for i in range(1500)}

def move(t):
    first = t.get("a", b"0")
    db.add("unrelated")
    t["a"], t["b"] = str(int(first) + 1), str(int(t.get("b", b"0")) + 1)

async def main():
    async with dengine.connect_async(sys.argv[1]) as db:
        assert await db.items("k/") == [*rows.items()] and len(await db.keys("k/000")) == 10
        assert await db.transact(lambda t: t.get("a")) == await db.get("b")

with dengine.connect(sys.argv[1]) as db:
    db.update(rows)
    while print("ready", flush=True) or sys.stdin.readline():
        assert list(db.values("k/000")) == [*rows.values()][:10]
        assert dict(db.items("k/")) == rows and db.count("k/") == len(rows)
        assert db.get_many(rows) == [*rows.values()] and db.item("k/0001").value == b"1"
        assert db.scan("k/", limit=2, reverse=True).items == [*rows.items()][:-3:-1]
        with db.lock("job") as lock, db.lease() as lease:
            db.transact(move, fence=lock)
            assert lease.keys() == []
        asyncio.run(main())
"""


@contextmanager
def user(tree, path):
    def run_calls():
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "ready\n"

    with subprocess.Popen(
        [sys.executable, "-c", CALLS, path],
        cwd="/",
        env=versions.environment(tree),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout.readline() == "ready\n"
        yield run_calls
    assert process.returncode == 0


@pytest.mark.parametrize("release", versions.releases(since=4))
@pytest.mark.parametrize("order", [1, -1], ids=["old", "new"])
def test_helper_changes_its_version(tmp_path, release, order):
    trees = [versions.RELEASED[release], versions.THIS][::order]
    with user(versions.RELEASED[release], tmp_path):  # at a cluster version that both can open
        pass
    with user(trees[0], tmp_path) as first, user(trees[1], tmp_path) as second:
        for starter, other in ((first, second), (second, first), (first, second)):
            starter()
            other()
            kill(node_pid(tmp_path))
        first()


@pytest.mark.parametrize("release", versions.releases(since=4))
def test_release_attaches_to_the_helper_of_a_new_store(tmp_path, release):
    with user(versions.THIS, tmp_path) as new, user(versions.RELEASED[release], tmp_path) as old:
        old()
        new()


@pytest.mark.parametrize("release", versions.releases(since=4))
def test_get_many_with_a_consistency_on_an_older_helper(tmp_path, release):
    with user(versions.RELEASED[release], tmp_path), dengine.connect(tmp_path) as db:
        for consistency in ("linearizable", "lease", "eventual"):
            assert db.get_many(["k/0001", "missing"], consistency=consistency) == [b"1", None]


@pytest.mark.parametrize("release", versions.releases(since=5))
def test_running_process_restarts_its_helper_after_an_upgrade(tmp_path, release):
    """The process keeps the modules of its release, and finds this version's on disk."""
    installed, data = tmp_path / "site-packages", tmp_path / "data"
    installed.symlink_to(versions.RELEASED[release])
    with user(installed, data) as run_calls:
        run_calls()
        installed.unlink()
        installed.symlink_to(versions.THIS)
        kill(node_pid(data))
        run_calls()
        assert f"{versions.THIS}/dengine/" in Path(f"/proc/{node_pid(data)}/maps").read_text()


PICKLE_STORES = """
import pickle, sys, dengine
with dengine.connect(sys.argv[1]) as db:
    view, cache = db.typed("n/", int), dengine.Cache(db)
    view["a"] = 1
    cache.set("b", 2)
    print(pickle.dumps((db, view, cache)).hex())
"""


@pytest.mark.parametrize("release", versions.releases(since=5))
def test_stores_and_views_of_a_release_are_unpickled(tmp_path, release):
    done = versions.run(versions.RELEASED[release], "-c", PICKLE_STORES, tmp_path)
    assert done.returncode == 0, done.stderr
    db, view, cache = pickle.loads(bytes.fromhex(done.stdout))
    with db:
        assert (db["n/a"], view["a"], cache.get("b")) == (b"1", 1, 2)


PICKLE_ITERATORS = """
import pickle, sys, dengine
with dengine.connect(sys.argv[1]) as db:
    view = db.typed("n/", int)
    view.update(a=1, b=2, c=3)
    iterators = view.keys(limit=3), view.items(limit=3)
    for each in iterators:
        next(each)
    print(pickle.dumps(iterators).hex())
"""


@pytest.mark.parametrize("release", versions.releases(since=5))
def test_half_read_iterators_of_a_release_are_unpickled(tmp_path, release):
    done = versions.run(versions.RELEASED[release], "-c", PICKLE_ITERATORS, tmp_path)
    assert done.returncode == 0, done.stderr
    with dengine.connect(tmp_path):
        keys, items = pickle.loads(bytes.fromhex(done.stdout))
        assert "a" in keys  # reads the range again
        assert ("a", 1) in items
        assert (list(keys), list(items)) == (["b", "c"], [("b", 2), ("c", 3)])
