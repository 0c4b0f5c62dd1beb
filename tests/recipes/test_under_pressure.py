"""Locks, leases, watches and stores at large scale and in hostile environments."""

import asyncio
import gc
import logging
import os
import random
import shutil
import signal
import subprocess
import sys
import textwrap

import pytest

import dengine
from dengine import AsyncClient, Client, Engine, errors
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.engines import others, run, three, until
from tests.support.processes import in_fork

SOON_S = 20


def python(program, *arguments):
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program), *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1, settings={"watch.max_connections": 4}) as one:
        yield one.nodes[1]


@pytest.fixture
def url(node):
    return f"127.0.0.1:{node.http}"


# ---------------------------------------------------------------------------------------- locks
def test_lock_requests_grow_linearly_with_the_waiters(url, monkeypatch):
    """The node allows only four watches, but only the first waiter of a process needs one."""
    paths, drive = [], AsyncClient._drive
    monkeypatch.setattr(
        AsyncClient,
        "_drive",
        lambda self, wanted, timeout: (paths.append(wanted.path), drive(self, wanted, timeout))[1],
    )

    async def main():
        async def one():
            async with client.lock("stock", ttl=60) as lock:
                tokens.append(lock.token)

        tokens = []
        async with AsyncClient(url, timeout=SOON_S) as client:
            await asyncio.gather(*[one() for _ in range(500)])
        assert tokens == sorted(tokens)

    run(main())
    assert len(paths) < 7 * 500
    assert not [path for path in paths if path.startswith("/kv?")]


@pytest.mark.usefixtures("quick_renewals")
def test_renewals_do_not_wait_for_other_calls(url):
    async def main():
        async with AsyncClient(url, max_calls=1) as client:
            await client._loop_slots()[0].acquire()  # simulate a slow call
            async with client.lease(60) as lease:
                granted = lease._sent
                await until("the lease is renewed", lambda: lease._sent > granted)

    run(main())


def test_release_that_fails_is_retried(url, caplog, monkeypatch):
    with Client(url) as client:
        failures, revoke = [errors.UnavailableError("down")] * 2, client._revoke

        def unreliable(*arguments):
            if failures:
                raise failures.pop()
            return revoke(*arguments)

        monkeypatch.setattr(client, "_revoke", unreliable)
        with client.lock("nightly", ttl=300):
            pass
        assert "could not be released" in caplog.text
        with client.lock("nightly", timeout=SOON_S):
            assert not failures


def test_locks_work_after_many_interrupts(tmp_path):
    def interrupted():
        def interrupt(*_):
            if armed:
                armed.clear()
                raise KeyboardInterrupt

        armed, rng = [], random.Random(1)
        logging.disable()
        signal.signal(signal.SIGALRM, interrupt)
        with dengine.open(tmp_path, strategy="MemFirst") as store:
            for number in range(500):
                try:
                    armed.append(True)
                    signal.setitimer(signal.ITIMER_REAL, rng.uniform(0.00005, 0.0006))
                    while armed:
                        with store.lock(f"job {number}", ttl=1, timeout=0):
                            pass
                except (KeyboardInterrupt, Exception):
                    armed.clear()
            with store.lock("afterwards", ttl=3) as lock:
                granted = lock.renewed
                eventually("the lease is renewed", lambda: lock.renewed > granted, SOON_S)

    in_fork(interrupted)


def test_fence_in_the_query_string_of_a_transaction_is_rejected(node):
    response = request(
        node.http,
        "POST",
        "/txn?lock=job&token=1",
        b'{"then": [{"put": {"key": "late", "value": "v"}}]}',
    )
    assert (response.status, request(node.http, "GET", "/kv/late").status) == (400, 404)


def test_etcd_range_delete_lists_only_what_it_deleted(tmp_path):
    (port,) = free_ports(1)
    with (
        Cluster(tmp_path, 1, settings={"etcd.port": port}) as one,
        Client(f"127.0.0.1:{one.nodes[1].http}") as client,
        client.lock("a"),
    ):
        client.put("a/k", "v")
        response = request(
            port,
            "POST",
            "/v3/kv/deleterange",
            b'{"key": "AA==", "range_end": "AA==", "prev_kv": true}',
        ).json
        assert (response["deleted"], [kv["key"] for kv in response["prev_kvs"]]) == ("1", ["YS9r"])


