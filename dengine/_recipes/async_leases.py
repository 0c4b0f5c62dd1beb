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

from dengine._recipes.leases import (
    ENDED,
    EXTRA_S,
    LAST_S,
    LOOK_S,
    RENEWED,
    Held,
    Renewals,
    log,
    now,
    time_for,
    to_verify,
)
from dengine.errors import ClosedError, Error


class AsyncHolder(Protocol):
    """An engine or a client: what it asks of the nodes. `timeout`: None: its own."""

    _renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer]

    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]: ...

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[Collection[int]]:
        """Those that have ended."""

    def _revoke(self, id: int, timeout: float | None) -> Awaitable[bool]: ...

    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]: ...

    def _lock_entry(self, key: bytes, timeout: float) -> Awaitable[Any]: ...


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
        self._renewer = self._current_renewer()
        self._renewer.hold(self._id, self)
        self._timer = self._loop.call_soon(self._look)  # it may be too late already
        return self

    def _current_renewer(self) -> AsyncRenewer:
        return self._holder._renewers.get(self._loop) or AsyncRenewer(self._holder._renewers,
                                                                      self._loop)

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
        self._over = self.leaving = True
        self._timer.cancel()
        if self._process != os.getpid():
            return
        lost = self.lost and self._why != ENDED
        if self._cancelled and self._task.uncancel() > self._cancelling:
            lost = False  # somebody else cancelled it too
        if self._why != ENDED:
            await _to_its_end(self._give_up(lost))
        if lost and (kind is None or (self._cancelled and kind is asyncio.CancelledError)):
            raise self.error() from error
        self.lose(ENDED)

    async def _give_up(self, lost: bool) -> None:
        await self._renewer.drop(self._id)
        try:
            await self._holder._revoke(self._id, LAST_S if lost else self._timeout)
        except Error as error:
            if not lost:
                await self._current_renewer().release_later(self._id, self, error)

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
        self._wakes_at = 0.0
        self._task = loop.create_task(self._run(), name="dengine-leases")
        all[loop] = self

    def hold(self, id: int, lease: AsyncLease) -> None:
        self._renewals.add(id, lease)
        if lease.sent + RENEWED * lease.ttl < self._wakes_at:
            self._changed.set()

    async def drop(self, id: int) -> None:
        """With the last one the task ends."""
        self._renewals.discard(id)
        if not self._renewals and self._all.get(self._loop) is self:
            del self._all[self._loop]
            self._task.cancel()
            await asyncio.wait([self._task])

    async def release_later(self, id: int, lease: AsyncLease, error: Error) -> None:
        self._renewals.release_later(id, lease, error)
        self._changed.set()
        await self.drop(id)

    async def _run(self) -> None:
        try:
            while (wait := self._renewals.wait()) is not None:
                self._changed.clear()
                self._wakes_at = now() + min(wait, LOOK_S)
                if wait == 0:
                    await self._renew()
                else:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(min(wait, LOOK_S)):
                            await self._changed.wait()
        finally:
            if self._all.get(self._loop) is self:
                del self._all[self._loop]

    async def _release(self) -> None:
        if (found := self._renewals.next_release()) is None:
            self._renewals.failed()
            return
        id, lease = found
        try:
            await lease._holder._revoke(id, EXTRA_S)
        except Exception as error:
            self._renewals.released(id, error)
        else:
            self._renewals.released(id, None)

    async def _renew(self) -> None:
        asked: dict[int, Any] = self._renewals.due()
        if not asked:
            await self._release()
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
            with contextlib.suppress(Error):
                for lease in to_verify(asked.values()):
                    if self._renewals.wait() == 0:  # renewals come first
                        break
                    lease.verify(await holder._lock_entry(lease.lock[0], EXTRA_S))
        for lease in asked.values():
            if lease.lost:
                lease._look()
