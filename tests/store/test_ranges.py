"""Ranges of a Store and of an Engine: against a model, at their borders, and while writes go on."""
from __future__ import annotations

import asyncio
import random
import threading
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Engine, Page, Store
from dengine.errors import ClosedError, UnavailableError
from tests.support.cluster import Cluster
from tests.support.engines import others, run, three
from tests.support.range_model import Pairs, after, arguments, content, select

ROUNDS = 300
MANY = 3000                     # keys that take several copies


def numbered(n: int, value: str = "v") -> dict[str, str]:
    return {f"{i:05}": value for i in range(n)}


@pytest.fixture
def memory(tmp_path: Path) -> Any:
    with dengine.open(tmp_path / "m", strategy="MemFirst") as opened:
        yield opened


async def fill(engine: Engine, pairs: dict[Any, Any]) -> None:
    async with engine.batch() as batch:
        for key, value in pairs.items():
            batch[key] = value


# ------------------------------------------------------------------------------- the model
def test_a_store_reads_what_the_model_says(memory: Store) -> None:
    rng = random.Random(1)
    model = content(rng)
    memory.update(model)
    for _ in range(ROUNDS):
        asked = arguments(rng)
        expected = select(model, **asked)
        assert list(memory.items(**asked)) == expected, asked
        assert list(memory.keys(**asked)) == [key for key, _ in expected]
        assert list(memory.values(**asked)) == [value for _, value in expected]
        assert memory.count(**asked) == len(memory.items(**asked)) == len(expected)
        known = {key for key, _ in expected}
        view = memory.keys(**asked)
        assert all((key in view) == (key in known) for key in rng.sample(sorted(model), 9))


def test_an_engine_reads_what_the_model_says(tmp_path: Path) -> None:
    async def main() -> None:
        rng = random.Random(2)
        model = content(rng)
        async with Engine.open(tmp_path / "e") as e:
            await fill(e, model)
            for _ in range(ROUNDS):
                asked = arguments(rng)
                expected = select(model, **asked)
                assert await e.items(**asked) == expected, asked
                assert [pair async for pair in e.items(**asked)] == expected
                assert await e.keys(**asked) == [key for key, _ in expected]
                assert await e.values(**asked) == [value for _, value in expected]
                assert await e.count(**asked) == len(expected)

    run(main())


def test_pages_are_the_range_in_parts(memory: Store) -> None:
    """Also those that end exactly where it ends."""
    rng = random.Random(3)
    model = content(rng)
    memory.update(model)
    for _ in range(ROUNDS):
        asked = {**arguments(rng), "limit": rng.choice([1, 2, 7, 50])}
        expected = select(model, **{**asked, "limit": None})
        found: Pairs = []
        page = memory.scan(**asked)
        while page.next is not None:
            assert len(page.items) == asked["limit"]
            found += page.items
            page = memory.scan(**after(page.next, asked))
        assert found + page.items == expected, asked
        assert page.revision == memory.revision


# --------------------------------------------------------------------------------- borders
def test_an_empty_store(memory: Store) -> None:
    assert list(memory.items(reverse=True)) == []
    assert memory.count() == memory.count("a") == 0
    assert memory.scan() == memory.scan(reverse=True, limit=0) == Page([], 0, None)


def test_a_page_of_nothing_says_where_the_rest_is(memory: Store) -> None:
    memory.update({"a": "1", "b": "2"})
    assert memory.scan(limit=0) == ([], 1, b"a")
    last = memory.scan(limit=0, reverse=True)
    assert last == ([], 1, b"b\0")
    assert memory.scan(end=last.next, reverse=True).items == [(b"b", b"2"), (b"a", b"1")]


def test_how_large_a_page_is(memory: Store) -> None:
    memory.update(numbered(1001))
    assert [len(memory.scan(limit=limit).items) for limit in (None, 1001, 10_000)] == [
        1000, 1001, 1001]
    memory.update({f"large/{i}": b"v" * 400_000 for i in range(4)})
    page = memory.scan("large/")
    assert len(page.items) == 3
    assert page.next == b"large/3"
    assert memory.scan("large/", page.next).next is None


def test_what_no_range_is_refused(memory: Store) -> None:
    calls: list[Any] = [memory.items, memory.keys, memory.values, memory.count, memory.scan]
    for call in calls:
        with pytest.raises(ValueError, match="limit must be None or a number from 0"):
            call(limit=-1)
        for wrong in ({"limit": "1"}, {"end": 1}, {"prefix": None}, {"start": 1.5}):
            with pytest.raises(TypeError):
                call(**wrong)
    with pytest.raises(ValueError, match="from 0 to 10000, not 10001"):
        memory.scan(limit=10_001)
    memory.close()
    for call in calls:
        with pytest.raises(ClosedError):
            call()


def test_an_engine_refuses_at_the_call(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            for call in (e.items, e.keys, e.values, e.count, e.scan):
                with pytest.raises(ValueError, match="limit must be"):
                    call(limit=-1)
                with pytest.raises(ValueError, match="consistency must be one of"):
                    call(consistency="some")  # type: ignore[arg-type]
        with pytest.raises(ClosedError):
            e.items()

    run(main())


# ------------------------------------------------------------------------------- one state
def test_a_scan_of_a_store_sees_one_state(memory: Store) -> None:
    """Each batch gives all keys one value: a scan that saw two states would find two values."""
    done = threading.Event()

    def write() -> None:
        for i in range(60):
            memory.update(numbered(300, str(i)))
        done.set()

    memory.update(numbered(300))
    writer = threading.Thread(target=write)
    writer.start()
    while not done.is_set():
        for found in (memory.values(), memory.values(reverse=True),
                      [value for _, value in memory.scan().items]):
            assert len({*found}) == 1
    writer.join()


def test_a_scan_of_an_engine_sees_one_state(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            await fill(e, numbered(MANY, "old"))
            values = e.values()
            assert await anext(values) == b"old"
            await fill(e, numbered(MANY + 5, "new"))
            assert {value async for value in values} == {b"old"}
            assert [value async for value in values] == await values == []
            later = e.items()
            await fill(e, numbered(MANY, "newer"))
            assert {value for _, value in await later} == {b"new"}, "it began at the call"

    run(main())


def test_tasks_may_share_an_iterator(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e:
            await fill(e, numbered(MANY))
            keys = e.keys()

            async def some() -> list[bytes]:
                return [key async for key in keys]

            found = await asyncio.gather(*[some() for _ in range(3)])
            assert sorted(key for part in found for key in part) == await e.keys()

    run(main())


# -------------------------------------------------------------------------------- clusters
def test_a_follower_waits_as_for_a_get(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            for i in range(20):
                await leader.put("k", str(i))
                for e, consistency in zip(followers, ("linearizable", "lease"), strict=True):
                    assert await e.items(consistency=consistency) == [  # type: ignore[arg-type]
                        (b"k", str(i).encode())]
            assert (await followers[0].scan()).revision == 20

    run(main())


def test_without_a_leader(tmp_path: Path) -> None:
    async def main() -> None:
        node = next(iter(Cluster(tmp_path).nodes.values()))
        async with Engine.open(node.config) as e:
            with pytest.raises(UnavailableError):
                await e.items(timeout=0.05)
            with pytest.raises(UnavailableError):
                await e.count(timeout=0.05)
            assert await e.count(consistency="eventual") == 0

    run(main())
