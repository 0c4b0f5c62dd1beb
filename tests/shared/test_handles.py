"""A handle in use: forks, threads, signals and cancellation, and restarts of its node."""

import asyncio
import gc
import os
import pickle
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import dengine
from dengine._api.transact import RevisionGoneError
from dengine.errors import (
    ClosedError,
    ConflictError,
    LeaseLostError,
    OutcomeUnknownError,
    TooLargeError,
    UnavailableError,
)
from tests.shared.ledger import Ledger, TooLong
from tests.shared.processes import (
    WAIT_S,
    engine_on,
    helpers,
    kill,
    memory_mib,
    node_pid,
    paused,
)
from tests.support.engines import run, until
from tests.support.features import needs_boot_id
from tests.support.processes import child, finish, in_fork

MIB = 1 << 20


@pytest.fixture
def store(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as opened:
        yield opened


@pytest.mark.long
def test_fork_with_an_open_watch_lease_and_lock(store):
    def in_child():
        assert store["cached"] == b"v"
        store["w/1"] = "child"
        assert next(watch).changes[0].key == b"w/1"
        assert (next(keys), lease.lost, lock.lost) == (b"cached", True, True)
        with pytest.raises(LeaseLostError):
            store.put("k", "v", lease=lease)
        with pytest.raises(TimeoutError), store.lock("job", timeout=0.05):
            pass
        with store.lock("own"):
            for held in (lock, lease, watch):
                held.__exit__(None, None, None)
        store.close()

    with (
        store.watch(prefix="w/", timeout=WAIT_S) as watch,
        store.lease(100) as lease,
        store.lock("job", 100) as lock,
    ):
        store.put("cached", "v", lease=lease)
        assert store["cached"] == b"v"
        keys = store.keys()
        in_fork(in_child)
        store.put("w/2", "parent", fence=lock)
        assert [next(watch).changes[0].key for _ in range(2)] == [b"w/1", b"w/2"]
        assert lease.keys() == [next(keys)] == [b"cached"]


@pytest.mark.long
def test_forked_children_do_not_share_sessions(store):
    store.add("n")
    for _ in range(2):
        in_fork(lambda: store.add("n"))
    assert store.add("n") == 4


@pytest.mark.long
def test_engine_in_a_forked_child(path):
    async def add():
        return await engine.add("n")

    engine = engine_on(path)
    run(engine.start())
    try:
        assert run(add()) == 1
        in_fork(lambda: run(add(), uv=False))
        assert run(add()) == 3
    finally:
        run(engine.close())


def test_pickled_handle(path):
    with dengine.open(path, shared=True) as store:
        pickled = pickle.dumps(store)
        with pickle.loads(pickled) as copy:
            assert copy.add("n") == 1
        assert store.add("n") == 2
    program = "import pickle, sys; s = pickle.loads(bytes.fromhex(sys.argv[1])); print(s.add('n'))"
    assert finish(child(program, pickled.hex())) == (0, "3\n", "")
    with pytest.raises(ClosedError):
        pickle.loads(pickle.dumps(store)).get("n")


def test_pickle_has_the_padding_of_the_last_release_and_loads_without_it(path, monkeypatch):
    with dengine.open(path, shared=True) as store:
        own = store._attachment
        kind, (*arguments, padding, closed), state = own.__reduce__()
        assert (len(arguments), padding, closed) == (4, None, own.closed)
        monkeypatch.setattr(kind, "__reduce__", lambda _: (kind, (*arguments, closed), state))
        with pickle.loads(pickle.dumps(store)) as copy:
            assert (copy.add("n"), copy._attachment.closed) == (1, closed)


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.long
def test_threads_across_a_restart(store, path, how):
    def work(thread):
        found = []
        for i in range(100):
            if (thread, i) == (0, 50):
                os.kill(node_pid(path), how)
            found.append(store.add("n"))
            assert int(store["n"]) >= found[-1]
        return found

    with ThreadPoolExecutor(8) as pool:
        assert sorted(n for found in pool.map(work, range(8)) for n in found) == [*range(1, 801)]


def test_close_ends_the_calls_of_other_threads(store, path):
    with dengine.open(path, shared=True) as other, ThreadPoolExecutor() as pool:
        waiting = pool.submit(next, other.watch("k"))
        other.close()
        assert isinstance(waiting.exception(WAIT_S), ClosedError)


@contextmanager
def signalled(handler):
    """Run `handler` in the main thread, soon after the block has begun."""
    previous = signal.signal(signal.SIGUSR1, lambda *_: handler())
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    timer.start()
    try:
        yield
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, previous)


@pytest.mark.long
def test_signal_handler_uses_the_store_during_a_call(store, path):
    def handler():
        os.kill(node_pid(path), signal.SIGCONT)
        found.append(store.add("n"))

    found = []
    with paused(node_pid(path)), signalled(handler):
        found.append(store.add("n"))
    assert sorted(found) == [1, 2]