def test_clear_and_popitem_leave_a_lock_alone(store):
    with store.lock("a") as lock:
        store.update({"a/x": "1", "b": "2"})
        assert store.popitem() == (b"a/x", b"1")
        store.clear()
        assert len(store) == 1
        store.put("k", "v", fence=lock)


def test_lock_key_is_still_protected_after_a_snapshot_and_a_restart(tmp_path):
    def hold_and_die():
        store = dengine.open(tmp_path)
        store.lock("a", ttl=600).__enter__()
        store.snapshot()
        os._exit(0)

    in_fork(hold_and_die)
    with dengine.open(tmp_path) as store:
        assert store.delete_range("a") == 0
        with pytest.raises(errors.RequestError, match="belongs to a lock"):
            store[next(iter(store))] = "v"


def test_add_after_a_limited_range_delete_accounts_for_a_skipped_lock_key(store):
    store.update({"a/m": "no number", "a/n": "no number"})
    with store.lock("a"):
        operations = [{"delete_range": {"prefix": "a/", "limit": 1}}, {"add": {"key": "a/m"}}]
        assert store.txn(then=operations).results == [1, 1]
        with pytest.raises(errors.RequestError, match="not an integer"):
            store.txn(then=[operations[0], {"add": {"key": "a/n"}}])


def test_blocking_lead_rejects_an_async_function(store):
    async def main():
        """This coroutine would only run after leadership has been released."""

    for function in (main, lambda: main()):
        with pytest.raises(errors.RequestError, match="main is async"):
            store.lead("cleaner", function)


# --------------------------------------------------------------------------------------- expiry
# -------------------------------------------------------------------------------------- watches
def test_changes_of_other_keys_never_end_a_watch(tmp_path):
    async def main():
        async with Engine.open(tmp_path, overrides={"watch.history_bytes": 65536}) as engine:
            await engine.wait_leader()
            for n in range(200):
                await engine.put(f"{'az'[n % 2]}/{n}", b"x" * 20_000)
            quiet, one, hit = engine.watch(prefix="m/"), engine.watch("m/k"), engine.watch("z/1")
            waiting = asyncio.ensure_future(anext(engine.watch(prefix="m/")))
            await engine.delete_range(start="a")
            revision = await engine.put("m/k", "v")
            assert [(await each).revision for each in (anext(quiet), anext(one), waiting)] == [
                revision
            ] * 3
            for watch in (hit, engine.watch("m/k", since=1)):
                with pytest.raises(errors.CompactedError):
                    await anext(watch)

    run(main())


def test_watch_receives_its_change_from_a_partly_evicted_revision(tmp_path):
    async def main():
        async with Engine.open(tmp_path, overrides={"watch.history_bytes": 65536}) as engine:
            await engine.wait_leader()
            watch = engine.watch("k", timeout=0)
            async with engine.batch() as batch:
                batch["large"], batch["k"] = bytes(40_000), "v"
            await engine.put("other", bytes(40_000))
            assert (await anext(watch)).revision == batch.revision

    run(main())


@pytest.mark.long
def test_node_without_a_quorum_reports_stale_watches_and_mirrors(tmp_path):
    async def main():
        async with three(tmp_path) as engines:
            leader, (follower, other) = others(engines)
            async with follower.watch("k") as watch, follower.mirror("k") as mirror:
                await asyncio.gather(leader.close(), other.close())
                with pytest.raises(errors.UnavailableError, match="has no leader"):
                    await anext(watch)
                await until("the mirror is stale", lambda: mirror.stale)

    run(main())


