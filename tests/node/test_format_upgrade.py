"""Upgrading to the next file format and rolling back from it, with real processes.

There is no next format yet. A build with failpoints simulates one: it increments the format number
of every file that it writes, and still reads the current format.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import dengine
from dengine import config
from dengine._node.datadir import Directory
from dengine.errors import FormatError
from dengine.store import Store
from tests.campaigns.torture.directories import contents
from tests.released.versions import LEVEL
from tests.support.builds import FAILING, why_not
from tests.support.processes import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(why_not()), reason=why_not())]

SMALL = {"raft.snapshot.entries": 1 << 40, "log.segment_bytes": 1 << 20}
PROGRAM = """
import sys
from dengine import config
from dengine._node.datadir import Directory
from dengine.store import Store
directory, first, count, snapshot = sys.argv[1], *map(int, sys.argv[2:])
settings = config.single(directory, strategy="DiskFirst",
                         overrides={"raft.snapshot.entries": 1 << 40, "log.segment_bytes": 1 << 20})
with Store(Directory(directory), settings) as store:
    assert all(store[b"%d" % i] == b"%d" % i * 100 for i in range(first))
    for i in range(first, first + count):
        store[b"%d" % i] = b"%d" % i * 100
    if snapshot:
        store.snapshot()
"""


def run(*words: str | int | Path, next_format: bool = True, failpoint: str = "") -> str:
    """Run Python with the next or the current format, and return "<exit status> <output>"."""
    env = (
        {**os.environ, "PYTHONPATH": str(FAILING)}
        | ({"DENGINE_NEXT_FORMAT": "1"} if next_format else {})
        | ({"DENGINE_FAILPOINT": failpoint} if failpoint else {})
    )
    done = subprocess.run(
        [sys.executable, *map(str, words)],
        env=env,
        cwd=FAILING,
        text=True,
        capture_output=True,
        timeout=WAIT_S,
    )
    return f"{done.returncode} {done.stdout}{done.stderr}"


def formats(directory: Path) -> dict[str, int]:
    """Return the format number of each file that has one. It is at the same offset in all."""
    files = [
        directory / "meta",
        *(directory / "log").glob("*.seg"),
        *(directory / "snapshot").glob("*.snap"),
    ]
    heads = {f.name: f.read_bytes()[:12] for f in files}
    return {name: int.from_bytes(head[8:], "little") for name, head in heads.items() if any(head)}


def create_store(directory: Path) -> None:
    with Store(
        Directory(str(directory)), config.single(directory, strategy="DiskFirst", overrides=SMALL)
    ) as store:
        for i in range(101):
            store[b"%d" % i] = b"%d" % i * 100
        store.snapshot()


def test_upgrade_works_and_rollback_needs_a_backup(tmp_path: Path) -> None:
    directory = tmp_path / "db"
    create_store(directory)
    assert run("-m", "dengine", "backup", directory, tmp_path / "old", next_format=False)[0] == "0"
    before = formats(directory)
    assert all(n == (LEVEL if name.endswith(".snap") else 1) for name, n in before.items())

    assert run("-c", PROGRAM, directory, 101, 0, 0)[0] == "0"  # opened, nothing written
    assert formats(directory)["meta"] == 2
    assert run("-c", PROGRAM, directory, 101, 50, 0)[0] == "0"
    after = formats(directory)
    assert {name: n for name, n in after.items() if name in before and name != "meta"} == {
        name: n for name, n in before.items() if name != "meta"
    }  # old files are not rewritten
    assert {n for name, n in after.items() if name not in before} == {2}
    assert run("-c", PROGRAM, directory, 151, 0, 1)[0] == "0"
    assert LEVEL + 1 in {n for name, n in formats(directory).items() if name.endswith(".snap")}
    assert "intact" in run("-m", "dengine", "check", directory)
    assert run("-c", PROGRAM, directory, 151, 0, 0)[0] == "0"

    files = contents(directory)
    with pytest.raises(FormatError, match=r"has a newer format.*; nothing was changed"):
        dengine.open(directory)
    assert contents(directory) == files

    # A backup from before the upgrade can be restored by either version.
    for name, next_format in (("this", False), ("next", True)):
        restored = tmp_path / name
        assert (
            run("-m", "dengine", "restore", tmp_path / "old", restored, next_format=next_format)[0]
            == "0"
        )
        assert run("-c", PROGRAM, restored, 101, 1, 0, next_format=next_format)[0] == "0"


@pytest.mark.parametrize(
    "point",
    [
        "meta.slot",
        "flush.write",
        "flush.sync",
        "flush.synced",
        "prepare.write",
        "prepare.renamed",
        "step.apply",
    ],
)
def test_upgrade_survives_a_crash_at_each_step(tmp_path: Path, point: str) -> None:
    """`meta` is upgraded first, then the log. The next version can open any mix of the two."""
    directory = tmp_path / "db"
    create_store(directory)
    killed = run("-c", PROGRAM, directory, 101, 5, 0, failpoint=f"{point}:1:kill")
    assert killed.startswith(f"{-signal.SIGKILL} "), killed
    assert formats(directory)["meta"] == 2
    assert run("-c", PROGRAM, directory, 101, 5, 0)[0] == "0"
