"""Watches of Store and Engine: which changes they deliver, when, and how they end."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import threading
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Change, Engine, Event, Store, errors
from dengine._core.node import status
from dengine.errors import ClosedError, CompactedError, RequestError
from tests.support.cluster import eventually
from tests.support.engines import others, run, three
from tests.support.watch_model import Model, arguments, fitting

ROUNDS = 150
KIB = 1 << 10


def counter(of: Store | Engine, name: str) -> int:
    count: int = status.report(of._driver)["counters"][name]
    return count


def drain(watch: Any) -> list[Event]:
    """Return the events that a watch with a timeout of 0 can deliver now."""
    found = []
    try:
        for event in watch:
            found.append(event)
    except TimeoutError:
        pass
    return found


# ---------------------------------------------------------------------------------------- delivery
@pytest.mark.parametrize("seed", range(4))
def test_watch_events_match_the_model(seed: int, memory: Store) -> None:
    """Watches are read at random intervals. Some start in the past, and some are resumed."""
    rng = random.Random(seed)
    model = Model()
    watches: list[tuple[dict[str, Any], int, Any, list[Event]]] = []
    for _ in range(ROUNDS):
        changes = model.change(rng)
        if len(changes) == 1 and rng.random() < 0.9:
            for key, value in changes:
                if value is None:
                    memory.delete(key)
                else:
                    memory.put(key, value)
        else:
            with memory.batch() as batch:
                for key, value in changes:
                    if value is None:
                        del batch[key]
                    else:
                        batch[key] = value
        assert memory.revision == model.revision
        if rng.random() < 0.1:
            query = arguments(rng)
            since = rng.choice([None, 0, rng.randrange(model.revision + 1)])
            begin = model.revision if since is None else since
            watches.append((query, begin, memory.watch(**query, since=since, timeout=0), []))
        for i, (query, begin, watch, found) in enumerate(watches):
            if rng.random() < 0.2:
                found += drain(watch)
                assert found == fitting(model, begin, **query), query
                assert watch.revision == model.revision
            elif rng.random() < 0.1:
                watch = memory.watch(**query, since=watch.revision, timeout=0)
                found[:] = [event for event in found if event.revision <= watch.revision]
                watches[i] = query, begin, watch, found


def test_several_changes_of_a_key_in_one_revision_are_merged(memory: Store) -> None:
    memory.put("old", "0")
    watch = memory.watch(previous=True, timeout=0)
    with memory.batch() as batch:
        batch["old"] = "1"
        batch["new"] = "1"
        batch["gone"] = "1"
        batch["old"] = "2"
        del batch["new"]
        del batch["gone"]
        batch["gone"] = "3"
    assert drain(watch) == [
        Event(2, (Change(b"old", b"2", 2, b"0"), Change(b"gone", b"3", 2, None)))
    ]


def test_revision_advances_when_the_next_event_is_requested(memory: Store) -> None:
    watch = memory.watch("k", timeout=0)
    for key in ("other", "k", "other", "k", "other"):
        memory.put(key, "v")
    assert watch.revision == 0
    assert next(watch).revision == 2
    assert watch.revision == 1, "resuming from here must redeliver the unprocessed event"
    assert next(memory.watch("k", since=watch.revision)).revision == 2
    assert next(watch).revision == 4
    assert watch.revision == 3
    with pytest.raises(TimeoutError):
        next(watch)
    assert watch.revision == 5


def test_invalid_watch_arguments(memory: Store) -> None:
    for wrong in ({"key": "k", "prefix": "k"}, {"key": ""}, {"since": -1}, {"timeout": -1}):
        with pytest.raises(ValueError, match=r"\w"):
            memory.watch(**wrong)  # type: ignore[arg-type]
    for wrong in ({"key": 1}, {"prefix": 1.5}, {"since": "1"}):
        with pytest.raises(TypeError):
            memory.watch(**wrong)  # type: ignore[arg-type]
    with pytest.raises(RequestError, match="revision 1 is in the future, the store is at 0"):
        memory.watch(since=1)
    assert counter(memory, "watches") == 0


# ---------------------------------------------------------------------------------- history limits
def small_engine(directory: Path, size: int = 256 * KIB) -> Any:
    return Engine.open(directory / "e", loop="current", overrides={"watch.history_bytes": size})


def test_slow_watch_learns_the_oldest_revision_to_resume_from(tmp_path: Path) -> None:
    async def main() -> None:
        async with small_engine(tmp_path) as e:
            slow, other = e.watch(since=0), e.watch("never")
            waiting = asyncio.ensure_future(anext(other))
            for _ in range(60):
                await e.put("k", b"v" * 10 * KIB)
            with pytest.raises(CompactedError) as raised:
                await anext(slow)
            oldest = raised.value.revision
            assert 0 < oldest < 60
            assert counter(e, "history_base") == oldest
            assert counter(e, "history_bytes") <= 256 * KIB
            again = e.watch(since=oldest, timeout=0)
            assert [event.revision async for event in until_timeout(again)] == [
                *range(oldest + 1, 61)
            ]
            with pytest.raises(CompactedError):
                await anext(e.watch(since=oldest - 1))
            await e.put("never", "now")
            assert (await waiting).revision == 61, "no change of its key was dropped"

    run(main())


async def until_timeout(watch: Any) -> Any:
    try:
        async for event in watch:
            yield event
    except TimeoutError:
        pass


def test_revision_larger_than_the_history_ends_the_watches_of_its_keys(tmp_path: Path) -> None:
    async def main() -> None:
        async with small_engine(tmp_path) as e:
            await e.put("before", "v")
            slow = e.watch(since=0)
            waiting = asyncio.ensure_future(anext(e.watch("29")))
            await asyncio.sleep(0)
            async with e.batch() as batch:
                for i in range(30):
                    batch[f"{i}"] = b"v" * 10 * KIB
            for pending in (waiting, anext(slow)):
                with pytest.raises(CompactedError) as error:
                    await pending
                assert error.value.revision == 2
            await e.put("after", "v")
            resumed = e.watch(since=2, timeout=0)
            assert [event.revision async for event in until_timeout(resumed)] == [3]
            assert counter(e, "watches_compacted") == 2

    run(main())


def test_watch_requires_a_history(tmp_path: Path) -> None:
    async def main() -> None:
        async with small_engine(tmp_path, 0) as e:
            await e.put("k", "v")
            with pytest.raises(
                RequestError, match=r"keeps no history.*set watch\.history_bytes above 0"
            ):
                e.watch()
            assert counter(e, "history_bytes") == 0

    run(main())


def test_restart_rebuilds_the_history_since_the_newest_snapshot(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        s.put("a", "1")
        s.snapshot()
        s.put("a", "2")
        s.put("b", "1")
    with dengine.open(tmp_path / "s") as s:
        assert [event.revision for event in drain(s.watch(since=1, timeout=0))] == [2, 3]
        with pytest.raises(CompactedError) as raised:
            next(s.watch(since=0))
        assert raised.value.revision == 1


# -------------------------------------------------------------------------------- waiting
def test_threads_wait_for_their_changes(memory: Store) -> None:
    found: dict[int, list[int]] = {i: [] for i in range(8)}
    ready = threading.Barrier(9)

    def follow(i: int) -> None:
        with memory.watch(f"k{i % 4}") as watch:
            ready.wait()
            for event in watch:
                found[i].append(event.revision)
                if event.changes[0].value == b"end":
                    return

    threads = [threading.Thread(target=follow, args=(i,)) for i in range(8)]
    for thread in threads:
        thread.start()
    ready.wait()
    for n in range(400):
        memory.put(f"k{n % 4}", "end" if n >= 396 else "v")
    for thread in threads:
        thread.join()
    assert found == {i: [*range(i % 4 + 1, 401, 4)] for i in range(8)}
    assert counter(memory, "watches") == 0


def test_threads_can_share_a_watch(memory: Store) -> None:
    """Each event is delivered to exactly one of the waiting threads."""
    watch = memory.watch()
    found: list[int] = []

    def follow() -> None:
        found.extend(event.revision for event in watch)

    threads = [threading.Thread(target=follow) for _ in range(4)]
    for thread in threads:
        thread.start()
    for _ in range(300):
        memory.put("k", "v")
    last = memory.watch("k", since=299)
    assert next(last).revision == 300
    eventually("the threads record all events", lambda: len(found) >= 300, 20)
    watch.close()
    for thread in threads:
        thread.join()
    assert sorted(found) == [*range(1, 301)]


def test_closing_a_store_ends_its_watches(tmp_path: Path) -> None:
    raised = []
    with dengine.open(tmp_path / "s") as s:
        watch = s.watch("k")
        thread = threading.Thread(target=lambda: raised.append(error_of(watch)))
        thread.start()
    thread.join()
    assert isinstance(raised[0], ClosedError)
    with pytest.raises(ClosedError):
        s.watch()


def error_of(watch: Any) -> BaseException | None:
    try:
        next(watch)
    except Exception as error:
        return error
    return None


@pytest.mark.parametrize("loop", ["own", "current"])
def test_tasks_wait_for_their_changes(loop: Any, tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", loop=loop) as e:

            async def follow(i: int) -> list[int]:
                found = []
                async with e.watch(f"k{i % 10}", since=0) as watch:
                    async for event in watch:
                        found.append(event.revision)
                        if event.changes[0].value == b"end":
                            break
                return found

            tasks = [asyncio.create_task(follow(i)) for i in range(100)]
            for n in range(40):
                await e.put(f"k{n % 10}", "end" if n >= 30 else "v")
            assert await asyncio.gather(*tasks) == [
                [*range(i % 10 + 1, 41, 10)] for i in range(100)
            ]
            assert counter(e, "watches") == 0

    run(main())


def test_timed_out_wait_misses_no_event(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            watch = e.watch("k", timeout=0.001)
            found = []
            for n in range(1, 60):
                with pytest.raises(TimeoutError):
                    await anext(watch)
                writing = asyncio.ensure_future(e.put("k", str(n)))
                while len(found) < n:
                    with contextlib.suppress(TimeoutError):
                        found.append(await anext(watch))
                await writing
            assert [event.revision for event in found] == [*range(1, 60)]

    run(main())


def test_unreferenced_watches_are_unregistered(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", loop="current") as e:
            for i in range(100):
                assert [event async for event in until_timeout(e.watch(f"{i}", timeout=0))] == []
                e.watch(prefix=f"{i}")
            gc.collect()
            left = counter(e, "watches")
            assert left <= 1, "only asyncio's last timeout may still refer to a watch"
            waiting = [asyncio.ensure_future(anext(e.watch("k"))) for _ in range(3)]
            await asyncio.sleep(0)
            waiting.pop().cancel()
            await asyncio.sleep(0)
            assert counter(e, "watches") <= left + 2
            await e.put("k", "v")
            assert {(await each).revision for each in waiting} == {1}

    run(main())


def test_closing_an_engine_ends_its_watches(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            waiting = asyncio.ensure_future(anext(e.watch("k")))
            closed = e.watch("k")
            ended = asyncio.ensure_future(anext(closed, None))
            await asyncio.sleep(0)
            closed.close()
            assert await ended is None
        with pytest.raises(ClosedError):
            await waiting
        with pytest.raises(ClosedError):
            e.watch()

    run(main())


# -------------------------------------------------------------------------------- clusters
@pytest.mark.long
def test_watch_resumes_on_another_node(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            first = leader.watch(prefix="a", since=0)
            for n in range(30):
                await leader.put("ab"[n % 2], str(n))
            found = [await anext(first) for _ in range(5)]
            at = first.revision
            for e in followers:
                async with e.watch(prefix="a", since=at) as second:
                    rest = [await anext(second) for _ in range(11)]
                assert [event.revision for event in found[:4] + rest] == [*range(1, 31, 2)]

    run(main())


@pytest.mark.long
def test_watch_from_a_revision_that_the_node_has_not_applied(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            for n in range(20):
                revision = await leader.put("k", str(n))
                async with followers[0].watch(since=revision) as watch:
                    assert watch.revision == revision, "the follower catches up first"
            with pytest.raises(RequestError, match="revision 21 is in the future"):
                await anext(followers[0].watch(since=21))

    run(main())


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


def test_watch_receives_changes_that_a_large_deletion_evicted_before_it_read_them(tmp_path):
    async def main():
        async with small_engine(tmp_path) as engine:
            watch = engine.watch(prefix="m/", previous=True, timeout=0)
            for _ in range(10):  # together more than the backlogs can hold
                for n in range(10):
                    await engine.put(f"{'az'[n % 2]}/{n}", bytes(100 * KIB))
                revision = await engine.put("m/k", bytes(2 * KIB))
                await engine.delete_range(start="b")
                await engine.delete_range("a/")
                assert counter(engine, "history_base") > revision
                assert [event.changes async for event in until_timeout(watch)] == [
                    (Change(b"m/k", bytes(2 * KIB), revision, None),),
                    (Change(b"m/k", None, revision + 1, bytes(2 * KIB)),),
                ]

    run(main())


def test_backlogs_share_one_limit_and_a_closed_watch_frees_its_part(tmp_path):
    async def main():
        async with small_engine(tmp_path) as engine:
            for _ in range(2):
                async with engine.watch("a") as first, engine.watch("b") as second:
                    await engine.put("a", bytes(10 * KIB))
                    await engine.put("b", bytes(10 * KIB))
                    await engine.put("large", bytes(300 * KIB))
                    assert (await anext(first)).changes[0].key == b"a"
                    with pytest.raises(CompactedError):
                        await anext(second)
                await engine.delete_range(start="a")

    run(main())


@pytest.mark.parametrize("seed", range(4))
def test_evictions_never_skip_or_split_an_event(tmp_path, seed):
    async def main():
        rng, evicted_events = random.Random(seed), 0
        async with small_engine(tmp_path, 64 * KIB) as engine:
            readers = [(key, engine.watch(prefix=key, timeout=0), []) for key in (b"a", b"a", b"b")]
            for _ in range(300):
                keys = [b"%c%d" % (rng.choice(b"abz"), n) for n in range(rng.randint(1, 6))]
                async with engine.batch() as batch:
                    for key in keys:
                        batch[key] = bytes(rng.randrange(20_000 if key > b"z" else 200))
                for n, (prefix, watch, unread) in enumerate(readers):
                    if matching := {key for key in keys if key.startswith(prefix)}:
                        unread.append((batch.revision, matching))
                    try:
                        while rng.random() < 0.6:
                            revision, changes = await anext(watch)
                            assert (revision, {change.key for change in changes}) == unread.pop(0)
                            evicted_events += revision <= counter(engine, "history_base")
                    except TimeoutError:
                        assert not unread
                    except CompactedError:
                        assert unread
                        await watch.aclose()
                        readers[n] = (prefix, engine.watch(prefix=prefix, timeout=0), [])
        assert evicted_events > 20

    run(main())
