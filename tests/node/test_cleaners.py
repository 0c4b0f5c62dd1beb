"""A cleaner deletes each kind of file of a running node, alone and together."""

import shutil
from contextlib import contextmanager, suppress

import pytest

import dengine
from dengine._node.datadir import Setup
from dengine._server import past
from dengine.errors import StorageError
from tests.contract.blocking import Blocking, loop_in_thread, run
from tests.support.background import drop_past
from tests.support.cluster import Cluster, eventually
from tests.support.engines import WAIT_S

pytestmark = pytest.mark.long

SEGMENT_BYTES = 1 << 17
VALUE = "v" * 20_000  # six of them fill a segment
PRELUDE = (
    "from dengine._node import datadir, missing_files; missing_files.CHECK_S = 0.05; "
    f"datadir.Setup.segment_bytes = property(lambda _: {SEGMENT_BYTES})"
)


def segments(data):
    """Return the full segments, the one that is being written, and any that is prepared."""
    found = {True: [], False: []}
    for path in sorted(data.glob("log/*.seg")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            found[any(file.read(8))].append(path)
    return found[True][:-1], found[True][-1:], found[False]


def others(data):
    return [each for each in data.iterdir() if each.is_file() and each.name != "meta"]


def all_files(data):
    return [each for each in data.rglob("*") if each.is_file()]


KINDS = {
    "meta": lambda data: [data / "meta"],
    "full segments": lambda data: segments(data)[0],
    "current segment": lambda data: segments(data)[1],
    "next segment": lambda data: segments(data)[2],
    "reserve": lambda data: [data / "log/reserve"],
    "snapshots": lambda data: [*data.glob("snapshot/*")],
    "log directory": lambda data: [data / "log"],
    "snapshot directory": lambda data: [data / "snapshot"],
    "both directories and meta": lambda data: [data / "log", data / "snapshot", data / "meta"],
    "lock, clock and the like": others,
    "all but the current segment": lambda data: {*all_files(data)} - {*segments(data)[1]},
    "all files": all_files,
}


def clean(data, kind):
    doomed = eventually(f"it has {kind}", lambda: KINDS[kind](data), WAIT_S)
    for path in doomed:
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)  # the node may be renaming a new segment
        else:
            path.unlink(missing_ok=True)


def stored(path):
    with dengine.open(path) as db:
        return {key.decode(): value.decode() for key, value in db.items()}


def after_a_crash(data):
    """Return the data of a copy of the open directory, or None if that does not open."""
    copy = data.with_name("copy")
    shutil.rmtree(copy, ignore_errors=True)
    with suppress(OSError, StorageError):
        return stored(shutil.copytree(data, copy, ignore=shutil.ignore_patterns("socket")))
    return None


def survive(data, put, compact):
    """Delete each kind in turn. Return what the node must have stored."""
    expected = {}

    def write(text):
        for number in range(7):
            put(f"key/{number}", value := text + VALUE)
            expected[f"key/{number}"] = value
        put(text, "1")
        expected[text] = "1"

    def is_safe():
        put("last", "1")  # a Store checks its files only during calls
        expected["last"] = "1"
        return (data / "log/reserve").exists() and after_a_crash(data) == expected

    for kind in KINDS:
        write(f"before {kind}")
        compact()  # this one and the next also recycle segments that were deleted
        write(f"just before {kind}")
        clean(data, kind)
        write(f"after {kind}")
        eventually(f"a crash after {kind} is safe", is_safe, WAIT_S)
        compact()
    return expected


@pytest.fixture
def often(monkeypatch, tmp_path):
    """Let nodes here and in new processes check their files often, and keep segments small."""
    monkeypatch.setattr("dengine._node.missing_files.CHECK_S", 0.05)
    monkeypatch.setattr(Setup, "segment_bytes", property(lambda _: SEGMENT_BYTES), raising=False)
    monkeypatch.setattr(Cluster, "prelude", PRELUDE)
    (tmp_path / "sitecustomize.py").write_text(PRELUDE)
    monkeypatch.syspath_prepend(tmp_path)


@contextmanager
def opened(way, data, strategy="DiskFirst"):
    """Yield functions that put a key and leave only a new snapshot."""
    if way == "Engine":
        engine = dengine.Engine.open(
            data, loop="current", overrides={"raft.persistence.strategy": strategy}
        )
        with loop_in_thread() as loop, Blocking(engine, loop) as db:
            yield db.put, lambda: run(loop, lambda: past.compact(engine._node, engine))
    else:
        with dengine.open(data, shared=way == "shared", strategy=strategy) as db:
            yield db.put, lambda: db._call("compact") if way == "shared" else drop_past(db)


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize("way", ["Store", "Engine", "shared"])
def test_store_keeps_running(tmp_path, often, way, strategy):
    data = tmp_path / "data"
    with opened(way, data, strategy) as (put, compact):
        expected = survive(data, put, compact)
    assert stored(data) == expected


def test_server_keeps_running(tmp_path, often):
    def put(key, value):
        assert cluster.put(1, key, value).status == 200

    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        expected = survive(node.data, put, lambda: cluster.compact(1))
        assert cluster.terminate(1) == 0
    assert stored(node.data) == expected


@pytest.mark.parametrize("way", ["Store", "Engine", "shared"])
@pytest.mark.parametrize("writes", [0, 7])
def test_store_that_closes_before_its_next_check_opens_again(tmp_path, way, writes):
    data = tmp_path / "data"
    with opened(way, data) as (put, _):
        for number in range(7 + writes):
            put(str(number), VALUE)
            if number == 6:
                clean(data, "all files")
    assert stored(data) == {str(number): VALUE for number in range(7 + writes)}


def test_write_is_acknowledged_only_once_its_segment_exists_again(tmp_path):
    with dengine.open(tmp_path / "data") as db:
        db["first"] = "1"
        clean(tmp_path / "data", "log directory")
        db["second"] = "2"
        assert after_a_crash(tmp_path / "data") == {"first": "1", "second": "2"}


def test_clock_is_written_again(tmp_path):
    with dengine.open(tmp_path):
        (tmp_path / "clock").unlink()
    assert (tmp_path / "clock").exists()


def test_shared_store_outlives_its_socket(tmp_path):
    """Its process then makes way for a new one, which must find all data."""
    with dengine.connect(tmp_path) as db:
        db["first"] = "1"
        for path in [*all_files(tmp_path), tmp_path / "socket"]:
            path.unlink()
        with dengine.connect(tmp_path) as other:
            other["second"] = "2"
        assert dict(db.items()) == {b"first": b"1", b"second": b"2"}


def test_members_keep_running_and_start_again(tmp_path, often):
    def write(text):
        for number in range(7):
            assert cluster.put(1, f"{text}/{number}", VALUE).status == 200

    def is_rewritten(node):
        return (node.data / "meta").exists() and any(node.data.glob("snapshot/*.snap"))

    with Cluster(tmp_path, strategy="DiskFirst") as cluster:
        write("before")
        for i, node in cluster.nodes.items():
            cluster.wait_caught_up(i)
            clean(node.data, "all files")
        write("after")
        for node in cluster.nodes.values():
            eventually("it has its files", lambda node=node: is_rewritten(node), WAIT_S)
        assert [cluster.terminate(i) for i in cluster.nodes] == [0, 0, 0]
        cluster.start(*cluster.nodes)
        assert not any(cluster.health(i)["recovering"] for i in cluster.nodes)
        cluster.wait_leader()
        for key in "before/0", "after/6":
            assert cluster.get(1, key, "linearizable").json == {"value": VALUE}
