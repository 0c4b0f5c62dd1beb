"""Lock requests that share a lease, and so a key, because a client gave up and tried again."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from dengine import Engine
from dengine._core.calls import leases
from dengine._core.http.access import UNRESTRICTED
from tests.etcd.harness import WITHIN_S, locks_of
from tests.support.engines import run


@asynccontextmanager
async def held_by_lease_1(path: Path) -> AsyncIterator[Engine]:
    async with Engine.open(path / "e") as engine, asyncio.timeout(WITHIN_S):
        await engine.wait_leader(timeout=WITHIN_S)
        for lease in (1, 2):
            await leases.grant(engine, 60_000, lease=lease)
        await engine.put("n/1", "", lease=1)
        yield engine


async def queued(engine: Engine, *, frozen: bool = False) -> asyncio.Task[Any]:
    """Request the lock with lease 2. A frozen node never notices that it is the request's turn."""

    async def wait(prefix: bytes, key: bytes) -> Any:
        waiting.set()
        return await (asyncio.Future() if frozen else original(prefix, key))

    locks: Any = locks_of(engine)
    waiting, original, locks.wait_until_oldest = asyncio.Event(), locks.wait_until_oldest, wait
    task = asyncio.create_task(locks.lock(SimpleNamespace(name=b"n", lease=2), UNRESTRICTED))
    await waiting.wait()
    return task


async def keys_after_cancelling(engine: Engine, task: asyncio.Task[Any]) -> list[bytes]:
    task.cancel()
    await asyncio.wait([task])
    for _ in range(3):
        await engine.put("barrier", "wait for the request's write, and then its cleanup")
    return await engine.keys(b"n/")


def test_abandoned_requests_do_not_release_the_lock_of_their_retry(tmp_path: Path) -> None:
    async def main() -> None:
        async with held_by_lease_1(tmp_path) as engine:
            abandoned = [await queued(engine, frozen=True) for _ in range(2)]
            await engine.delete("n/1")
            assert await (await queued(engine)) == {"key": b"n/2"}
            for task in abandoned:
                assert await keys_after_cancelling(engine, task) == [b"n/2"]

    run(main())


def test_retry_keeps_waiting_when_the_first_request_ends(tmp_path: Path) -> None:
    async def main() -> None:
        async with held_by_lease_1(tmp_path) as engine:
            first, retry = await queued(engine), await queued(engine)
            await keys_after_cancelling(engine, first)
            assert not retry.done()
            await engine.delete("n/1")
            assert await retry == {"key": b"n/2"}
            assert await engine.keys(b"n/") == [b"n/2"]

    run(main())


def test_cancelled_retry_leaves_the_queue(tmp_path: Path) -> None:
    async def main() -> None:
        async with held_by_lease_1(tmp_path) as engine:
            await engine.put("n/2", "", lease=2)
            assert await keys_after_cancelling(engine, await queued(engine)) == [b"n/1"]

    run(main())


def test_request_cancelled_during_its_write_leaves_the_queue(tmp_path: Path) -> None:
    async def main() -> None:
        async with held_by_lease_1(tmp_path) as engine:
            request = SimpleNamespace(name=b"n", lease=2)
            task = asyncio.create_task(locks_of(engine).lock(request, UNRESTRICTED))
            await asyncio.sleep(0)
            assert await keys_after_cancelling(engine, task) == [b"n/1"]

    run(main())


def test_second_campaign_can_clear_the_value(tmp_path: Path) -> None:
    async def main() -> None:
        async with held_by_lease_1(tmp_path) as engine:
            request = SimpleNamespace(name=b"n", lease=1)
            for value in (b"anna", b""):
                await locks_of(engine).acquire(request, UNRESTRICTED, value)
                assert await engine.get("n/1") == value

    run(main())
