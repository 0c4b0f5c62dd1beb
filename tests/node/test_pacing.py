"""Each kind of work has a share of every iteration of the loop. Charges stand in for the work."""

import asyncio
import gc
import weakref
from collections import Counter

import pytest
import uvloop

from dengine._core.calls.pacing import Queue
from dengine._server.etcd.slots import Slots

pytestmark = pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
NEW, WAITERS = 40, 10  # that run in one iteration


def new_queue() -> Queue:
    """Its share is so long that only charges count."""
    return Queue(1000.0 * NEW)


async def work(queue: Queue) -> None:
    if (turn := queue.turn()) is not None:
        await turn
    queue.charge(1000.0)


async def ended_by_iteration(tasks: list[asyncio.Task[None]]) -> list[int]:
    """Return how many tasks end in each iteration, from the first one in which any does."""
    counts = []
    while tasks:
        await asyncio.sleep(0)
        left = [task for task in tasks if not task.done()]
        counts.append(len(tasks) - len(left))
        tasks = left
    return counts


def test_burst_is_spread_over_iterations_in_order(run) -> None:
    async def numbered(queue: Queue, number: int) -> None:
        await work(queue)
        order.append(number)

    async def main() -> list[int]:
        queue = new_queue()
        return await ended_by_iteration(
            [asyncio.create_task(numbered(queue, n)) for n in range(500)]
        )

    order = []
    assert run(main()) == [NEW] + [WAITERS] * 46
    assert order == list(range(500))


def test_cancelled_waiters_use_up_no_turn(run) -> None:
    async def main() -> list[int]:
        queue = new_queue()
        queue.charge(queue.share_s)
        tasks = [asyncio.create_task(work(queue)) for _ in range(1000)]
        await asyncio.sleep(0)
        for task in tasks[:-30]:
            task.cancel()
        return await ended_by_iteration(tasks[-30:])

    assert run(main()) == [WAITERS] * 3


def test_queue_has_its_share_however_busy_another_is(run) -> None:
    async def keep_busy(queue: Queue) -> None:
        while True:
            queue.charge(100 * queue.share_s)
            await queue.next_turn()

    async def main() -> list[int]:
        queue, busy = new_queue(), asyncio.create_task(keep_busy(new_queue()))
        counts = await ended_by_iteration([asyncio.create_task(work(queue)) for _ in range(100)])
        busy.cancel()
        return counts

    assert run(main()) == [NEW] + [WAITERS] * 6


def test_new_work_does_not_overtake_postponed_work(run) -> None:
    """Each client sends its next request as soon as it has a response."""

    async def client(queue: Queue, number: int) -> None:
        while served.total() < 300:
            await work(queue)
            served[number] += 1
            await asyncio.sleep(0)

    async def main() -> None:
        queue = new_queue()
        await asyncio.gather(*(client(queue, number) for number in range(100)))

    served = Counter[int]()
    run(main())
    assert max(served.values()) - min(served.values()) <= 1


def test_work_that_has_its_turn_does_not_wait_again_unless_it_yields(run) -> None:
    async def client(queue: Queue, name: str) -> None:
        await queue.next_turn()
        assert queue.turn() is None
        order.append(name)
        await queue.next_turn()
        order.append(name)

    async def main() -> None:
        queue = new_queue()
        await asyncio.gather(client(queue, "a"), client(queue, "b"))

    order = []
    run(main())
    assert order == ["a", "b", "a", "b"]


def test_kinds_get_equal_time(run) -> None:
    async def client(queue: Queue, kind: str) -> None:
        await queue.next_turn(kind)
        queue.charge(queue.share_s / (32 if kind == "c" else 16))
        order.append(kind)

    async def main() -> None:
        queue = new_queue()
        await asyncio.gather(*(client(queue, kind) for kind in "aaaaabbcccc"))

    order = []
    run(main())
    assert "".join(order) == "abccabccaaa"


def test_kind_without_waiters_starts_at_once(run) -> None:
    async def main() -> None:
        queue = new_queue()
        waiter = queue.next_turn("a")
        assert queue.turn("b") is None
        await asyncio.gather(waiter, queue.turn("a"))

    run(main())


def test_share_of_waiters_grows_with_the_rest_of_the_iteration(run) -> None:
    """Their shortest share lets only one of them run."""

    async def keep_busy() -> None:
        while True:
            sum(range(3_000_000))
            await asyncio.sleep(0)

    async def wait(queue: Queue) -> None:
        await queue.next_turn()
        queue.charge(queue.share_s / 4)

    async def main() -> list[int]:
        queue, busy = Queue(), asyncio.create_task(keep_busy())
        counts = await ended_by_iteration([asyncio.create_task(wait(queue)) for _ in range(60)])
        busy.cancel()
        return counts

    assert len(run(main())) < 30


def test_idle_queue_does_not_keep_its_loop(run) -> None:
    async def main() -> weakref.ref[asyncio.AbstractEventLoop]:
        await queue.next_turn()
        return weakref.ref(asyncio.get_running_loop())

    queue = Queue()
    loop = run(main())
    gc.collect()
    assert loop() is None


def test_cancelled_waiters_do_not_keep_slots(run) -> None:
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

    run(main())
