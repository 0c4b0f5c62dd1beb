"""Range reads of Store and Engine: against a model, in edge cases, and during concurrent writes."""

from __future__ import annotations

import asyncio
import random
import threading
from pathlib import Path
from typing import Any

import pytest

from dengine import Engine, Page, Store
from dengine.errors import ClosedError, UnavailableError
from tests.support.cluster import Cluster
from tests.support.engines import others, run, three
from tests.support.range_model import Pairs, after, arguments, content, select

ROUNDS = 300
MANY = 3000  # enough keys for an iterator to fetch several chunks


def numbered(n: int, value: str = "v") -> dict[str, str]:
    return {f"{i:05}": value for i in range(n)}


async def fill(engine: Engine, pairs: dict[Any, Any]) -> None:
    async with engine.batch() as batch:
        for key, value in pairs.items():
            batch[key] = value


# ------------------------------------------------------------------------------- the model
def test_store_ranges_match_the_model(memory: Store) -> None:
    rng = random.Random(1)
    model = content(rng)
    memory.update(model)
    for _ in range(ROUNDS):
        query = arguments(rng)
        expected = select(model, **query)
        assert list(memory.items(**query)) == expected, query
        assert list(memory.keys(**query)) == [key for key, _ in expected]
        assert list(memory.values(**query)) == [value for _, value in expected]
        assert memory.count(**query) == len(memory.items(**query)) == len(expected)
        known = {key for key, _ in expected}
        view = memory.keys(**query)
        assert all((key in view) == (key in known) for key in rng.sample(sorted(model), 9))


def test_engine_ranges_match_the_model(tmp_path: Path) -> None:
    async def main() -> None:
        rng = random.Random(2)
        model = content(rng)
        async with Engine.open(tmp_path / "e") as e:
            await fill(e, model)
            for _ in range(ROUNDS):
                query = arguments(rng)
                expected = select(model, **query)
                assert await e.items(**query) == expected, query
                assert [pair async for pair in e.items(**query)] == expected
                assert await e.keys(**query) == [key for key, _ in expected]
                assert await e.values(**query) == [value for _, value in expected]
                assert await e.count(**query) == len(expected)

    run(main())


def test_pages_add_up_to_the_range(memory: Store) -> None:
    """This includes pages that end exactly at the end of the range."""
    rng = random.Random(3)
    model = content(rng)
    memory.update(model)
    for _ in range(ROUNDS):
        query = {**arguments(rng), "limit": rng.choice([1, 2, 7, 50])}
        expected = select(model, **{**query, "limit": None})
        found: Pairs = []
        page = memory.scan(**query)
        while page.next is not None:
            assert len(page.items) == query["limit"]
            found += page.items
            page = memory.scan(**after(page.next, query))
        assert found + page.items == expected, query
        assert page.revision == memory.revision


# -------------------------------------------------------------------------------------- edge cases
def test_empty_store(memory: Store) -> None:
    assert list(memory.items(reverse=True)) == []
    assert memory.count() == memory.count("a") == 0
    assert memory.scan() == memory.scan(reverse=True, limit=0) == Page([], 0, None)


def test_empty_page_has_a_continuation_key(memory: Store) -> None:
    memory.update({"a": "1", "b": "2"})
    assert memory.scan(limit=0) == ([], 1, b"a")
    last = memory.scan(limit=0, reverse=True)
    assert last == ([], 1, b"b\0")
    assert memory.scan(end=last.next, reverse=True).items == [(b"b", b"2"), (b"a", b"1")]


def test_page_size_limits(memory: Store) -> None:
    memory.update(numbered(1001))
    assert [len(memory.scan(limit=limit).items) for limit in (None, 1001, 10_000)] == [
        1000,
        1001,
        1001,
    ]
    memory.update({f"large/{i}": b"v" * 400_000 for i in range(4)})
    page = memory.scan("large/")
    assert len(page.items) == 3
    assert page.next == b"large/3"
    assert memory.scan("large/", page.next).next is None


def test_invalid_range_arguments(memory: Store) -> None:
    calls: list[Any] = [memory.items, memory.keys, memory.values, memory.count, memory.scan]
    for call in calls:
        with pytest.raises(ValueError, match="limit must be"):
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


def test_engine_validates_arguments_before_the_await(tmp_path: Path) -> None:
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


# --------------------------------------------------------------------------------------- isolation
def test_store_scan_is_isolated_from_writes(memory: Store) -> None:
    """Each batch sets all keys to one value, so a scan that mixed states would see two values."""
    done = threading.Event()

    def write() -> None:
        for i in range(60):
            memory.update(numbered(300, str(i)))
        done.set()

    memory.update(numbered(300))
    writer = threading.Thread(target=write)
    writer.start()
    while not done.is_set():
        for found in (
            memory.values(),
            memory.values(reverse=True),
            [value for _, value in memory.scan().items],
        ):
            assert len({*found}) == 1
    writer.join()


def test_engine_scan_is_isolated_from_writes(tmp_path: Path) -> None:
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
            assert {value for _, value in await later} == {b"new"}, "isolated from the call on"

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
@pytest.mark.long
def test_follower_range_reads_honor_the_consistency(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            for i in range(20):
                await leader.put("k", str(i))
                for e, consistency in zip(followers, ("linearizable", "lease"), strict=True):
                    assert await e.items(consistency=consistency) == [  # type: ignore[arg-type]
                        (b"k", str(i).encode())
                    ]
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