@pytest.mark.parametrize("size", [1, 4 * MIB], ids=["receiving", "sending"])
@pytest.mark.long
def test_ctrl_c_during_a_call(path, size):
    def interrupt():
        raise KeyboardInterrupt

    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        with paused(node_pid(path)), pytest.raises(KeyboardInterrupt), signalled(interrupt):
            store.put("interrupted", bytes(size))
        assert (store.add("n"), store["k"]) == (1, b"v")
        assert store.get("interrupted") in (None, bytes(size))
        with paused(node_pid(path)), pytest.raises(KeyboardInterrupt), signalled(interrupt):
            len(store)
    assert helpers(path) == []


@pytest.mark.parametrize("error", [KeyboardInterrupt, OutcomeUnknownError])
@pytest.mark.long
def test_iterator_outlives_an_abandoned_call(path, error):
    def interrupt():
        if error is KeyboardInterrupt:
            raise error

    with dengine.open(path, shared=True) as store:
        store.update({b"%04d" % i: b"v" for i in range(3000)})
        keys, pid = store.keys(), node_pid(path)
        next(keys)
        with paused(pid), pytest.raises(error), signalled(interrupt):
            store.add("n", timeout=WAIT_S if error is KeyboardInterrupt else 0.1)
        dengine.open(path, shared=True).close()  # this would stop a helper without other handles
        assert (sum(1 for _ in keys), node_pid(path)) == (2999, pid)


@pytest.mark.long
def test_connect_async_waits_as_long_as_connect(path):
    async def main():
        async with dengine.connect_async(path) as db:
            with paused(node_pid(path)):
                waiting = db.put("k", "v")
                with pytest.raises(OutcomeUnknownError):  # longer than http.request_timeout_ms
                    await db.add("n", timeout=5.5)
            assert await waiting

    run(main())


def test_a_connection_in_a_reference_cycle_is_closed(store):
    """The traceback of a cancelled start forms such a cycle."""
    cycle = [store._attachment.connect(WAIT_S)]
    cycle.append(cycle)
    fd = cycle[0].fd
    del cycle
    gc.collect()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


@pytest.mark.long
def test_cancelled_and_overdue_calls(path):
    async def main():
        async with engine_on(path) as engine, engine.watch("k") as watch:
            with paused(node_pid(path)):
                for pending in (engine.add("n"), engine.item("k"), engine.count(), anext(watch)):
                    with pytest.raises(TimeoutError):
                        await asyncio.wait_for(pending, 0.01)
                with pytest.raises(OutcomeUnknownError):
                    await engine.add("n", timeout=0.01)
            revision = await engine.put("k", "v")
            assert (await anext(watch)).revision == revision
            assert await engine.get("n") == b"2"

    run(main())


@pytest.mark.long
def test_overdue_requests_do_not_pile_up_for_a_paused_node(path):
    async def main():
        async with engine_on(path) as engine:
            with paused(node_pid(path)):
                errors = await asyncio.gather(
                    *(engine.put("k", bytes(MIB), timeout=0.01) for _ in range(20)),
                    return_exceptions=True,
                )
            assert all(isinstance(error, UnavailableError) for error in errors)
            assert await engine.put("k", "v") == 2  # only the first had been sent

    run(main())


@pytest.mark.long
def test_close_fails_pending_calls(path):
    async def main():
        async with engine_on(path) as engine:
            watch = await engine.watch("k").__aenter__()
            waiting = asyncio.ensure_future(anext(watch))
            writes = [engine.add("n") for _ in range(100)]
        *results, error = await asyncio.gather(*writes, waiting, return_exceptions=True)
        assert isinstance(error, ClosedError)
        assert all(isinstance(each, (int, OutcomeUnknownError, ClosedError)) for each in results)

    run(main())


# --------------------------------------------------------------------- across a kill of the node
@needs_boot_id  # or a kill makes the revision jump
def test_range_and_transaction_keep_their_revision(store, path):
    def move(t):
        first = t["000"]
        if not seen:
            store.update({"000": "changed", "499": "changed", "4990": "new"})
            del store["498"]
            kill(node_pid(path))
        seen.append((first, t["499"]))
        t["moved"] = first

    content, seen = {b"%03d" % i: b"v" for i in range(500)}, []
    store.update(content)
    items = store.items()
    first = next(items)
    store.transact(move)
    assert seen == [(b"v", b"v"), (b"changed", b"changed")]
    assert store["moved"] == b"changed"
    assert [first, *items] == [*content.items()]


