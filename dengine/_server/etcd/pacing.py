"""Keeps a burst of requests from occupying the event loop for so long that the node loses its
leadership. One gRPC connection can start thousands of calls at once."""
from __future__ import annotations

import asyncio
from time import monotonic
from weakref import WeakKeyDictionary

ITERATION_S = 0.025         # after this long in one iteration of the loop, work is postponed
RESUMED = 8                 # postponed tasks that continue in each iteration

queues: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Semaphore] = WeakKeyDictionary()


def is_late(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether this iteration has taken too long. uvloop's clock stays at its start."""
    return monotonic() - loop.time() > ITERATION_S


async def pace() -> None:
    """Call this before a few milliseconds of work. It waits only if the loop is busy."""
    loop = asyncio.get_running_loop()
    if is_late(loop):
        async with queues.setdefault(loop, asyncio.Semaphore(RESUMED)):
            await asyncio.sleep(0)
