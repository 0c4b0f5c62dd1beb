"""The Engine API with one and three nodes: calls, timeouts, cancellation and leadership.

test_lifecycle.py covers starting and closing, and test_processes.py covers kill -9.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from dengine import Engine, Leadership
from dengine._core.calls import engine as task
from dengine._model.types import PAGE_ITEMS, Entry
from dengine.engine._engine import CHANGES
from dengine.errors import (
    ClosedError,
    ConfigError,
    ConflictError,
    NotProposedError,
    OutcomeUnknownError,
    StorageError,
    TooLargeError,
    UnavailableError,
)
from tests.support.cluster import Cluster
from tests.support.engines import Loop, others, run, three, until


# ------------------------------------------------------------------------------------------- calls
@pytest.mark.parametrize("uv", [True, False])
def test_one_node(tmp_path: Path, loop: Loop, uv: bool) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            assert await e.wait_leader() == 1
            assert await e.put("k", "v") == 1
            assert await e.get(b"k") == e.get_eventual("k") == b"v"
            for consistency in ("linearizable", "lease", "eventual"):
                kind: Any = consistency
                assert await e.get("k", consistency=kind) == b"v"
                assert await e.get("none", consistency=kind) is None
                assert await e.get("none", b"default", consistency=kind) == b"default"
            assert e.get_eventual("none", b"d") == b"d"
            assert await e.put("k", "w", if_revision=1) == 2
            for call in (e.put("k", "x", if_revision=1), e.delete("k", if_revision=0)):
                with pytest.raises(ConflictError) as conflict:
                    await call
                assert conflict.value.revision == 2
            with pytest.raises(ConflictError) as conflict:
                await e.put("absent", "x", if_revision=7)
            assert conflict.value.revision == 0
            assert await e.put("new", "", if_revision=0) == 3
            assert await e.delete("new", if_revision=3) is True
            assert await e.delete("new") is False
            assert e.status()["revision"] == 4
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            assert await e.get("k") == b"w"

    run(main(), uv)


def test_invalid_arguments_raise_before_the_await(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            bad: Any
            for bad in (None, 1, object()):
                for call in (e.put, e.get, e.delete, e.get_eventual):
                    with pytest.raises(TypeError):
                        call(bad, b"") if call == e.put else call(bad)
                with pytest.raises(TypeError):
                    e.put("k", bad)
            for bad in (-1, float("nan"), float("-inf"), -0.5):
                for call in (e.get, e.delete):
                    with pytest.raises(ValueError, match="timeout must be"):
                        call("k", timeout=bad) if call == e.delete else e.put("k", "", timeout=bad)
            bad = "strong"
            with pytest.raises(ValueError, match="consistency must be one of"):
                e.get("k", consistency=bad)
            for key, value in (("", ""), ("k" * 4097, ""), ("k", "v" * ((16 << 20) + 1))):
                with pytest.raises(TooLargeError):
                    e.put(key, value)
            with pytest.raises(OverflowError):
                e.put("k", "", if_revision=-1)
            assert e.status()["revision"] == 0
            with pytest.raises(StorageError):  # LockedError
                async with Engine.open(tmp_path / "n", loop=loop):
                    pass

    run(main())


def test_open_accepts_a_directory_or_a_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c.toml").write_text(
        '[cluster]\nnode_id = 1\ndb_root_dir = "db"\n'
        'initial_cluster = [{ id = 1, address = "127.0.0.1:9081" }]\n'
    )
    for where in ("c", "c.toml", Path("c.toml")):
        assert Engine.open(where).config.cluster.db_root_dir == "db"
    (tmp_path / "c").mkdir()  # an existing directory takes precedence over c.toml
    assert Engine.open("c").config.cluster.db_root_dir == "c"
    assert Engine.open(".").config.cluster.db_root_dir == "."
    changed = Engine.open("c.toml", overrides={"http.request_timeout_ms": 77}).config
    assert changed.http.request_timeout_ms == 77
    with pytest.raises(ConfigError, match="overrides cannot be combined"):
        Engine.open(changed, overrides={"http.port": 1})
    with pytest.raises(ConfigError, match=r"none\.toml"):
        Engine.open("none.toml")
    wrong: Any = "mine"
    with pytest.raises(ValueError, match="loop must be 'own' or 'current'"):
        Engine.open("c", loop=wrong)


@pytest.mark.long
def test_three_nodes(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with three(tmp_path, loop) as engines:
            for i, writer in enumerate(engines):
                revision = await writer.put("k", f"{i}")
                assert revision == i + 1
                for reader in engines:
                    assert await reader.get("k") == b"%d" % i
                    assert await reader.get("k", consistency="lease") == b"%d" % i
                assert writer.get_eventual("k") == b"%d" % i  # read your own writes
            for e in engines:
                with pytest.raises(ConflictError) as conflict:
                    await e.put("k", "x", if_revision=1)
                assert conflict.value.revision == 3
            revisions = await asyncio.gather(
                *[e.put(f"{i}", "v") for i in range(100) for e in engines]
            )
            assert sorted(revisions) == list(range(4, 304))

    run(main())


@pytest.mark.long
def test_entry_object_is_built_after_the_lease_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Building an Entry runs Python code and lets other threads run. The node could become the
    leader in that time, and the lease check would then approve a value that was read before."""
    threads_used: list[int] = []

    def entry(*fields: Any) -> Entry:
        threads_used.append(threading.get_ident())
        return Entry(*fields)

    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, _ = others(engines)
            await leader.put("k", "v")
            for node in engines:
                await until("the put is applied", lambda n=node: n.get_eventual("k") == b"v")
                assert await node.entry("k", consistency="lease") == (b"v", 1, 1)
            assert threads_used.count(threading.get_ident()) <= 1

    monkeypatch.setattr(task, "Entry", entry)
    run(main())


