"""Leases for asyncio, which tasks renew. Their rules are in state.py."""

from __future__ import annotations

import asyncio
import contextlib
import os
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import TYPE_CHECKING, Self

from dengine._api.backend._async import AsyncBackend
from dengine._api.leases.requests import retry_release, send_renewal
from dengine._api.leases.state import (
    ALREADY_USED,
    ENDED,
    RECHECK_S,
    REVOKE_TIMEOUT_S,
    BaseLease,
    Renewals,
    ended_block,
    now,
)
from dengine._model.arguments import Duration
from dengine._model.types import public
from dengine.errors import Error


class AsyncLeaseBackend(AsyncBackend):
    """Adds what AsyncBackend cannot name without an import cycle. It is a base of AsyncDatabase."""

    _renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer]

    @abstractmethod
    def lease(self, ttl: Duration = 10) -> AsyncLease: ...


@public
class AsyncLease(BaseLease):
    """A lease whose keys are deleted when its holder exits or dies. Returned by `lease`.

        async with client.lease(10) as lease:
            await client.put(key, value, lease=lease)

    A background task renews it. Leaving the block revokes it and deletes its keys. If it cannot be
    renewed in time, the block is cancelled and LeaseLostError is raised instead of CancelledError.
    """

    if TYPE_CHECKING:  # see `public`
        _backend: AsyncLeaseBackend

    def __init__(self, backend: AsyncLeaseBackend, ttl: Duration, timeout: float | None) -> None:
        super().__init__(ttl, timeout)
        self._backend = backend
        self._cancelled = False  # this lease has cancelled the block
        self._timer: asyncio.Handle | None = None

    async def keys(self) -> list[bytes]:
        """Return the keys that are attached to the lease."""
        return await self._backend._keys_of(self.id, self._timeout)

    async def revoke(self) -> None:
        """End the lease now and delete its keys."""
        id = self.id
        await self._current_renewer().drop(id)
        await self._backend._revoke(id, self._timeout)
        self._lose(ENDED)

    async def __aenter__(self) -> Self:
        return await self._enter(self._backend._grant)

    async def _enter(self, grant: Callable[[float, float | None], Awaitable[int]]) -> Self:
        if self._id:
            raise RuntimeError(ALREADY_USED)
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._loop = asyncio.get_running_loop()
        self._cancelling = task.cancelling()  # cancellations that were already pending
        sent = now()
        self._begin(await grant(self.ttl, self._timeout), sent)
        self._current_renewer().hold(self._id, self)
        self._timer = self._loop.call_soon(self._check_lost)  # it may already be lost
        return self

    def _current_renewer(self) -> AsyncRenewer:
        return self._backend._renewers.get(self._loop) or AsyncRenewer(
            self._backend._renewers, self._loop
        )

    def _check_lost(self) -> None:
        """Cancel the block if the lease is lost; otherwise schedule the next check."""
        left = self.remaining
        if left:
            self._timer = self._loop.call_later(min(left, RECHECK_S), self._check_lost)
        elif self._why != ENDED and not (self._exiting or self._cancelled):
            self._cancelled = True
            self._task.cancel()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._block = ended_block
        if self._timer is not None:
            self._timer.cancel()
        if self._process != os.getpid():
            return
        lost = self.lost and self._why != ENDED
        if self._cancelled and self._task.uncancel() > self._cancelling:
            lost = False  # the task was also cancelled from outside
        if self._why != ENDED:
            # The lease is marked first, as this task may be cancelled during the release.
            self._lose(ENDED)
            await _shielded(self._release(lost))
        if lost and (kind is None or (self._cancelled and kind is asyncio.CancelledError)):
            raise self._lost_error() from error

    async def _release(self, lost: bool) -> None:
        await self._current_renewer().drop(self._id)
        try:
            await self._backend._revoke(self._id, REVOKE_TIMEOUT_S if lost else self._timeout)
        except Error as error:
            if not lost:
                await self._current_renewer().release_later(self._id, self, error)


async def _shielded(work: Coroutine[None, None, None]) -> None:
    """Finish `work` even if this task is cancelled, since others may be waiting for the release."""
    task = asyncio.ensure_future(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task], timeout=REVOKE_TIMEOUT_S)
        raise


class AsyncRenewer:
    """Renews one backend's leases in one event loop, in a task that runs while any is held.

    Each renewal gets a further task, so that a slow one does not delay the next.
    """

    def __init__(
        self,
        renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        # These are the backend's renewers. This one is among them while its task runs.
        self._renewers = renewers
        self._loop = loop
        self.renewals: Renewals[AsyncLease] = Renewals()
        self._changed = asyncio.Event()
        self._wakes_at = 0.0
        self._tasks: set[asyncio.Task[None]] = set()
        self._start(self._run())
        renewers[loop] = self

    def _start(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.add(task := self._loop.create_task(work, name="dengine-leases"))
        task.add_done_callback(self._tasks.discard)

    def hold(self, id: int, lease: AsyncLease) -> None:
        self.renewals.add(id, lease)
        if lease._renewal_due_at() < self._wakes_at:
            self._changed.set()

    async def drop(self, id: int) -> None:
        """Stop renewing a lease. The tasks end with the last one."""
        self.renewals.discard(id)
        if not self.renewals and self._tasks:
            self._unregister()
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)

    def _unregister(self) -> None:
        if self._renewers.get(self._loop) is self:
            del self._renewers[self._loop]

    async def release_later(self, id: int, lease: AsyncLease, error: Error) -> None:
        self.renewals.release_later(id, lease, error)
        self._changed.set()
        await self.drop(id)

    async def _run(self) -> None:
        try:
            # Yield once, because an eager task starts before the first lease is added.
            await asyncio.sleep(0)
            while (wait := self.renewals.wait()) is not None:
                self._changed.clear()
                self._wakes_at = now() + min(wait, RECHECK_S)
                if wait == 0:
                    await self._work()
                else:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(min(wait, RECHECK_S)):
                            await self._changed.wait()
        finally:
            self._unregister()

    async def _work(self) -> None:
        if due := self.renewals.due():
            self._start(self._renew(due, *self.renewals.begin(due)))
        else:
            await retry_release(self.renewals)

    async def _renew(self, due: dict[int, AsyncLease], sent: float, seconds: float) -> None:
        await send_renewal(self.renewals, due, sent, seconds)
        self._changed.set()
        for lease in due.values():
            if lease.lost:
                lease._check_lost()
