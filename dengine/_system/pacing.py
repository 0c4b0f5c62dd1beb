"""Gives the work for clients a budget in each iteration of the event loop.

Without it, a burst of requests could keep a leader from sending heartbeats. Work that exceeds the
budget waits in one of two queues, so that small requests never wait behind large ones. Requests
that cost next to nothing do not come here; `Tasks` in _core/http/tasks.pyx limits their number.
"""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic
from weakref import WeakKeyDictionary

ITERATION_S = 0.01  # after this long in one iteration of the loop, work is postponed
TINY_BYTES = 1 << 10  # to decode or encode; up to this much needs no pacing
SMALL_BYTES = 16 << 10  # and up to this much is small


class Queue:
    """Postponed tasks in their order. `resumed` of them try again in each iteration."""

    def __init__(self, resumed: int) -> None:
        self.resumed = resumed
        self.waiters: deque[asyncio.Future[bool]] = deque()
        self.again: list[asyncio.Future[bool]] = []  # postponed again; they keep their places

    def resume(self) -> None:
        """The first task continues in any case, so that all do eventually."""
        self.waiters.extendleft(reversed(self.again))
        self.again.clear()
        for number in range(min(self.resumed, len(self.waiters))):
            if not (waiter := self.waiters.popleft()).done():
                waiter.set_result(number == 0)


class Iteration:
    """The current iteration of one loop."""

    def __init__(self) -> None:
        self.started = 0.0  # when `is_late` was first called in it; else 0
        self.small = Queue(resumed=128)
        self.large = Queue(resumed=16)

    def is_late(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether this iteration has taken too long."""
        if self.started:
            return monotonic() - self.started > ITERATION_S
        self.start(loop)
        return False

    def must_wait(self, loop: asyncio.AbstractEventLoop, queue: Queue) -> bool:
        """Return whether new work has to join this queue."""
        return self.is_late(loop) or bool(queue.waiters)

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self.started = monotonic()
        loop.call_soon(self.end, loop)

    def end(self, loop: asyncio.AbstractEventLoop) -> None:
        self.started = 0.0
        if self.small.waiters or self.small.again or self.large.waiters or self.large.again:
            self.small.resume()
            self.large.resume()
            self.start(loop)


iterations: WeakKeyDictionary[asyncio.AbstractEventLoop, Iteration] = WeakKeyDictionary()


def iteration_of(loop: asyncio.AbstractEventLoop) -> Iteration:
    return iterations.get(loop) or iterations.setdefault(loop, Iteration())


def is_late(loop: asyncio.AbstractEventLoop) -> bool:
    return iteration_of(loop).is_late(loop)


def must_wait() -> bool:
    """Return whether `pace` would postpone large work."""
    loop = asyncio.get_running_loop()
    iteration = iteration_of(loop)
    return iteration.must_wait(loop, iteration.large)


async def pace(size: int | None = None) -> None:
    """Call this before work on about `size` bytes, by default many. It waits if the loop is busy.

    Take the pin of a read first, and check the deadline of a write afterwards.
    """
    loop = asyncio.get_running_loop()
    iteration = iteration_of(loop)
    queue = iteration.large if size is None or size > SMALL_BYTES else iteration.small
    if not iteration.must_wait(loop, queue):
        return
    queue.waiters.append(waiter := loop.create_future())
    while not await waiter and iteration.is_late(loop):
        queue.again.append(waiter := loop.create_future())


async def pace_small() -> None:
    """Call this before work that must not wait behind large requests."""
    await pace(0)


def charge(seconds: float) -> None:
    """Count work toward this iteration that the loop will do itself, out of our sight."""
    loop = asyncio.get_running_loop()
    if not is_late(loop):
        iteration_of(loop).started -= seconds
