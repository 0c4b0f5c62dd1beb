"""Postponing work when an iteration of the loop takes too long."""

import asyncio
from collections import Counter

import pytest
import uvloop

from dengine._server.etcd.slots import Slots
from dengine._system import pacing


def test_burst_is_spread_over_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each task takes 10 ms on a fake clock. Cancelled ones must not hold up the others."""
    now, iteration, done = 1.0, 0, Counter[int]()
    monkeypatch.setattr(pacing, "monotonic", lambda: now)

    async def work() -> None:
        nonlocal now
        await pacing.pace()
        now += 0.01
        done[iteration] += 1

    async def main() -> None:
        nonlocal iteration
        tasks = [asyncio.create_task(work()) for _ in range(500)]
        while tasks := [task for task in tasks if not task.done()]:
            iteration += 1
            assert iteration < 1000
            if iteration > 1 and iteration % 3 == 0:
                tasks[0].cancel()
                tasks[-1].cancel()
            await asyncio.sleep(0)

    uvloop.run(main())
    assert done.total() > 300
    assert max(done.values()) <= 8


def test_postponed_tasks_run_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise some would starve for as long as the backlog lasts."""
    now, order = 1.0, []
    monkeypatch.setattr(pacing, "monotonic", lambda: now)

    async def work(number: int) -> None:
        nonlocal now
        await pacing.pace()
        now += 0.01
        order.append(number)

    async def main() -> None:
        await asyncio.gather(*map(work, range(1000)))

    uvloop.run(main())
    assert order == list(range(1000))


def test_cancelled_waiters_do_not_keep_slots() -> None:
    async def main() -> None:
        slots, entered = Slots(1), []

        async def enter(number: int) -> None:
            async with slots:
                entered.append(number)

        async with slots:
            tasks = [asyncio.create_task(enter(number)) for number in range(4)]
            await asyncio.sleep(0)
            tasks[0].cancel()  # while it waits
        tasks[1].cancel()  # after it was given the slot
        await asyncio.wait(tasks)
        assert (entered, slots.free) == ([2, 3], 1)

    uvloop.run(main())


def test_small_work_does_not_wait_behind_large(monkeypatch: pytest.MonkeyPatch) -> None:
    now, order = 1.0, []
    monkeypatch.setattr(pacing, "monotonic", lambda: now)

    async def work(size: int) -> None:
        nonlocal now
        await pacing.pace(size)
        now += 0.01
        order.append(size)

    async def main() -> None:
        await asyncio.gather(*map(work, [1 << 20] * 500 + [100] * 3))

    uvloop.run(main())
    assert order[:15].count(100) == 3


def test_new_work_does_not_overtake_postponed_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each client sends its next request as soon as it has a response."""
    now, served = 1.0, Counter[int]()
    monkeypatch.setattr(pacing, "monotonic", lambda: now)

    async def client(number: int) -> None:
        nonlocal now
        while served.total() < 1000:
            await pacing.pace()
            now += 0.004
            served[number] += 1
            await asyncio.sleep(0)

    async def main() -> None:
        await asyncio.gather(*map(client, range(100)))

    uvloop.run(main())
    assert max(served.values()) - min(served.values()) <= 3


def test_charged_work_ends_an_iteration() -> None:
    async def main() -> None:
        pacing.charge(2 * pacing.ITERATION_S)
        assert pacing.must_wait()
        await pacing.pace_small()

    uvloop.run(main())
