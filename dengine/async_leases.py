"""Leases for asyncio: what `dengine.leases` has, awaited. The body of an `async with` whose lease
is lost is cancelled.
"""
from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Collection, Coroutine
from types import TracebackType
from typing import Any, Protocol, Self

from dengine.errors import ClosedError, Error
from dengine.leases import ENDED, LAST_S, LOOK_S, Held, Renewals, log, now, time_for


class AsyncHolder(Protocol):
    """An engine or a client: what it asks of the nodes. `timeout`: None: its own."""

    _renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer]

    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]: ...

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[Collection[int]]:
        """Those that have ended."""

    def _revoke(self, id: int, timeout: float | None) -> Awaitable[bool]: ...

    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]: ...


class AsyncLease(Held):
    """Keys that go when this task does: `async with client.lease(10) as lease: await
    client.put(key, value, lease=lease)`.

    It renews itself, and ends with the `async with`: then its keys are deleted. If that was not
    possible in time the body is cancelled, and LeaseLostError raised in its place.
    """

    def __init__(self, holder: AsyncHolder, ttl: float, timeout: float | None) -> None:
        super().__init__(ttl)
        self._holder, self._timeout = holder, timeout
        self._cancelled = False  # the body, from here
        self._over = False  # the body: nothing is left to be cancelled

    async def __aenter__(self) -> Self:
        if self._id:
            raise RuntimeError("a lease is held once: make a new one")
        task = asyncio.current_task()
        assert task is not None
        self._task, self._loop = task, asyncio.get_running_loop()
        self._cancelling = task.cancelling()  # by others, before
        sent = now()
        self.begin(await self._holder._grant(self.ttl, self._timeout), sent)
        self._renewer = self._holder._renewers.get(self._loop) or AsyncRenewer(
            self._holder._renewers, self._loop)
        self._renewer.hold(self._id, self)
        self._timer = self._loop.call_soon(self._look)  # it may be too late already
        return self

    def _look(self) -> None:
        """Cancels the body once the lease is lost."""
        left = self.remaining
        if left:
            self._timer = self._loop.call_later(min(left, LOOK_S), self._look)
        elif self._why != ENDED and not (self._over or self._cancelled):
            self._cancelled = True
            self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        self._timer.cancel()
        self._over = True
        if self._process != os.getpid():
            return
        lost = self.lost and self._why != ENDED
        if self._cancelled and self._task.uncancel() > self._cancelling:
            lost = False  # somebody else cancelled it too
        if self._why != ENDED:
            await _to_its_end(self._give_up(LAST_S if lost else self._timeout))
        if lost and (kind is None or (self._cancelled and kind is asyncio.CancelledError)):
            raise self.error() from error
        self.lose(ENDED)

    async def _give_up(self, timeout: float | None) -> None:  # noqa: ASYNC109
        await self._renewer.drop(self._id)
        with contextlib.suppress(Error):  # else its time ends it
            await self._holder._revoke(self._id, timeout)

    async def keys(self) -> list[bytes]:
        """The keys that are on it."""
        return await self._holder._keys_of(self.id, self._timeout)

    async def revoke(self) -> None:
        """Ends it now, and deletes its keys."""
        id = self.id
        await self._renewer.drop(id)
        await self._holder._revoke(id, self._timeout)
        self.lose(ENDED)


async def _to_its_end(work: Coroutine[None, None, None]) -> None:
    """Also if this task is cancelled meanwhile: others wait for what is given up here."""
    task = asyncio.ensure_future(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task], timeout=LAST_S)
        raise


class AsyncRenewer:
    """Renews the leases that an engine or a client holds in one loop, in a task that is there while
    one is held."""

    def __init__(self, all: dict[asyncio.AbstractEventLoop, AsyncRenewer],
                 loop: asyncio.AbstractEventLoop) -> None:
        self._all, self._loop = all, loop
        self._renewals = Renewals()
        self._changed = asyncio.Event()
        self._task = loop.create_task(self._run(), name="dengine-leases")
        all[loop] = self

    def hold(self, id: int, lease: AsyncLease) -> None:
        self._renewals.add(id, lease)
        self._changed.set()

    async def drop(self, id: int) -> None:
        """With the last one the task ends."""
        self._renewals.discard(id)
        if self._renewals.wait() is None and self._all.get(self._loop) is self:
            del self._all[self._loop]
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            wait = self._renewals.wait()
            if wait == 0:
                await self._renew()
            else:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(min(wait or LOOK_S, LOOK_S)):
                        await self._changed.wait()

    async def _renew(self) -> None:
        asked: dict[int, Any] = self._renewals.due()
        if not asked:
            self._renewals.failed()
            return
        sent = now()
        holder = next(iter(asked.values()))._holder
        try:
            gone = await holder._renew(asked.keys(), time_for(asked.values()))
        except ClosedError as error:
            for lease in asked.values():
                lease.lose(str(error))
            self._renewals.failed()
        except Exception as error:  # the next attempt may fare better
            log.warning("%d leases were not renewed: %s", len(asked), error)
            self._renewals.failed()
        else:
            self._renewals.confirm(asked, gone, sent)
        for lease in asked.values():
            if lease.lost:
                lease._look()
