"""Suspends an asyncio task until sockets are ready. The last wait leaves nothing registered."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from dengine._system.readiness import is_readable
from dengine.client._connection import Connection
from dengine.client._endpoint import Address
from dengine.client._poller import polled
from dengine.client._retry import FIRST_WAIT_S

MAX_TIMER_S = 1e6  # longest single wait


async def readable(fd: int, seconds: float) -> bool:
    """Wait up to `seconds` for `fd` to become readable, and return whether it did."""
    # A timer that is already due fires before the loop polls, so a timeout is double-checked.
    return await ready((fd,), (), seconds) or is_readable(fd)


async def ready(readers: Collection[int], writers: Collection[int], seconds: float) -> bool:
    """Wait up to `seconds` for any of the descriptors, and return whether one became ready."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[bool] = loop.create_future()
    timer = loop.call_later(min(seconds, MAX_TIMER_S), set_result, future, False)
    try:
        try:
            for fd in readers:
                loop.add_reader(fd, set_result, future, True)
        except NotImplementedError:
            # The default event loop on Windows has no `add_reader`, so a thread polls instead.
            watched = readers, writers
            # Nothing was added to the loop, so the cleanup below must remove nothing.
            readers = writers = ()
        else:
            for fd in writers:
                loop.add_writer(fd, set_result, future, True)
            return await future
        with polled(*watched, partial(loop.call_soon_threadsafe, set_result, future, True)):
            return await future
    finally:
        timer.cancel()
        for fd in writers:
            loop.remove_writer(fd)
        for fd in readers:
            loop.remove_reader(fd)


class Responses:
    """Waits for the responses to the first attempts of one client in one event loop.

    A reader and a timer in the loop cost as much as the rest of a call. Concurrent calls therefore
    share one of each, for a selector of their own, on systems where a loop can watch a selector.
    A connection stays registered there after its response, since another call usually follows.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.can_share = hasattr(selectors.DefaultSelector, "fileno")
        self.alone = 0  # calls that wait without the selector
        self.selector: selectors.DefaultSelector | None = None  # open while it has waiters
        self.waiters: dict[int, asyncio.Future[bool]] = {}
        self.registered: dict[int, Connection[Address]] = {}

    async def wait(self, connection: Connection[Address]) -> bool:
        """Wait for at most FIRST_WAIT_S, and return whether the connection became readable."""
        fd = connection.fd
        selector = self.selector
        if selector is None and self.alone > 0 and self.can_share:
            selector = self.open()
        if selector is None:
            self.alone += 1
            try:
                return await ready((fd,), (), FIRST_WAIT_S)
            finally:
                self.alone -= 1
        future: asyncio.Future[bool] = self.loop.create_future()
        self.waiters[fd] = future
        try:
            if self.registered.get(fd) is not connection:
                self.unregister(selector, fd)  # a closed connection may have had this number
                selector.register(fd, selectors.EVENT_READ)
                self.registered[fd] = connection
            return await future
        finally:
            del self.waiters[fd]
            if not self.waiters:
                self.close()

    def unregister(self, selector: selectors.DefaultSelector, fd: int) -> None:
        self.registered.pop(fd, None)
        with suppress(KeyError):
            selector.unregister(fd)

    def open(self) -> selectors.DefaultSelector | None:
        try:
            selector = selectors.DefaultSelector()
        except OSError:  # too many open files
            return None
        try:
            self.loop.add_reader(selector.fileno(), self.on_readable, selector)
        except NotImplementedError:
            selector.close()
            self.can_share = False
            return None
        self.expire([])
        self.selector = selector
        return selector

    def on_readable(self, selector: selectors.DefaultSelector) -> None:
        for key, _ in selector.select(0):
            if (future := self.waiters.get(key.fd)) is None:
                self.unregister(selector, key.fd)
            elif not future.done():
                future.set_result(True)

    def expire(self, overdue: list[asyncio.Future[bool]]) -> None:
        """End the waits that began before the previous call of this method."""
        for future in overdue:
            set_result(future, False)
        self.timer = self.loop.call_later(FIRST_WAIT_S / 2, self.expire, [*self.waiters.values()])

    def close(self) -> None:
        if self.selector is not None:
            self.timer.cancel()
            self.loop.remove_reader(self.selector.fileno())
            self.close_selector()

    def close_selector(self) -> None:
        """Close the descriptor without touching the loop, which is all that a forked child may."""
        selector, self.selector = self.selector, None
        self.registered = {}
        if selector is not None:
            selector.close()


def set_result(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)