@pytest.mark.long
def test_node_without_a_quorum_ends_its_http_watches(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        port = cluster.nodes[3].http
        with Client(f"127.0.0.1:{port}", timeout=1) as client:
            eventually("the node is ready", lambda: cluster.check(3, "/ready") == 200, SOON_S)
            with client.watch("k", timeout=SOON_S) as watch:
                cluster.kill(1, 2)
                with pytest.raises(errors.UnavailableError):
                    next(watch)
        assert request(port, "GET", "/watch?key=k&since=0").status == 503


def test_watch_from_now_on_a_follower_leaves_out_acknowledged_writes(tmp_path):
    async def main():
        async with three(tmp_path) as engines:
            leader, (follower, _) = others(engines)
            for _ in range(20):
                await leader.put("k", "before")
                async with follower.watch("k") as watch:
                    await leader.put("k", "after")
                    assert (await anext(watch)).changes[0].value == b"after"

    run(main())


def test_watch_times_out_while_it_waits_to_reconnect(url):
    with Client(url) as client, client.watch("reconnect", timeout=0) as watch:
        watch._state.disconnect()
        watch._state.next_at += 3600
        with pytest.raises(TimeoutError):
            next(watch)


def test_interrupt_inside_the_http_parser_reaches_the_caller(url, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("dengine.client._connection.Connection.on_header", interrupt)
    with Client(url, timeout=SOON_S) as client, pytest.raises(KeyboardInterrupt):
        client.get("k")


def test_forked_child_neither_reads_nor_breaks_the_streams_of_its_parent(url):
    with Client(url) as client, client.watch("forked", timeout=SOON_S) as watch:

        def child():
            with pytest.raises(errors.ForkedError):
                next(watch)
            watch.close()

        connection = watch._state.stream
        in_fork(child)
        assert client.put("forked", "v") == next(watch).revision
        assert watch._state.stream is connection


def test_callbacks_of_a_blocking_mirror(store):
    async def awaited(event):
        """A blocking mirror cannot await this."""

    def changed(event):
        try:
            mirrors[0].wait(event.revision + 1)
        except RuntimeError as error:
            seen.append(str(error))

    with pytest.raises(errors.RequestError, match="on_change is async"):
        store.mirror(on_change=awaited)
    seen = []
    mirrors = [store.mirror(on_change=changed)]
    store.mirror(on_change=lambda _: seen.append("nobody refers to this mirror"))
    gc.collect()
    store["k"] = "v"
    eventually("both callbacks run", lambda: len(seen) == 2, SOON_S)
    assert "wait() inside on_change would never return" in max(seen)


# ------------------------------------------------------------------------------------ environments
def test_gevent(tmp_path, url):
    assert python(
        """
        import asyncio, sys, dengine
        client = dengine.Client(sys.argv[2])
        from gevent import monkey, spawn, joinall
        monkey.patch_all()

        def count(db):
            with db.lock("gevent"):
                db.put("gevent", str(int(db.get("gevent", 0)) + 1))

        with dengine.open(sys.argv[1]) as store:
            for db in (store, client):
                with db.mirror("gevent") as mirror:
                    joinall([spawn(count, db) for _ in range(5)], raise_error=True)
                    mirror.wait(db.entry("gevent").mod_revision, 20)
                    print(int(mirror["gevent"]))
        try:
            asyncio.run(dengine.Engine.open(sys.argv[1]).start())
        except dengine.errors.ConfigError as error:
            print("gevent" in str(error))
        """,
        tmp_path,
        url,
    ).split() == ["5", "5", "True"]


def test_exit_handlers_that_were_registered_first_can_use_a_store(tmp_path):
    python(
        """
        import atexit, os, sys
        atexit.register(lambda: store.put("last", "words"))
        import dengine
        store = dengine.open(sys.argv[1], strategy="MemFirst")
        store.close = lambda close=store.close: (close(), os.mkdir(sys.argv[1] + "/closed"))
        """,
        tmp_path,
    )
    (tmp_path / "closed").rmdir()
    with dengine.open(tmp_path) as store:
        assert store["last"] == b"words"


def test_store_stops_when_its_files_are_deleted(tmp_path):
    store = dengine.open(tmp_path / "s")
    (tmp_path / "s" / "lock").unlink()
    with pytest.raises(errors.LockedError, match="its lock file was deleted"):
        dengine.open(tmp_path / "s", lock_timeout=0)
    shutil.rmtree(tmp_path / "s")
    with pytest.raises(errors.Error, match="its files were deleted while it was open"):
        store["k"] = "v"
    store.close()


def test_update_with_a_none_value_changes_nothing(store):
    store["mail"] = "kept"
    with pytest.raises(TypeError):
        store.update({"name": "Ann", "mail": None})
    assert dict(store) == {b"mail": b"kept"}
