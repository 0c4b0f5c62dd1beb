"""A read from the node's memory has the guarantees of a read through its socket."""

import asyncio
import ctypes
import os
import pickle
import random
import struct
import subprocess
import sys
import time

import pytest

import dengine
from dengine._core.shared.direct import NodeMemory
from dengine._core.shared.table import NodeTable
from dengine._shared import attachment
from dengine._shared.handshake import greet
from dengine.errors import ClosedError, TooLargeError, UnavailableError
from tests.shared.processes import WAIT_S, engine_on, kill, node_pid, paused
from tests.support.cluster import SLOWDOWN, Cluster, free_ports
from tests.support.engines import run, until
from tests.support.features import needs_direct_reads
from tests.support.processes import child, finish

MISS_S = 0.01  # the timeout of a read that a paused node cannot serve


@needs_direct_reads
def test_reads_need_no_response(path):
    async def main():
        async with dengine.connect_async(path) as db:
            with paused(node_pid(path)):
                assert await db.get("a") == b"1"
                assert await db.get_many(["b", "c"]) == [b"2", None]
                assert await db.entry("b") == (b"2", 2, 3)
                assert await db.entry("c") is None
                assert await db.items(end="c") == rows
                assert await db.keys("c") == []
                assert await db.scan(limit=1) == (rows[:1], 3, b"b")
                assert await db.transact(lambda t: t.items(end="c")) == rows
                assert await db.transact(lambda t: t.get("b")) == b"2"

    rows = [(b"a", b"1"), (b"b", b"2")]
    with dengine.connect(path) as db:
        db["a"] = "1"
        db.put("b", "2", ttl=1000)
        db.typed("n/", list[int])["x"] = [1]
        run(main())
        (cache := dengine.Cache(db, "z/")).set("k", "v", ttl=1000)
        with paused(node_pid(path)):
            assert (db["a"], db.get("c", 5), "b" in db, "c" in db) == (b"1", 5, True, False)
            assert db.get_many(iter(["a", b"b"])) == [b"1", b"2"]
            assert [*db.values(end="c", reverse=True)] == [b"2", b"1"]
            assert db.transact(lambda t: (t["a"], t.get("c"), [*t.items(end="c")]))[2] == rows
            assert (db.typed("n/", list[int])["x"], cache.get("k")) == ([1], "v")


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
@needs_direct_reads
def test_results_equal_those_of_an_unshared_store(path, tmp_path, seed):
    def key():
        return rng.choice(stems) + bytes(rng.choices(b"\0a\xff", k=rng.randrange(7)))

    def results(db, of, limit, keys):
        rows = [*getattr(db, part)(**of, limit=limit)]
        return rows, db.scan(**of, limit=limit), db.get_many(keys), [*map(db.entry, keys)]

    rng, stems = random.Random(seed), [b"a", b"b" * 9, b"b" * 70, b"\xff"]
    with (
        dengine.open(path, shared=True, strategy="MemFirst") as shared,
        dengine.open(tmp_path / "own", strategy="MemFirst") as own,
    ):
        for _ in range(8):
            sizes = rng.choices([0, 30, 700, 9000, 300_000], [50, 500, 50, 10, 1], k=600)
            changes, prefix = {key(): rng.randbytes(size) for size in sizes}, key()
            for db in (shared, own):
                db.update(changes)
                db.delete_range(prefix)
            for _ in range(60):
                of = {name: key() for name in ("prefix", "start", "end") if rng.random() < 0.5}
                part = rng.choice(["items", "keys", "values"])
                arguments = (
                    of | {"reverse": rng.random() < 0.5},
                    rng.choice([None, 0, 1, 5, 1000, 1001, 5000]),
                    [key() for _ in range(rng.randrange(70))],
                )
                assert results(shared, *arguments) == results(own, *arguments)
        with paused(node_pid(path)):
            assert all(shared[key] == value for key, value in own.items())


@pytest.mark.long
def test_bad_arguments_are_refused(path):
    with dengine.connect(path) as db:
        db.update({"a": bytes(16 << 20), "b": "1"})
        assert len(db["a"]) == 16 << 20
        assert db.get(bytes(5000)) is db.get("") is None
        with paused(node_pid(path)):  # up to its own limit, it needs no request
            assert [*map(len, db.get_many(["a", "a"]))] == [16 << 20] * 2
        for keys in (["a"] * 3, [b""], [b"b"] * 10_001):
            with pytest.raises(TooLargeError):
                db.get_many(keys)
        for read in (
            db.entry,
            db.keys,
            db.scan,
            lambda key, **more: db.get_many([key], **more),
        ):
            with pytest.raises(ValueError, match="timeout"):
                read("b", timeout=-1)
        with pytest.raises(ValueError, match="consistency"):
            db.keys("b", consistency="quick")


