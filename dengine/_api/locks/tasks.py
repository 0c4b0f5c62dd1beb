"""Locks and leader election for asyncio. The protocol itself is BaseLock, in __init__.py."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from types import TracebackType
from typing import TYPE_CHECKING, Self, TypeVar

from dengine._api.leases.tasks import AsyncLease, AsyncLeaseBackend
from dengine._api.locks import (
    IN_USE,
    INTERRUPTIONS,
    LEADERSHIP_LOST,
    RETRY_DELAY_S,
    BaseLock,
    call_main,
    consists_of,
    log,
)
from dengine._model.arguments import Duration
from dengine._model.interrupts import ignoring_watch_timeout
from dengine._model.types import Bytes, public
from dengine._system.clock import monotonic
from dengine.errors import LeaseLostError

T = TypeVar("T")


@public
class AsyncLock(BaseLock[asyncio.Event]):
    """A fair distributed lock, held for the duration of an `async with` block. Returned by `lock`.

        async with engine.lock("name") as lock:
            await engine.put(key, value, fence=lock)

    `token` is the fencing token, which grows with each holder. If the lock's lease cannot be
    renewed in time, another holder may take over. The block is then cancelled, and LeaseLostError
    is raised instead of CancelledError.
    """

    if TYPE_CHECKING:  # see `public`
        _backend: AsyncLeaseBackend
        _lease: AsyncLease

    _statement = "async with"

    def __init__(
        self,
        backend: AsyncLeaseBackend,
        name: Bytes,
        ttl: Duration,
        timeout: float | None,
        label: str = "",
    ) -> None:
        super().__init__(backend, name, ttl, timeout, label)
        self._in_use = False

    async def __aenter__(self) -> Self:
        if self._in_use:
            raise RuntimeError(IN_USE)
        self._in_use = True
        try:
            await self._acquire()
        except BaseException:
            self._in_use = False
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self._lease.__aexit__(kind, error, trace)
        except LeaseLostError:
            raise self._name.lost_error(self._lease.why) from error
        finally:
            self._in_use = False

    async def _wait_with_lease(self, end: float) -> None:
        try:
            await self._lease._enter(self._grant)
            await self._wait(end, asyncio.Event, asyncio.get_running_loop())
        except BaseException as error:
            await self._lease.__aexit__(type(error), error, error.__traceback__)
            raise

    async def _wait_for_event(self, event: asyncio.Event, end: float) -> None:
        try:
            async with asyncio.timeout(None if self._timeout is None else end - monotonic()):
                await event.wait()
        except TimeoutError:
            raise self._name.timeout_error() from None

    async def _next_event(self, key: bytes, since: int, seconds: float) -> None:
        async with aclosing(self._backend._watch_key(key, since, seconds)) as watch:
            with ignoring_watch_timeout(StopAsyncIteration):
                await watch.__anext__()

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


async def lead(new_lock: Callable[[], AsyncLock], main: Callable[..., Awaitable[T]]) -> T:
    """Await `main` while holding the lock, and campaign again if it is lost. See `Engine.lead`."""
    lock = None
    while True:
        own_error = False
        lock = new_lock()._campaign(lock)
        try:
            async with lock:
                try:
                    return await call_main(main, lock)
                except Exception as error:
                    own_error = await lock._is_own_error(error)
                    raise
        except Exception as error:
            if own_error or not consists_of(error, INTERRUPTIONS):
                raise
            log.warning(LEADERSHIP_LOST, error)
            await asyncio.sleep(RETRY_DELAY_S)