@pytest.mark.long
def test_calls_from_several_loops_and_threads(tmp_path: Path, loop: Loop) -> None:
    """Use one thread with uvloop, one with asyncio's loop, and one without a loop."""
    failed: list[BaseException] = []
    done: list[int] = []

    async def use(e: Engine, name: str) -> None:
        for i in range(100):
            await asyncio.gather(*[e.put(f"{name}/{j}", f"{i}") for j in range(5)])
            assert await e.get(f"{name}/0") == b"%d" % i
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(e.put(f"{name}/x", "v"), 0)
        done.append(1)

    def read_eventual(e: Engine) -> None:
        while len(done) < 2 and not failed:
            value = e.get_eventual("uv/0")
            assert value is None or 0 <= int(value) < 100

    def caught(target: Callable[[], Any]) -> Callable[[], None]:
        def call() -> None:
            try:
                target()
            except BaseException as error:
                failed.append(error)

        return call

    async def main() -> None:
        async with Engine.open(
            tmp_path / "n", loop=loop, overrides={"raft.persistence.strategy": "MemFirst"}
        ) as e:
            threads = [
                threading.Thread(target=caught(target))
                for target in (
                    lambda: run(use(e, "uv"), True),
                    lambda: run(use(e, "std"), False),
                    lambda: read_eventual(e),
                )
            ]
            for thread in threads:
                thread.start()
            await until("all threads finish", lambda: not any(t.is_alive() for t in threads))
            assert not failed
            assert await e.get("std/4") == b"99"

    run(main())


def test_concurrent_first_calls_from_many_loops(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n") as e:
            start = threading.Barrier(16)

            def first(number: int) -> None:
                async def call() -> None:
                    start.wait()
                    await e.put(f"{number}", "v", timeout=5)

                for _ in range(5):
                    asyncio.run(call())

            await asyncio.gather(*[asyncio.to_thread(first, i) for i in range(16)])
            assert e.status()["keys"] == 16

    async def with_a_thread_for_each() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))
        await main()

    run(with_a_thread_for_each())


# ----------------------------------------------------------------------- timeouts and cancellation
def test_cancellation(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            for i in range(50):
                call: Awaitable[Any] = e.get("k") if i % 3 == 0 else e.put("k", f"{i}")
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(call, (0, 0.0005, 0.002)[i % 3])
            cancelled = [e.put(f"c{i}", "v") for i in range(20)]
            for future in cancelled:
                future.cancel()
            for future in cancelled:
                with pytest.raises(asyncio.CancelledError):
                    await future
            with contextlib.suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    writing = group.create_task(forever(e))
                    group.create_task(fail())
            assert writing.cancelled()
            gathered = asyncio.gather(*[forever(e) for _ in range(5)])
            await asyncio.sleep(0)
            gathered.cancel()
            with pytest.raises(asyncio.CancelledError):
                await gathered
            kept = asyncio.ensure_future(e.put("kept", "v"))
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(kept), 0)
            assert await kept
            assert await e.get("kept") == b"v"
            await until(
                "no request is pending",
                lambda: (
                    not any(
                        e.status()["counters"][name]
                        for name in ("writes_in_flight", "writes_waiting", "reads_waiting")
                    )
                ),
            )

    async def forever(e: Engine) -> None:
        while True:
            await e.put("k", "v")

    async def fail() -> None:
        await asyncio.sleep(0)
        raise ZeroDivisionError

    run(main())