@needs_direct_reads
def test_get_without_a_request_ignores_its_timeout(path):
    """Release 0.5 did so for a cached key, as when a caller's deadline has just passed."""

    async def main():
        async with dengine.connect_async(path) as engine:
            assert await engine.get("k", timeout=-1) == b"v"

    with dengine.connect(path) as db:
        db["k"] = "v"
        assert db.get("k", timeout=-1) == b"v"
        run(main())


@needs_direct_reads
def test_every_kind_of_put_is_seen(path):
    def batch():
        with writer.batch() as changes:
            changes["other"] = changes["k"] = "3"

    with dengine.open(path, shared=True) as reader, dengine.open(path, shared=True) as writer:
        assert reader.get("k") is None
        for value, write in enumerate(
            [
                lambda: writer.put("k", "1"),
                lambda: writer.put("k", "2", if_revision=writer.entry("k").mod_revision),
                batch,
                lambda: writer.add("k"),
                lambda: writer.transact(lambda t: t.put("k", "5")),
                lambda: writer.put("k", "6", ttl=1000),
            ],
            1,
        ):
            write()
            assert reader["k"] == b"%d" % value
            with paused(node_pid(path)):
                assert reader["k"] == b"%d" % value


def test_every_kind_of_delete_is_seen(path):
    def batch():
        with writer.batch() as changes:
            del changes["k"]

    with (
        dengine.open(path, shared=True) as reader,
        dengine.open(path, shared=True) as writer,
        writer.lease(1000) as lease,
    ):
        for delete in (
            lambda: writer.delete("k"),
            batch,
            lambda: writer.delete_range("k"),
            lambda: writer.transact(lambda t: t.__delitem__("k")),
            lease.revoke,
        ):
            writer.put("k", "v", lease=lease)
            assert reader["k"] == b"v"
            delete()
            assert "k" not in reader


@pytest.mark.long
def test_expiry_is_seen(path):
    with dengine.open(path, shared=True) as store, store.watch("k", timeout=WAIT_S) as watch:
        store.put("k", "v", ttl=0.3)
        store.get("k")
        next(watch), next(watch)
        assert store.get("k") is None


@pytest.mark.long
def test_dead_node_is_not_read(path):
    with dengine.open(path, shared=True) as store:
        store["k"] = "old"
        assert store["k"] == b"old"
        kill(node_pid(path))
        with dengine.open(path) as unshared:
            unshared["k"] = "new"
        assert store["k"] == b"new"


@pytest.mark.long
def test_node_whose_memory_was_reaped_is_not_read(path):
    """An OOM killer frees the private memory of its victim, in a race with the victim's exit."""
    with dengine.connect(path) as writer:
        for _ in range(10):
            writer["k"] = "old"
            with dengine.connect(path) as reader:
                assert reader["k"] == b"old"
                os.sched_setscheduler(pid := node_pid(path), os.SCHED_IDLE, os.sched_param(0))
                os.sched_setaffinity(pid, {ctypes.CDLL(None).sched_getcpu()})  # so that it loses
                with paused(pid):
                    kill(pid, reap=True)
                writer["k"] = "new"
                assert reader["k"] == b"new"


@pytest.mark.long
def test_overdue_key_is_not_read(path):
    async def main():
        async with engine_on(path) as engine:
            await engine.put("long", "v", ttl=1000)
            await engine.put("short", "v", ttl=1)
            expired = time.monotonic() + 1
            with paused(node_pid(path)):
                await until("the TTL is over", lambda: time.monotonic() > expired)
                assert await engine.get("long") == b"v"
                assert await engine.keys("l") == [b"long"]
                for read in (engine.get, engine.keys):
                    with pytest.raises(UnavailableError):
                        await read("short", timeout=MISS_S)
                with pytest.raises(UnavailableError):
                    await engine.get_many(["long", "short"], timeout=MISS_S)

    run(main())


@pytest.mark.long
def test_new_member_ends_linearizable_reads(tmp_path):
    node = Cluster(tmp_path, 1).nodes[1]

    async def main():
        async with engine_on(node.config) as engine:
            await engine.put("k", "v")
            with paused(node_pid(node.data)):
                assert await engine.get("k", consistency="linearizable") == b"v"
            await engine.change_members("add", 2, f"127.0.0.1:{free_ports(1)[0]}")
            with paused(node_pid(node.data)), pytest.raises(UnavailableError):
                await engine.get("k", consistency="linearizable", timeout=MISS_S)
            assert await engine.get("k", consistency="linearizable") == b"v"

    run(main())


