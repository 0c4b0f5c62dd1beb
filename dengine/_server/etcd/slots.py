"""Limits how many calls of one kind run at once."""

from __future__ import annotations

import asyncio
from collections import deque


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
            if not waiter.cancelled():
                # The call was cancelled after it had been given a slot, so the slot is passed on.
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
