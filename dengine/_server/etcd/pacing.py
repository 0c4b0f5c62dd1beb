"""Keeps a burst of requests from occupying the event loop for so long that the node loses its
leadership. One gRPC connection can start thousands of calls at once."""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic
from weakref import WeakKeyDictionary

ITERATION_S = 0.025  # after this long in one iteration of the loop, work is postponed
RESUMED = 128  # postponed tasks that try again in each iteration


class Iteration:
    """The current iteration of one loop."""

    def __init__(self) -> None:
        self.started = 0.0  # when `is_late` was first called in it; else 0
        self.postponed: deque[asyncio.Future[bool]] = deque()
        self.postponed_again: list[asyncio.Future[bool]] = []  # they keep their places in front

    def is_late(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether this iteration has taken too long."""
        if self.started:
            return monotonic() - self.started > ITERATION_S
        self.start(loop)
        return False

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self.started = monotonic()
        loop.call_soon(self.end, loop)

    def end(self, loop: asyncio.AbstractEventLoop) -> None:
        """Resume some tasks. The first continues in any case, so that all do eventually."""
        self.started = 0.0
        if self.postponed_again:
            self.postponed.extendleft(reversed(self.postponed_again))
            self.postponed_again.clear()
        for number in range(min(RESUMED, len(self.postponed))):
            if not (waiter := self.postponed.popleft()).done():
                waiter.set_result(number == 0)
        if self.postponed:
            self.start(loop)


iterations: WeakKeyDictionary[asyncio.AbstractEventLoop, Iteration] = WeakKeyDictionary()


def iteration_of(loop: asyncio.AbstractEventLoop) -> Iteration:
    return iterations.get(loop) or iterations.setdefault(loop, Iteration())


def is_late(loop: asyncio.AbstractEventLoop) -> bool:
    return iteration_of(loop).is_late(loop)


async def pace() -> None:
    """Call this before a few milliseconds of work. It waits only if the loop is busy."""
    loop = asyncio.get_running_loop()
    again = False
    while is_late(loop):
        waiter = loop.create_future()
        if again:
            iterations[loop].postponed_again.append(waiter)
        else:
            iterations[loop].postponed.append(waiter)
        if await waiter:
            return
        again = True


class Slots:
    """A semaphore whose waiters can be cancelled in constant time, unlike asyncio's."""

    def __init__(self, count: int) -> None:
        self.free = count
        self.waiters: deque[asyncio.Future[None]] = deque()

    async def __aenter__(self) -> None:
        if self.free:
            self.free -= 1
            return
        self.waiters.append(waiter := asyncio.get_running_loop().create_future())
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():  # it had already been given the slot
                self.release()
            raise

    async def __aexit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        while self.waiters:
            if not (waiter := self.waiters.popleft()).done():
                waiter.set_result(None)
                return
        self.free += 1