@pytest.mark.timing
@pytest.mark.long
def test_without_a_leader(tmp_path: Path, loop: Loop) -> None:
    """With two of three nodes down, writes time out with NotProposedError."""

    async def main() -> None:
        node = Cluster(tmp_path).nodes[1]
        async with Engine.open(
            node.config, loop=loop, overrides={"http.request_timeout_ms": 300}
        ) as e:
            start = time.monotonic()
            calls = [
                e.put("k", "v"),
                e.delete("k"),
                e.put("k", "v", timeout=0.1),
                e.get("k"),
                e.get("k", consistency="lease", timeout=0.1),
            ]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert 0.28 < time.monotonic() - start < 3
            assert [type(r) for r in results] == [NotProposedError] * 3 + [UnavailableError] * 2
            assert "it is safe to retry" in str(results[0])
            assert results[0].outcome == "PROPOSED_NOTHING"
            assert await e.get("k", consistency="eventual") is e.get_eventual("k") is None
            assert e.leader is None
            assert not e.is_leader
            with pytest.raises(TimeoutError):
                await e.wait_leader(0.05)
            with pytest.raises(NotProposedError):
                await e.put("k", "v", timeout=0)

    run(main())


def test_leader_shuts_down_during_writes(tmp_path: Path) -> None:
    """Writes in flight succeed or have an unknown outcome, and acknowledged writes survive."""

    async def main() -> None:
        async with three(tmp_path, http__request_timeout_ms=2000) as engines:
            leader, rest = others(engines)
            acknowledged: dict[str, int] = {}
            unknown = 0
            stop = asyncio.Event()

            async def write(e: Engine, name: str) -> None:
                nonlocal unknown
                i = 0
                while not stop.is_set():
                    try:
                        await e.put(name, f"{i}")
                        acknowledged[name] = i
                    except OutcomeUnknownError:
                        unknown += 1
                    i += 1

            writers = [
                asyncio.create_task(write(e, f"{n}/{i}"))
                for n, e in enumerate(rest)
                for i in range(10)
            ]
            await until("every writer succeeds", lambda: len(acknowledged) == 20)
            await leader.close()
            acknowledged.clear()
            await until("every writer succeeds again", lambda: len(acknowledged) == 20)
            stop.set()
            await asyncio.gather(*writers)
            for name, newest in acknowledged.items():
                for e in rest:
                    value = await e.get(name)
                    assert value is not None
                    assert int(value) >= newest
            assert unknown <= 40

    run(main())


# -------------------------------------------------------------------------------------- leadership
def test_leadership(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        async with three(tmp_path, loop) as engines:
            leader, rest = others(engines)
            seen: list[Leadership] = []
            ended = asyncio.Event()

            async def listen() -> None:
                async for change in rest[0].leadership():
                    seen.append(change)
                ended.set()

            before = await rest[0].wait_leader()
            listener = asyncio.create_task(listen())
            await until("the first notification", lambda: seen)
            assert seen[0] == Leadership(seen[0].term, before, False)
            async for change in leader.leadership():
                assert change == Leadership(seen[0].term, before, True)
                break
            await leader.close()
            await until("a new leader", lambda: seen[-1].leader not in (None, before))
            assert seen[-1].term > seen[0].term
            assert [c.term for c in seen] == sorted(c.term for c in seen)
            await rest[0].close()
            await ended.wait()
            await listener
            with pytest.raises(ClosedError):
                await rest[0].wait_leader()
            assert rest[0].leader is None
            assert not rest[0].is_leader

    run(main())


def test_slow_leadership_listener_has_a_bounded_queue(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n") as e:
            listener = e.leadership()
            await anext(listener)
            notified = threading.Event()

            def change() -> None:
                for _ in range(10 * CHANGES):
                    e._role_changed()
                notified.set()

            assert e._node is not None
            e._node.loop.call_soon_threadsafe(change)
            notified.wait()  # blocks this loop, so the listener falls behind
            assert len(e._listeners[0]._changes) == CHANGES
            for _ in range(CHANGES):
                await anext(listener)
            assert not e._listeners[0]._changes
            await listener.aclose()  # type: ignore[attr-defined]
            assert not e._listeners

    run(main())


def test_range_of_a_transaction_yields_between_pages(tmp_path: Path) -> None:
    async def read(t: Any) -> None:
        other = asyncio.Event()
        asyncio.get_running_loop().call_soon(other.set)
        assert len(await t.items()) == PAGE_ITEMS + 1
        assert other.is_set()

    async def main() -> None:
        async with Engine.open(tmp_path / "n") as engine:
            await engine.update({str(i): "" for i in range(PAGE_ITEMS + 1)})
            await engine.transact(read)

    run(main())
