"""Another program deletes files of an open store."""

import logging
import pickle
import shutil
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

import dengine
from dengine.cli import root
from dengine.errors import CorruptionError, NoSpaceError, StorageError
from tests.shared.processes import kill, node_pid
from tests.support.background import drop_past
from tests.support.cluster import eventually
from tests.support.engines import WAIT_S, run, three, until

DATA = {b"old/%d" % number: bytes(20_000) for number in range(20)}


@pytest.fixture
def errors(caplog, monkeypatch):
    """Returns the logged errors. Every write and timer checks the files."""
    monkeypatch.setattr("dengine._node.missing_files.CHECK_S", 0)
    return lambda: [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


def fill(db, snapshots=0):
    for turn in range(snapshots + 1):
        if turn:
            db.snapshot() if turn == snapshots else drop_past(db)
        for key, value in DATA.items():
            db[key] = value


def delete(path, pattern):
    assert [each.unlink() for each in path.glob(pattern)]


LOSSES = pytest.mark.parametrize(
    ("pattern", "snapshots"), [("meta", 0), ("log/*1.seg", 0), ("*/*.snap", 3)]
)


def crash_copy(path):
    """Return the data of a copy of the open directory, or None if that does not open."""
    copy = path.with_name("copy")
    shutil.rmtree(copy, ignore_errors=True)
    with suppress(OSError, StorageError), dengine.open(shutil.copytree(path, copy)) as db:
        return dict(db.items())
    return None


@LOSSES
def test_deleted_files_are_written_again(tmp_path, errors, caplog, pattern, snapshots):
    with dengine.open(tmp_path / "data") as db:
        fill(db, snapshots)
        delete(tmp_path / "data", pattern)
        db["next"] = "1"
        expected = DATA | {b"next": b"1"}
        eventually(
            "a crash loses nothing", lambda: crash_copy(tmp_path / "data") == expected, WAIT_S
        )
        db["last"] = "1"
    assert (errors(), caplog.text.count("writing the data again")) == ([], 1)
    with dengine.open(tmp_path / "data") as db:
        assert dict(db.items()) == expected | {b"last": b"1"}


@pytest.mark.parametrize("pattern", ["meta", "log/*", "*/*.snap"])
def test_idle_store_has_no_thread_and_writes_them_when_it_closes(tmp_path, errors, pattern):
    threads = set(threading.enumerate())
    with dengine.open(tmp_path) as db:
        fill(db, snapshots=3)
        eventually("it is idle", lambda: set(threading.enumerate()) <= threads, WAIT_S)
        delete(tmp_path, pattern)
    assert not errors()
    with dengine.open(tmp_path) as db:
        assert dict(db.items()) == DATA


def test_store_that_cannot_write_them_serves_only_reads(tmp_path, errors):
    with dengine.open(tmp_path) as db:
        fill(db)
        delete(tmp_path, "meta")
        (tmp_path / "meta.new").mkdir()
        db["noticed"] = "1"
        with pytest.raises(NoSpaceError, match="files of this store were deleted"):
            db["refused"] = "1"
        assert db.count() == len(DATA) + 1
        assert "dengine export" in errors()[0]
        (tmp_path / "meta.new").rmdir()
        with suppress(NoSpaceError):  # the check comes after each write
            db["noticed"] = "1"
        db["accepted"] = "1"
    with dengine.open(tmp_path) as db:
        assert set(db) == {*DATA, b"noticed", b"accepted"}


@pytest.mark.long
def test_member_writes_them_again_or_stops(tmp_path, errors):
    async def test():
        async with three(tmp_path) as (engine, other, _):
            await engine.put("key", "value")
            data = Path(engine.config.cluster.db_root_dir)
            delete(data, "meta")
            await until("it is written again", (data / "meta").exists)
            await engine.put("key", "value")
            (data / "meta.new").mkdir()
            delete(data, "meta")
            await until("it stops", lambda: any("replace this node" in each for each in errors()))
            with pytest.raises(StorageError, match="has lost meta"):
                await engine.put("key", "value")
            await other.get("key")

    run(test())


@pytest.mark.parametrize("is_shared", [False, True])
def test_snapshot_does_not_rely_on_a_deleted_one(tmp_path, is_shared):
    with dengine.open(tmp_path / "data", shared=is_shared) as db:
        fill(db)
        for _ in range(3):
            Path(db.snapshot()).unlink()
        restored = CliRunner().invoke(root, ["restore", db.snapshot(), str(tmp_path / "new")])
    assert restored.exit_code == 0
    for name in "data", "new":
        with dengine.open(tmp_path / name) as db:
            assert dict(db.items()) == DATA


def test_log_that_is_older_after_a_crash_is_missed(tmp_path):
    with dengine.open(tmp_path / "data") as db:
        fill(db, snapshots=1)
        shutil.copytree(tmp_path / "data", tmp_path / "crashed")
    delete(tmp_path / "crashed", "log/*")
    assert CliRunner().invoke(root, ["check", str(tmp_path / "crashed")]).exit_code
    with pytest.raises(CorruptionError, match="a segment is missing"):
        dengine.open(tmp_path / "crashed")


def test_snapshot_recreates_its_empty_directory(tmp_path):
    with dengine.open(tmp_path / "data") as db:
        fill(db)
        (tmp_path / "data/snapshot").rmdir()
        restored = CliRunner().invoke(root, ["restore", db.snapshot(), str(tmp_path / "new")])
    assert restored.exit_code == 0


def test_idle_engine_notices(tmp_path, errors):
    async def test():
        async with dengine.Engine.open(tmp_path):
            delete(tmp_path, "meta")
            await until("it is written again", (tmp_path / "meta").exists)

    run(test())


def test_files_that_no_restart_needs_are_not_missed(tmp_path, errors):
    with dengine.open(tmp_path / "data") as db:
        fill(db, snapshots=3)
        shutil.move(db.snapshot(), tmp_path / "backup")
        fill(db)
        (tmp_path / "data").rename(tmp_path / "moved")
        fill(db)
    with dengine.open(tmp_path / "moved") as db:
        assert dict(db.items()) == DATA
        shutil.rmtree(tmp_path / "moved")
    assert not errors()


def older_files(path):
    """Return a function that puts the present `meta` and log back."""
    files = {each: each.read_bytes() for each in [path / "meta", *path.glob("log/*")]}

    def put_back():
        delete(path, "log/*")
        for each, content in files.items():
            each.write_bytes(content)

    return put_back


def test_restarted_helper_does_not_serve_an_older_store(tmp_path):
    with dengine.connect(tmp_path) as writer, dengine.connect(tmp_path) as reader:
        writer["first"] = "1"
        put_back = older_files(tmp_path)
        fill(writer)
        kill(node_pid(tmp_path))
        put_back()
        for db in (writer, reader, writer):
            with pytest.raises(StorageError, match="has lost acknowledged writes"):
                db.count()
        with pickle.loads(pickle.dumps(writer)) as copy, pytest.raises(StorageError, match="lost"):
            copy.count()
    with dengine.connect(tmp_path) as db:
        assert list(db) == [b"first"]


@pytest.mark.parametrize("is_older", [False, True])
def test_idle_handle_checks_the_helpers_that_it_never_met(tmp_path, is_older):
    with dengine.connect(tmp_path) as idle:
        idle["first"] = "1"
        put_back = older_files(tmp_path)
        fill(idle)
        kill(node_pid(tmp_path))
        if is_older:
            put_back()
        for _ in range(2):
            with dengine.connect(tmp_path) as other:
                fill(other)
                fill(other)
        if is_older:
            with pytest.raises(StorageError, match="has lost acknowledged writes"):
                idle.count()
        else:
            assert idle.count() == len(DATA) + 1


@pytest.mark.parametrize("pattern", ["meta", "log/*"])
def test_commands_save_a_shared_store(tmp_path, pattern):
    data, backup, new = (str(tmp_path / name) for name in ("data", "backup", "new"))
    with dengine.connect(data) as db:
        fill(db)
        delete(tmp_path / "data", pattern)
        for command in (["export", "--dir", data], ["backup", data, backup]):
            result = CliRunner().invoke(root, command)
            assert result.exit_code == 0, result.output
    assert CliRunner().invoke(root, ["restore", backup, new]).exit_code == 0
    with dengine.open(new) as db:
        assert dict(db.items()) == DATA
