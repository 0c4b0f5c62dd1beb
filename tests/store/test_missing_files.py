"""Another program deletes files of an open store."""

import logging
import pickle
import shutil
import threading

import pytest
from click.testing import CliRunner

import dengine
from dengine.cli import root
from dengine.errors import Error, StorageError
from tests.shared.processes import helpers, kill, node_pid
from tests.support.cluster import eventually
from tests.support.engines import WAIT_S, run, until

DATA = {b"old/%d" % number: bytes(20_000) for number in range(20)}


@pytest.fixture
def errors(caplog, monkeypatch):
    """Returns the logged errors. Every write and timer checks the files."""
    monkeypatch.setattr("dengine._node.missing_files.CHECK_S", 0)
    return lambda: [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


def fill(db, snapshots=0):
    for turn in range(snapshots + 1):
        if turn:
            db.snapshot()
        for key, value in DATA.items():
            db[key] = value


def delete(path, pattern):
    assert [each.unlink() for each in path.glob(pattern)]


@pytest.mark.parametrize(
    ("pattern", "snapshots"), [("meta", 0), ("log/*1.seg", 0), ("*/*.snap", 3)]
)
def test_one_error_says_how_to_save_the_data(tmp_path, errors, pattern, snapshots):
    with dengine.open(tmp_path / "data") as db:
        fill(db, snapshots)
        delete(tmp_path / "data", pattern)
        fill(db)
        assert "take a backup" in errors()[0]
        restored = CliRunner().invoke(root, ["restore", db.snapshot(), str(tmp_path / "new")])
    assert (len(errors()), restored.exit_code) == (1, 0)
    with dengine.open(tmp_path / "new") as db:
        assert dict(db.items()) == DATA


def test_snapshot_recreates_its_empty_directory(tmp_path):
    with dengine.open(tmp_path / "data") as db:
        fill(db)
        (tmp_path / "data/snapshot").rmdir()
        restored = CliRunner().invoke(root, ["restore", db.snapshot(), str(tmp_path / "new")])
    assert restored.exit_code == 0


def test_idle_store_has_no_thread_and_notices_when_it_closes(tmp_path, errors):
    threads = set(threading.enumerate())
    with dengine.open(tmp_path) as db:
        fill(db)
        delete(tmp_path, "meta")
        assert set(threading.enumerate()) <= threads
        assert not errors()
    assert "has lost meta" in errors()[0]


def test_idle_engine_notices(tmp_path, errors):
    async def test():
        async with dengine.Engine.open(tmp_path):
            delete(tmp_path, "meta")
            await until("it logs an error", errors)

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


@pytest.mark.parametrize("is_killed", [False, True])
def test_restarted_helper_does_not_serve_an_older_store(tmp_path, is_killed):
    with dengine.connect(tmp_path) as writer, dengine.connect(tmp_path) as reader:
        writer["first"] = "1"
        writer.snapshot()
        fill(writer)
        delete(tmp_path, "log/*")
        helper = node_pid(tmp_path)
        if is_killed:
            kill(helper)
        with pytest.raises(Error):
            writer["next"] = "1"
        eventually("the helper exits", lambda: helper not in helpers(tmp_path), WAIT_S)
        for db in (writer, reader, writer):
            with pytest.raises(StorageError, match="has lost acknowledged writes"):
                db.count()
        with pickle.loads(pickle.dumps(writer)) as copy, pytest.raises(StorageError, match="lost"):
            copy.count()
    with dengine.connect(tmp_path) as db:
        assert list(db) == [b"first"]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_idle_handle_checks_the_helpers_that_it_never_met(tmp_path, is_deleted):
    with dengine.connect(tmp_path) as idle:
        idle["first"] = "1"
        idle.snapshot()
        fill(idle)
        if is_deleted:
            delete(tmp_path, "log/*")
        kill(node_pid(tmp_path))
        for _ in range(2):
            with dengine.connect(tmp_path) as other:
                fill(other)
                fill(other)
        if is_deleted:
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
