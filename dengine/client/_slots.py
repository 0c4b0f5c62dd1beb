"""The limit on the concurrent calls of an AsyncClient."""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from dengine._system.clock import monotonic
from dengine.client._async_wait import set_result
from dengine.client._retry_state import MAX_TIMEOUT_S
from dengine.errors import OverloadedError


class Slots:
    """A fair semaphore. Unlike asyncio's, it needs no coroutine while a slot is free."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.taken = 0
        # A result of True hands over a slot, and False means that the time is up.
        self.waiters: OrderedDict[asyncio.Future[bool], None] = OrderedDict()

    def take(self) -> bool:
        """Take a slot if one is free."""
        if self.taken >= self.limit:
            return False
        self.taken += 1
        return True

    async def wait(self, seconds: float, *, is_urgent: bool = False) -> float:
        """Wait for a slot after `take` has failed, and return how long that took."""
        started = monotonic()
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(min(seconds, MAX_TIMEOUT_S), set_result, waiter, False)
        self.waiters[waiter] = None
        if is_urgent:
            self.waiters.move_to_end(waiter, last=False)
        try:
            has_slot = await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and waiter.result():
                # The slot was handed over just before the cancellation, so it is passed on.
                self.release()
            raise
        finally:
            timer.cancel()
            self.waiters.pop(waiter, None)
        if not has_slot:
            raise OverloadedError(
                f"this client had {self.limit} other calls in flight for {seconds:g} s: "
                "nothing was changed; retry later, or raise max_calls"
            )
        return monotonic() - started

    def release(self) -> None:
        """Hand a slot to the call that has waited longest, or free it."""
        while self.waiters:
            waiter, _ = self.waiters.popitem(last=False)
            if not waiter.done():
                waiter.set_result(True)
                return
        self.taken -= 1
