"""Putting old data back, in any order, repeats neither revisions nor lease IDs."""

import shutil
from pathlib import Path

import pytest

import dengine
from dengine._core.node import restore
from tests.cli.invoke import dengine as run

JUMP = 10**9


def put_back(command: str, old: Path, new: Path) -> None:
    if command == "restore":
        done = run("restore", max((old / "snapshot").iterdir()), new)
    elif command == "recover":
        done = run("recover", old, new, "--yes")
    else:
        shutil.copytree(old, new)
        (new / "meta").unlink()
        done = run("repair", new, "--yes")
    assert done.exit_code == 0, done.output


def use(directory: Path) -> tuple[list[int], int]:
    """Return some new revisions and a new lease ID, and leave a snapshot."""
    with dengine.open(directory) as store, store.lease(60) as lease:
        revisions = [store.put("k", "v") for _ in range(5)]
        store.snapshot()
        return revisions, lease.id


@pytest.mark.parametrize("command", ["restore", "recover", "repair"])
@pytest.mark.long
def test_each_attempt_continues_above_the_previous_one(tmp_path: Path, command: str) -> None:
    revisions, lease = use(tmp_path / "0")
    floor = revisions[0] + JUMP
    # The later sources have just jumped, and the last attempt returns to the first.
    for attempt, source in enumerate([0, 0, 2, 2, 4, 0], 1):
        new = tmp_path / str(attempt)
        put_back(command, tmp_path / str(source), new)
        before = revisions[-1], lease
        revisions, lease = use(new)
        assert (revisions[0] > max(before[0], floor), lease > before[1]) == (True, True)
    assert (revisions[-1] < 10**14, lease < 2**53) == (True, True), "JSON clients would round them"


@pytest.mark.parametrize("now_ns", [0, restore.EPOCH_NS, 2**63 - 1])
def test_wrong_clock_gives_a_full_jump_that_fits_a_double(
    now_ns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restore, "time_ns", lambda: now_ns)
    for revision in (0, 5, 10**13):
        assert JUMP <= restore.jump_from(revision) < 2**51
