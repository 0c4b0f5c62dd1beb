"""The life cycle of an Engine: start, close, cancellation, garbage collection, fork and failure.

In every case the directory ends up closed and unlocked, and each call reports its outcome.
"""

import asyncio
import contextlib
import gc
import threading
import time
import warnings
import weakref
from pathlib import Path

import pytest

import dengine
from dengine import Engine, config, errors
from dengine.errors import (
    ClosedError,
    LockedError,
    OutcomeUnknownError,
    StorageError,
)
from tests.support.background import settle
from tests.support.cluster import Cluster, free_ports
from tests.support.data_directory import break_descriptors, fail_log
from tests.support.engines import Loop, others, run, three, until
from tests.support.leaks import new_threads
from tests.support.processes import child, finish, in_fork


def test_close_while_calls_are_in_flight(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        await e.start()
        writes = [e.put(f"{i}", "v") for i in range(200)]
        waiting = asyncio.create_task(e.wait_leader(None))
        await asyncio.gather(e.close(), e.close())
        results = await asyncio.gather(*writes, return_exceptions=True)
        await asyncio.gather(waiting, return_exceptions=True)
        for result in results:
            assert isinstance(result, (int, ClosedError, OutcomeUnknownError))
        await e.close()
        for call in (
            lambda: e.put("k", ""),
            lambda: e.get("k"),
            lambda: e.delete("k"),
            lambda: e.get_eventual("k"),
            e.status,
        ):
            with pytest.raises(ClosedError, match="the engine is closed"):
                call()
        async with Engine.open(tmp_path / "n", loop=loop) as again:
            await again.wait_leader()
            for i, result in enumerate(results):
                if isinstance(result, int):
                    assert await again.get(f"{i}") == b"v"

    run(main())


def test_calls_before_start_and_repeated_start(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        with pytest.raises(ClosedError, match="not started"):
            e.put("k", "v")
        with pytest.raises(ClosedError, match="not started"):
            await e.wait_leader()
        assert e.leader is None
        results = await asyncio.gather(e.start(), e.start(), return_exceptions=True)
        assert results[0] is None
        assert isinstance(results[1], ClosedError)
        assert await e.put("k", "v")
        await e.close()
        with pytest.raises(ClosedError, match="started only once"):
            await e.start()
        unused = Engine.open(tmp_path / "n", loop=loop)
        await unused.close()
        with pytest.raises(ClosedError):
            await unused.start()

    run(main())


def test_failed_or_cancelled_start_leaks_nothing(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        directory = tmp_path / "n"
        async with Engine.open(directory, loop=loop) as e:
            await e.put("k", "v")
            second = Engine.open(directory, loop=loop)
            with pytest.raises(LockedError):
                await second.start()
        threads = new_threads()
        for delay in (0, 0, 0.001, 0.01):
            cancelled = Engine.open(directory, loop=loop)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(cancelled.start(), delay)
                await cancelled.close()
        task = asyncio.create_task(Engine.open(directory, loop=loop).start())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert threads() == []
        async with Engine.open(directory, loop=loop) as e:
            assert await e.get("k") == b"v"

    run(main())


def test_start_can_be_cancelled_while_waiting_to_join(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError):  # no node of that cluster is running
            async with asyncio.timeout(0.1):
                await Engine.open(Cluster(tmp_path).join(4).config, loop=loop).start()

    run(main())


@pytest.mark.long
def test_all_data_is_loaded_when_start_returns(tmp_path: Path, loop: Loop) -> None:
    """Even an eventual read, which waits for nothing, must see all of it."""
    with dengine.open(tmp_path / "n", strategy="MemFirst") as store:
        for i in range(20):
            with store.batch() as b:
                for j in range(10_000):
                    b[f"{i}/{j}"] = "v"

    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            assert e.get_eventual("19/9999") == b"v"

    run(main())


def test_cancelled_close_still_completes(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        await e.start()
        await e.put("k", "v")
        closing = asyncio.create_task(e.close())
        await asyncio.sleep(0)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        async with Engine.open(tmp_path / "n", loop=loop) as again:  # needs the directory's lock
            assert await again.get("k") == b"v"
        assert not e.is_open  # it is still referenced, so garbage collection did not close it

    run(main())


def test_close_from_another_loop(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        await e.start()
        await e.put("k", "v")
        await asyncio.to_thread(lambda: asyncio.run(e.close()))
        with pytest.raises(ClosedError):
            e.put("k", "v")
        async with Engine.open(tmp_path / "n") as again:
            assert await again.get("k") == b"v"

    run(main())


def test_node_stops_when_its_loop_ends(tmp_path: Path) -> None:
    """With loop="current", the node is cancelled with its loop or can be closed from another."""

    async def start(e: Engine) -> None:
        await e.start()
        await e.put("k", "v")

    e = Engine.open(tmp_path / "n", loop="current")
    asyncio.run(start(e))
    with pytest.raises(ClosedError):
        asyncio.run(start(e))
    asyncio.run(e.close())
    e = Engine.open(tmp_path / "n", loop="current")
    loop = asyncio.new_event_loop()
    loop.run_until_complete(start(e))
    loop.call_exception_handler = lambda context: None  # type: ignore[method-assign]
    loop.close()
    asyncio.run(e.close())

    async def read() -> None:
        async with Engine.open(tmp_path / "n") as again:
            assert await again.get("k") == b"v"

    asyncio.run(read())


def test_every_call_fails_after_the_loop_is_closed(tmp_path: Path) -> None:
    e = Engine.open(tmp_path / "n", loop="current")
    loop = asyncio.new_event_loop()
    loop.run_until_complete(e.start())
    loop.call_exception_handler = lambda context: None  # type: ignore[method-assign]
    loop.close()

    async def use() -> None:
        for _ in range(3):
            with pytest.raises(RuntimeError, match="closed"):
                await asyncio.wait_for(e.put("k", "v"), 5)
        await e.close()

    asyncio.run(use())


def test_exception_inside_async_with(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        with contextlib.suppress(ZeroDivisionError):
            async with Engine.open(tmp_path / "n", loop=loop) as e:
                await e.put("k", "v")
                raise ZeroDivisionError
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            assert await e.get("k") == b"v"

    run(main())


def test_fatal_error_is_raised_by_every_later_call(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        await e.start()
        await e.put("k", "v")
        listener = asyncio.create_task(drain(e))
        await asyncio.to_thread(settle, e)
        for file in (tmp_path / "n" / "log").iterdir():
            break_descriptors(file)

        async def put(key: str) -> int:  # raises at once if the node's thread has already failed
            return await e.put(key, "v" * 1000)

        results = await asyncio.gather(*map(put, "01234"), return_exceptions=True)
        assert all(isinstance(r, (OutcomeUnknownError, StorageError)) for r in results)
        for call in (
            lambda: e.put("k", ""),
            lambda: e.get("k"),
            lambda: e.delete("k"),
            lambda: e.get_eventual("k"),
            lambda: e.get("k", consistency="eventual"),
            e.status,
        ) * 2:
            with pytest.raises(StorageError, match=r"Bad file descriptor.*the node stops"):
                call()
        with pytest.raises(StorageError):
            await listener
        with pytest.raises(StorageError):
            await e.wait_leader()
        assert e.leader is None
        await e.close()
        with pytest.raises(StorageError):
            e.get_eventual("k")

    async def drain(e: Engine) -> None:
        async for _ in e.leadership():
            pass

    run(main())


@pytest.mark.long
def test_failed_node_disconnects_from_its_peers(tmp_path: Path, loop: Loop) -> None:
    """The process keeps running, but the node no longer listens or dials."""

    async def main() -> None:
        async with three(tmp_path, loop=loop) as engines:
            leader, followers = others(engines)
            await asyncio.to_thread(settle, leader)
            fail_log(Path(leader.config.cluster.db_root_dir))
            # the followers may commit it
            with contextlib.suppress(OutcomeUnknownError, StorageError):
                await leader.put("k", "v")
            await until("a new leader is elected", lambda: any(e.is_leader for e in followers))
            host, port = leader.config.cluster.listen_address.rsplit(":", 1)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection(host, int(port))
            for node in followers:
                assert len(node.status()["connected"]) == 1

    run(main())


@pytest.mark.long
def test_blocking_the_application_loop_does_not_cost_leadership(tmp_path: Path) -> None:
    """The node has its own thread. Each pause is ten heartbeats long, or half a lease."""

    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, _ = others(engines)
            term = leader.status()["term"]
            for _ in range(4):
                time.sleep(0.3)  # noqa: ASYNC251
                assert leader.is_leader
                assert await leader.put("k", "v")
            assert leader.status()["term"] == term

    run(main())


def test_close_while_a_member_is_added(tmp_path: Path, loop: Loop) -> None:
    """The call is not cancelled: it either raises a dengine error or the member was added."""
    settings = config.single(
        tmp_path / "n",
        overrides={
            "cluster.initial_cluster": [{"id": 1, "address": f"127.0.0.1:{free_ports(1)[0]}"}]
        },
    )  # needs a real peer port

    async def main() -> None:
        async with Engine.open(settings, loop=loop) as e:
            await e.put("k", "v")
            adding = asyncio.create_task(
                e.change_members("add", 2, f"127.0.0.1:{free_ports(1)[0]}")
            )
            await asyncio.sleep(0)
            await e.close()
            try:
                await adding
            except (OutcomeUnknownError, ClosedError):
                return
        async with Engine.open(settings, loop=loop) as again:
            await again.wait_leader()
            assert [m["id"] for m in await again.members()] == [1, 2]

    run(main())


def test_thread_that_cannot_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def main() -> None:
        e = Engine.open(tmp_path / "n")
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", start)
            with pytest.raises(RuntimeError, match="new thread"):
                await e.start()
        await e.close()
        async with Engine.open(tmp_path / "n") as again:
            await again.put("k", "v")

    run(main())


def test_forked_child_gets_an_error(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            await e.put("k", "v")

            def use() -> None:
                for call in (
                    lambda: e.put("k", ""),
                    lambda: e.get("k"),
                    lambda: e.delete("k"),
                    lambda: e.get_eventual("k"),
                    e.status,
                ):
                    with pytest.raises(errors.ForkedError, match="opened in the parent"):
                        call()
                assert e.leader is None

            in_fork(use)
            assert await e.put("k", "w")
            assert await e.get("k") == b"w"

    run(main())


# ------------------------------------------------------------------------------ garbage collection
def test_unreferenced_engine_releases_the_directory_for_the_next(
    tmp_path: Path, loop: Loop, caplog: pytest.LogCaptureFixture
) -> None:
    """Like rerunning a notebook cell, which rebinds the variable without closing the engine."""

    async def main() -> None:
        with warnings.catch_warnings(action="error"):
            for n in range(4):
                e = Engine.open(tmp_path / "n", loop=loop)
                await e.start()
                assert await e.get("k") == (b"%d" % (n - 1) if n else None)
                await e.put("k", f"{n}")
            await e.close()

    run(main())
    assert not [r for r in caplog.records if r.levelname not in ("INFO", "DEBUG")]


def test_engine_is_freed_by_reference_counting(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        e = Engine.open(tmp_path / "n", loop=loop)
        await e.start()
        await asyncio.gather(e.put("k", "v"), e.wait_leader(), e.get("k"))
        reference = weakref.ref(e)
        gc.disable()
        try:
            del e
            assert reference() is None
        finally:
            gc.enable()
        with (
            dengine.open(tmp_path / "n")
            if loop == "own"
            else contextlib.nullcontext({"k": b"v"}) as store
        ):  # open() waits for the node's thread
            assert store["k"] == b"v"
        async with Engine.open(tmp_path / "n", loop=loop) as again:
            assert await again.get("k") == b"v"

    run(main())


@pytest.mark.long
def test_unreferenced_cluster_member_can_be_replaced(tmp_path: Path, loop: Loop) -> None:
    """The old engine transfers leadership and releases its port for the new one."""

    async def main() -> None:
        cluster = Cluster(tmp_path)
        engines = [Engine.open(node.config, loop=loop) for node in cluster.nodes.values()]
        await asyncio.gather(*(e.start() for e in engines))
        for n in range(3):
            await engines[n].put("k", f"{n}")
            del engines[n]
            engines.insert(n, Engine.open(cluster.nodes[n + 1].config, loop=loop))
            await engines[n].start()
            assert await engines[n].get("k") == b"%d" % n
        await asyncio.gather(*(e.close() for e in engines))

    run(main())


def test_unreferenced_engine_on_a_stopped_loop(tmp_path: Path) -> None:
    """A stopped loop cannot run the shutdown, so the engine closes the directory directly."""
    node_loop = asyncio.new_event_loop()
    e = Engine.open(tmp_path / "n", loop="current")

    async def write(e: Engine) -> None:
        await e.start()
        await e.put("k", "v")

    node_loop.run_until_complete(write(e))
    del e
    with dengine.open(tmp_path / "n", lock_timeout=0) as store:
        assert store["k"] == b"v"
    _, left = node_loop.run_until_complete(asyncio.wait(asyncio.all_tasks(node_loop), timeout=10))
    node_loop.close()
    assert not left


@pytest.mark.long
def test_unreferenced_engine_at_interpreter_exit(tmp_path: Path) -> None:
    code = """
import asyncio, sys, dengine
async def main():
    global e, f
    e = f = dengine.Engine.open(sys.argv[1], loop=sys.argv[2])
    await e.start()
    await e.put("k", "v")
    e.itself = e                                # a cycle, so it may be collected only at exit
asyncio.run(main())
del e, f
"""
    for loop in ("own", "current"):
        (tmp_path / loop).mkdir()
        assert finish(child(code, tmp_path / loop, loop)) == (0, "", "")
        dengine.open(tmp_path / loop, lock_timeout=0).close()


@pytest.mark.long
def test_start_fails_if_no_event_loop_can_be_created(tmp_path: Path) -> None:
    program = """
import asyncio, os, resource, sys, dengine, uvloop

async def main():
    engine = dengine.Engine.open(sys.argv[1])
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    os.close(free := os.dup(1))
    resource.setrlimit(resource.RLIMIT_NOFILE, (free + 1, limits[1]))  # a loop needs several
    try:
        await asyncio.wait_for(engine.start(), 5)
    except OSError as error:
        print(error.strerror)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)

uvloop.run(main())
"""
    assert finish(child(program, tmp_path))[:2] == (0, "Too many open files\n")


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.long)])
def test_close_finishes_the_writes_that_were_started(tmp_path: Path, shared: bool) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", shared=shared) as e:
            mirror = await e.mirror().__aenter__()
            puts = [e.put(str(n), "v") for n in range(2000)]
        assert sorted(await asyncio.gather(*puts)) == [*range(1, 2001)]
        with pytest.raises(ClosedError):
            await mirror.wait(3000)
        await mirror.aclose()

    run(main())