@pytest.mark.long
def test_revision_that_a_restarted_node_no_longer_has(store, path):
    def read(t):
        runs.append(t["000"])
        if len(runs) == 1:
            store.update({"000": "changed", "001": "v"})  # an unchanged key would need no pin
            store.snapshot()
            kill(node_pid(path))
        return t["001"]

    store.update({b"%03d" % i: b"v" for i in range(1500)})
    items, runs = store.items(), []
    next(items)
    assert (store.transact(read), runs) == (b"v", [b"v", b"changed"])
    with pytest.raises(RevisionGoneError, match="read again"):
        list(items)
    with pytest.raises(ConflictError):  # no retry can help a function that uses the old iterator
        store.transact(lambda _: list(items), timeout=0.1)


@pytest.mark.long
def test_watches_and_locks_continue(store, path):
    def contend():
        with store.lock("job", 100, WAIT_S) as second:
            return second.token

    with (
        ThreadPoolExecutor() as pool,
        store.watch(prefix="k", timeout=WAIT_S) as watch,
        store.watch("idle", timeout=WAIT_S) as idle,
        store.watch(prefix="job") as queue,
    ):
        with store.lock("job", 100) as lock:
            waiter, revisions = pool.submit(contend), []
            next(queue), next(queue)
            for _ in range(2):
                revisions += [store.put("k", "v", fence=lock) for _ in range(3)]
                kill(node_pid(path))
            assert not waiter.done()
        assert waiter.result() > lock.token
        assert [next(watch).revision for _ in revisions] == revisions
        revision = store.put("idle", "v")
        assert next(idle).revision == revision


@pytest.mark.long
def test_idle_watch_continues_behind_a_snapshot(store, path):
    with store.watch("k", timeout=WAIT_S) as watch:
        first = store.put("k", "v")
        store["other"] = "v"
        store.snapshot()
        kill(node_pid(path))
        second = store.put("k", "v")
        assert [next(watch).revision, next(watch).revision] == [first, second]


@pytest.mark.long
def test_engine_releases_its_ranges_after_a_restart(path):
    async def main():
        async with engine_on(
            path, overrides={"raft.persistence.strategy": "MemFirst", "watch.history_bytes": 0}
        ) as engine:
            kill(node_pid(path))
            for _ in range(100):
                await engine.put("k", bytes(MIB))
                assert await engine.count("k") == 1
            assert memory_mib(node_pid(path), "RssAnon") < 100
            await until("the last one is released too", lambda: not engine._attachment.notices)

    run(main())


@pytest.mark.long
def test_largest_value(store, path):
    async def main():
        async with engine_on(path) as engine:
            pending = engine.put("async", value)
            kill(node_pid(path))
            await pending
            assert await engine.get("k") == value

    value = os.urandom(16 * MIB)
    with store.watch("k", timeout=WAIT_S) as watch:
        store.put("k", value, ttl=1000)
        assert next(watch).changes[0].value == value
    with pytest.raises(TooLargeError):
        store["k"] = value + b"!"
    run(main())
    assert store["k"] == store.item("k").value == value
    assert store.txn(then=[{"get": {"key": "k"}}]).results == [value]
    assert list(store.values()) == [value, value]


@pytest.mark.long
def test_wait_leader_without_waiting(path):
    async def main():
        async with engine_on(path) as engine:
            await engine.put("k", "v")
            assert await engine.wait_leader(0) == 1
        with pytest.raises(ClosedError):
            await engine.wait_leader(0)

    run(main())


def test_machine_proxy_can_be_pickled(path):
    with dengine.open(path, shared=True, machines={"ledger": Ledger}) as store:
        ledger = store.machine("ledger", Ledger)
        assert pickle.loads(pickle.dumps(ledger)).pay(5) == ledger.total() == 5


@pytest.mark.long
def test_command_returns_a_result_that_is_too_large_to_keep_for_retries(path):
    with dengine.open(path, shared=True, machines={"ledger": Ledger}) as store:
        assert len(store.machine("ledger").statement(20 << 20)) == 20 << 20
        with pytest.raises(TooLong):
            store.machine("ledger").statement(1 << 40)


def test_an_async_range_continues_after_a_cancelled_wait(tmp_path):
    names = [b"%04d" % n for n in range(2500)]

    async def main() -> None:
        async with dengine.connect_async(tmp_path) as db:
            async with db.batch() as batch:
                for name in names:
                    batch[name] = ""
            for turns in range(1, 8):
                keys = db.keys()
                found = [await anext(keys) for _ in range(1000)]
                waiting = asyncio.ensure_future(anext(keys))
                for _ in range(turns):
                    await asyncio.sleep(0)
                    db.status()  # blocks until the node has responded
                if not waiting.cancel():
                    found.append(waiting.result())
                await asyncio.wait([waiting])
                assert len(found + await keys) == len(names)
            keys = db.keys(limit=2)
            assert sorted(await asyncio.gather(anext(keys), anext(keys))) == names[:2]

    asyncio.run(main())
