"""The previous release and this version keep different snapshots, and use each other's."""

from pathlib import Path

import pytest

import dengine
from tests.released.versions import OLD, PREVIOUS, THIS, output

pytestmark = pytest.mark.released(PREVIOUS)

# It ends with two regular snapshots and a backup.
WRITE = """
import sys
from dengine import config
from dengine._node.datadir import Directory
from dengine.store import Store
small = {"raft.snapshot.entries": 100, "log.segment_bytes": 1 << 20}
with Store(Directory(sys.argv[1]), config.single(sys.argv[1], overrides=small)) as store:
    for n in range(1, 351):
        assert store.put("key", b"%04d" % n * 500) == n
        if n % 100 == 99:
            store.snapshot()  # waits for the regular one
    store.snapshot()
"""
CONTINUE = """
import sys, dengine
with dengine.open(sys.argv[1]) as store:
    assert store["key"].startswith(b"0350")
    store["key"] = "0351"
"""


def value_at(directory: Path, revision: int) -> bytes:
    with dengine.open(directory, readonly=True, at=revision) as past:
        return past["key"][:4]


def test_previous_release_opens_three_snapshots_and_the_times(tmp_path: Path) -> None:
    output(THIS, "-c", WRITE, tmp_path)
    assert len([*tmp_path.glob("snapshot/*.snap")]) == 3
    assert (tmp_path / "log/times").exists()
    assert "intact" in output(OLD, "-m", "dengine", "check", tmp_path)
    output(OLD, "-c", CONTINUE, tmp_path)
    assert "intact" in output(THIS, "-m", "dengine", "check", tmp_path)
    assert [value_at(tmp_path, revision) for revision in (320, 351)] == [b"0320", b"0351"]


def test_past_of_the_previous_release_is_read(tmp_path: Path) -> None:
    output(OLD, "-c", WRITE, tmp_path)
    assert value_at(tmp_path, 320) == b"0320"
    output(THIS, "-c", CONTINUE, tmp_path)
    assert [value_at(tmp_path, revision) for revision in (320, 351)] == [b"0320", b"0351"]
