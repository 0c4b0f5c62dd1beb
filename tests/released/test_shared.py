"""Processes of this version and the previous release share a store, whichever starts its helper."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.released import versions
from tests.released.versions import OLD, PREVIOUS, THIS
from tests.released.views import VIEWS
from tests.shared.processes import kill, node_pid

pytestmark = pytest.mark.released(PREVIOUS)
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
        assert await db.typed("view/").keys(limit=2) == ["0000", "0001"]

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
        exec(VIEWS)
        asyncio.run(main())
""".replace("VIEWS", repr(VIEWS))


def start(tree, program, path):
    return subprocess.Popen(
        [sys.executable, "-c", program, path],
        cwd="/",
        env=versions.environment(tree),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


@contextmanager
def user(tree, path):
    def run_calls():
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "ready\n"

    with start(tree, CALLS, path) as process:
        assert process.stdout.readline() == "ready\n"
        yield run_calls
    assert process.returncode == 0


@pytest.mark.parametrize("order", [1, -1], ids=["old", "new"])
def test_helper_changes_its_version(tmp_path, order):
    trees = [OLD, THIS][::order]
    with user(trees[0], tmp_path) as first, user(trees[1], tmp_path) as second:
        for starter, other in ((first, second), (second, first), (first, second)):
            starter()
            other()
            kill(node_pid(tmp_path))
        first()


def test_running_process_restarts_its_helper_after_an_upgrade(tmp_path):
    """The process keeps the modules of its release, and finds this version's on disk."""
    installed, data = tmp_path / "site-packages", tmp_path / "data"
    installed.symlink_to(OLD)
    with user(installed, data) as run_calls:
        run_calls()
        installed.unlink()
        installed.symlink_to(THIS)
        kill(node_pid(data))
        run_calls()
        assert f"{THIS}/dengine/" in Path(f"/proc/{node_pid(data)}/maps").read_text()


# Opens the store with a configuration, takes a pickled handle, and prints its own.
PICKLES = """
import asyncio, pickle, sys, dengine

async def main():
    async with dengine.Engine.open(dengine.config.single(sys.argv[1]), shared=True) as db:
        print(pickle.dumps(db).hex(), flush=True)
        async with pickle.loads(bytes.fromhex(input())) as copy:
            await copy.add("n")
asyncio.run(main())
"""


@pytest.mark.parametrize("order", [1, -1], ids=["old", "new"])
def test_processes_agree_on_a_configuration_and_exchange_handles(tmp_path, order):
    with ExitStack() as stack:
        processes, handles = [], []
        for tree in [OLD, THIS][::order]:
            processes.append(stack.enter_context(start(tree, PICKLES, tmp_path)))
            handles.append(processes[-1].stdout.readline())
        for process, handle in zip(processes, handles[::-1], strict=True):
            print(handle, end="", file=process.stdin, flush=True)
    assert [process.returncode for process in processes] == [0, 0]
