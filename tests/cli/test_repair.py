"""`dengine repair`: what it keeps, what it discards, and which directories it leaves alone."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import dengine
from dengine.errors import CorruptionError
from tests.campaigns.torture.directories import contents, fill, small_store
from tests.cli.invoke import dengine as run
from tests.released.make import unpacked
from tests.support.background import drop_past

PUTS = 120
JUMP = 1_000_000_000


def segments(directory: Path) -> list[Path]:
    """Return the segments that contain records."""
    return [f for f in sorted((directory / "log").glob("*.seg")) if any(f.read_bytes())]


def flip(file: Path, at: int) -> None:
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    file.write_bytes(data)


def flip_record(directory: Path) -> None:
    flip(segments(directory)[1], 3 * 4096 + 500)


def flip_last_record(directory: Path) -> None:
    file = segments(directory)[-1]
    flip(file, len(file.read_bytes().rstrip(b"\0")) - 20)


def flip_beginning(directory: Path, number: int = 2) -> None:
    """Damage the header and the first record, since either one identifies the segment."""
    flip(segments(directory)[number], 40)
    flip(segments(directory)[number], 3 * 4096 + 40)


def remove_newest(directory: Path) -> None:
    segments(directory)[-1].unlink()


def remove_middle(directory: Path) -> None:
    segments(directory)[1].unlink()


DAMAGE = [flip_record, flip_last_record, flip_beginning, remove_newest, remove_middle]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    with small_store(tmp_path / "db", "DiskFirst") as store:
        fill(store, 0, PUTS)
    return tmp_path / "db"


def test_repair_keeps_files_set_aside_by_an_earlier_repair(directory: Path) -> None:
    flip_beginning(directory)
    assert run("repair", directory, "--yes").exit_code == 0
    kept = {f.read_bytes() for f in (directory / "log").glob("*.corrupt")}
    assert kept
    with dengine.open(directory):
        pass
    flip_record(directory)
    assert run("repair", directory, "--yes").exit_code == 0
    now = [f.read_bytes() for f in (directory / "log").glob("*.corrupt")]
    assert kept < set(now)
    assert len(now) > len(kept)
    assert "not a dengine file" not in run("check", directory).output


@pytest.mark.parametrize("damage", DAMAGE, ids=lambda f: f.__name__)
def test_store_is_usable_after_repair(directory: Path, damage: Callable[[Path], None]) -> None:
    with dengine.open(directory) as store:
        original, revision = dict(store.items()), store.revision
    damage(directory)
    with pytest.raises(CorruptionError, match="dengine repair"):
        dengine.open(directory)
    before = contents(directory)
    refused = run("repair", directory, input="n\n")
    assert refused.exit_code == 1
    assert "are lost" in refused.output
    assert contents(directory) == before

    done = run("repair", directory, "--yes")
    assert done.exit_code == 0, done.output
    assert "is repaired" in done.output
    assert run("check", directory).exit_code < 2
    for again in range(2):
        with dengine.open(directory) as store:
            kept = dict(store.items())
            assert kept.keys() - {b"new"}
            assert kept.keys() <= original.keys() | {b"new"}
            assert store.revision > JUMP + revision
            store[b"new"] = b"%d" % again
    assert run("check", directory).exit_code < 2


def test_repair_keeps_a_prefix_of_the_log(directory: Path) -> None:
    """Everything written before the damage is kept, and nothing written after it."""
    damaged = segments(directory)[1]
    flip(damaged, len(damaged.read_bytes().rstrip(b"\0")) - 20)  # its last record
    assert run("repair", directory, "--yes").exit_code == 0
    with dengine.open(directory) as store:
        newest = max(int(value.split()[0]) for _, value in store.items())
        for key, value in store.items():
            n = int(value.split()[0])
            assert newest - 20 < n <= newest
            assert key == b"key %d" % (n % 20)
    assert list((directory / "log").glob("*.seg.corrupt"))


def test_repair_of_an_outdated_meta(directory: Path, tmp_path: Path) -> None:
    old = (directory / "meta").read_bytes()
    with small_store(directory, "DiskFirst") as store:  # another term
        fill(store, PUTS, 1)
        original = dict(store.items())
    (directory / "meta").write_bytes(old)
    with pytest.raises(CorruptionError, match="vote is lost"):
        dengine.open(directory)
    done = run("repair", directory, "--yes")
    assert done.exit_code == 0, done.output
    assert "the node's vote is lost" in done.output
    with dengine.open(directory) as store:
        assert dict(store.items()) == original


def test_repair_falls_back_to_the_older_snapshot_when_the_log_is_gone(directory: Path) -> None:
    with dengine.open(directory) as store:
        drop_past(store)
        before = dict(store.items())
        store["later"] = "1"
        store.snapshot()
    for file in (directory / "log").glob("*.seg"):
        file.unlink()
    newest = max((directory / "snapshot").glob("*.snap"))
    flip(newest, 4096 + 100)
    assert run("check", directory).exit_code == 2
    done = run("repair", directory, "--yes")
    assert done.exit_code == 0, done.output
    with dengine.open(directory) as store:
        assert dict(store.items()) == before


def test_intact_directory_is_left_alone(directory: Path) -> None:
    before = contents(directory)
    done = run("repair", directory, "--yes")
    assert (done.exit_code, "needs no repair" in done.output) == (0, True)
    assert contents(directory) == before


def test_open_directory_is_left_alone(directory: Path) -> None:
    with dengine.open(directory):
        done = run("repair", directory, "--yes")
    assert done.exit_code == 1
    assert "is open in process" in done.output


def no_meta(directory: Path) -> None:
    (directory / "meta").unlink()


def zeros_for_meta(directory: Path) -> None:
    (directory / "meta").write_bytes(bytes(2 * 4096))


@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize("damage", [no_meta, zeros_for_meta], ids=lambda f: f.__name__)
def test_repair_rebuilds_meta(directory: Path, damage: Callable[[Path], None], saved: bool) -> None:
    """The log and snapshots identify the node. The voters may be recorded only in a snapshot."""
    if saved:
        with small_store(directory, "DiskFirst") as store:
            drop_past(store)
            fill(store, PUTS, 60)
            store.snapshot()
            fill(store, PUTS, 60)
        with small_store(directory, "DiskFirst"):
            pass
        assert not (directory / "log" / f"{1:016x}.seg").exists()
    with dengine.open(directory) as store:
        original, revision = dict(store.items()), store.revision
    damage(directory)
    with pytest.raises(CorruptionError, match="vote is lost"):
        dengine.open(directory)
    before = contents(directory) if damage is zeros_for_meta else {}
    refused = run("repair", directory, input="n\n")
    assert "can be rebuilt from them" in refused.output
    assert not before or contents(directory) == before
    done = run("repair", directory, "--yes")
    assert done.exit_code == 0, done.output
    for _ in range(2):
        with dengine.open(directory) as store:
            assert dict(store.items()) == original
            assert store.revision >= JUMP + revision
    assert run("check", directory).exit_code == 0


@pytest.mark.long
def test_meta_of_a_cluster_member_is_not_rebuilt(tmp_path: Path) -> None:
    """The node may have voted, and only its peers would know."""
    unpacked("0.1", tmp_path, "n1")
    (tmp_path / "n1" / "meta").unlink()
    done = run("repair", tmp_path / "n1", "--yes")
    assert done.exit_code == 1
    assert "belongs to a multi-node cluster" in done.output
    assert not (tmp_path / "n1" / "meta").exists()


def test_repair_fails_when_nothing_is_usable(directory: Path) -> None:
    kept = directory.with_name("kept")
    shutil.copytree(directory, kept)
    (directory / "meta").unlink()
    for file in (directory / "log").glob("*.seg"):
        file.write_bytes(b"rubbish")
    done = run("repair", directory, "--yes")
    assert done.exit_code == 1
    assert "no other file identifies its node" in done.output
    flip_beginning(kept, 0)
    before = contents(kept)
    done = run("repair", kept, "--yes")
    assert done.exit_code == 1
    assert "nothing is left" in done.output
    assert contents(kept) == before