def test_stopped_node_is_not_read(path):
    with dengine.open(path) as store:
        table = NodeTable(store._driver)
        node = NodeMemory(table.fds[0], True)
        assert store.put("k", "v") == node.revision
    assert node.revision is None
    table.close()


@pytest.mark.long
def test_table_has_its_progress_where_the_last_release_reads_it(path):
    with dengine.connect(path) as db:
        db["k"] = "v"
        welcome = greet(str(path), os.urandom(16), lambda: None)
        applied, revision = struct.unpack("2Q", os.pread(welcome.files[0], 16, 128))
        welcome.close_files()
        os.close(welcome.fd)
    assert applied > revision == 1


@pytest.mark.long
def test_another_layout_uses_the_socket(path, monkeypatch):
    monkeypatch.setattr(attachment, "layout", lambda: "another")
    with dengine.connect(path) as db:
        db["k"] = "v"
        with paused(node_pid(path)), pytest.raises(UnavailableError):
            db.get("k", timeout=MISS_S)
        assert (db["k"], db.transact(lambda t: t["k"]), [*db.keys()]) == (b"v", b"v", [b"k"])


@pytest.mark.parametrize("lost", [False, True])
@needs_direct_reads
def test_transact_sees_one_revision_without_a_pin(path, lost):
    def read(t):
        first, runs[:] = t["a"], [*runs, 1]
        db.txn(then=[{"add": {"key": "a"}}, {"add": {"key": "b"}}])
        db.update(dict.fromkeys(map(str, range(5000 * lost)), "too many to undo"))
        try:
            return first, t["b"], [*t.items("b")]
        except dengine.errors.Error:
            return "a default"

    with dengine.connect(path) as db:
        db.update(a="0", b="0")
        runs, seen = [], b"%d" % lost
        assert db.transact(read) == (seen, seen, [(b"b", seen)])
        assert len(runs) == 1 + lost


POLLS = {
    "get": lambda db: db.get("k"),
    "entry": lambda db: db.entry("k"),
    "get_many": lambda db: db.get_many(["k"]),
    "keys": lambda db: db.keys("k"),
    "transact": lambda db: db.transact(lambda t: t.get("k")),
}


@pytest.mark.long
@pytest.mark.parametrize("poll", POLLS)
def test_polling_task_lets_others_run(path, poll):
    async def main():
        async with dengine.connect_async(path) as db:
            asyncio.get_running_loop().call_soon(ran.append, True)
            for _ in range(2000):
                await POLLS[poll](db)
            assert ran

    ran = []
    run(main())


@pytest.mark.long
def test_polling_greenlet_lets_others_run(path):
    code = """if True:
        from gevent import monkey, spawn; monkey.patch_all()
        import sys, dengine
        with dengine.connect(sys.argv[1]) as db:
            other = spawn(int)
            print(any(db.entry("k") or other.dead for _ in range(2000)))"""
    assert finish(child(code, path)) == (0, "True\n", "")


@pytest.mark.long
def test_finalizer_closes_the_handle_during_a_read(path):
    code = """if True:
        import gc, sys, dengine
        class Owner:
            def __init__(self, db): self.db, self.cycle = db, self
            def __del__(self): self.db.close()
        keys = [b"k"]
        with dengine.connect(sys.argv[1]):
            for n in range(20):
                db = dengine.connect(sys.argv[1])
                gc.collect()
                kept = [[] for _ in range(100 + n)]
                Owner(db)
                try:
                    for _ in range(100_000): kept.append(db.get_many(keys))
                except dengine.errors.ClosedError:
                    print(end=".")"""
    command = [sys.executable, "-Xdev", "-c", code, path]  # which overwrites freed memory
    assert subprocess.check_output(command, timeout=WAIT_S * SLOWDOWN) == b"." * 20


def test_closed_handle_reads_nothing(path):
    with dengine.open(path, shared=True) as other:
        with dengine.open(path, shared=True) as store:
            store.get("k")
        for read in (store.get, store.entry, store.keys, store.scan, lambda k: store.get_many([k])):
            with pytest.raises(ClosedError):
                read("k")
        assert other.put("k", "v") == 1


def test_dropping_a_connection_runs_no_python_code(path):
    """It would swallow the exception of a signal handler."""
    events = []
    with dengine.connect(path) as db:
        idle = db._attachment.idle
        sys.setprofile(lambda _, event, __: events.append(event))
        idle.clear()
        sys.setprofile(None)
        assert "call" not in events
        assert db._attachment.links == []
        assert pickle.loads(pickle.dumps(db)).get("k") is None
