"""Locks for asyncio: what `dengine.locks` has, awaited. The body of an `async with` whose lock is
lost is cancelled.
"""
from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from types import TracebackType
from typing import Any, Protocol, Self, TypeVar

from dengine._model.types import Bytes
from dengine._recipes.async_leases import AsyncLease
from dengine._recipes.locks import (
    AGAIN_S,
    IN_USE,
    LOOK_S,
    ORPHAN,
    Name,
    Place,
    called,
    is_loss,
    log,
    owner,
    queued,
)
from dengine.errors import ConflictError, Error, LeaseLostError, RequestError, UnavailableError

T = TypeVar("T")


class Watched(Protocol):
    def __aiter__(self) -> AsyncIterator[Any]: ...
    def __anext__(self) -> Awaitable[Any]: ...
    async def aclose(self) -> None: ...


class AsyncHolder(Protocol):
    """An engine or a client."""

    def lease(self, ttl: float = 10) -> AsyncLease: ...
    def put(self, key: Bytes, value: Bytes, *, if_revision: int | None = None,
            lease: Any = None) -> Awaitable[int]: ...
    def delete(self, key: Bytes) -> Awaitable[bool]: ...
    def _place(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Awaitable[Place]: ...
    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watched: ...


class AsyncLock:
    """`async with engine.lock("name") as lock: await engine.put(key, value, fence=lock)`.

    `token` grows with each holder. Once its lease is not renewed in time somebody else may hold it:
    then the body is cancelled, and LeaseLostError raised in its place.
    """

    def __init__(self, holder: AsyncHolder, name: Bytes, ttl: float,
                 timeout: float | None) -> None:
        self._holder, self._name, self._timeout = holder, Name(name), timeout
        self._lease = holder.lease(ttl)
        self._used = False
        self.patient = False  # it waits for nodes, too, as long as it has to
        self.token = 0

    async def __aenter__(self) -> Self:
        if self._used:
            raise RuntimeError(IN_USE)
        self._used = True
        end = time.monotonic() + (float("inf") if self._timeout is None else self._timeout)
        try:
            while not await self._is_taken(end):
                pass
        except BaseException:
            self._used = False
            raise
        return self

    async def _is_taken(self, end: float) -> bool:
        """Waits with one lease. False: it has lost its place, and asks again."""
        self._lease = lease = self._holder.lease(self._lease.ttl)
        try:
            await lease.__aenter__()
            try:
                await self._wait(end)
            except BaseException as error:
                await lease.__aexit__(type(error), error, error.__traceback__)
                raise
        except LeaseLostError as error:
            log.warning("a place among those who wait for the lock %s is lost: %s", self._name,
                        error)
        except UnavailableError as error:
            if not self.patient:
                raise
            log.warning("nobody can be asked for the lock %s: %s", self._name, error)
        else:
            return True
        await asyncio.sleep(AGAIN_S)
        return False

    async def _wait(self, end: float) -> None:
        """Returns when it is its turn."""
        key = self._name.key(self._lease.id)
        self.token = await self._retrying(lambda: self._ask(key), end)
        turn = asyncio.Event()
        with queued((id(self._holder), self._name.raw, asyncio.get_running_loop()), self.token,
                    turn):
            try:
                async with asyncio.timeout(None if self._timeout is None
                                           else end - time.monotonic()):
                    await turn.wait()
            except TimeoutError:
                raise self._name.late() from None
            while (place := await self._retrying(self._look, end)).ahead:
                if place.orphan:
                    log.warning(ORPHAN, place.ahead)
                    await self._holder.delete(place.ahead)
                else:
                    await self._follow(place.ahead, place.revision, end)
        self._lease.check()  # this process may have stood still
        self._lease.lock = key, self.token

    async def _retrying(self, request: Callable[[], Awaitable[T]], end: float) -> T:
        while True:
            try:
                return await request()
            except UnavailableError:
                if self._lease.lost or time.monotonic() > end:
                    raise
                await asyncio.sleep(AGAIN_S)

    async def _look(self) -> Place:
        """Raises LeaseLostError. After the end of its lease an answer is worth nothing."""
        place = await self._holder._place(self._name.waiters, self._name.key(self._lease.id),
                                          self.token, max(0.1, self._lease.remaining))
        if place.ahead is None:
            raise LeaseLostError("its lease ended")
        return place

    async def _ask(self, key: bytes) -> int:
        """The revision at which its key was made."""
        try:
            return await self._holder.put(key, owner(), if_revision=0, lease=self._lease.id)
        except ConflictError as made:  # by an earlier attempt, whose outcome was unknown
            return made.revision

    async def _follow(self, key: bytes, since: int, end: float) -> None:
        """Returns when the key was changed, or after a while."""
        left = min(end - time.monotonic(), LOOK_S)
        if left <= 0:
            raise self._name.late()
        try:
            watch = self._holder._watch_key(key, since, left)
            try:
                with suppress(TimeoutError, StopAsyncIteration):
                    await watch.__anext__()
            finally:
                await watch.aclose()
        except RequestError:  # the node keeps no changes
            await asyncio.sleep(min(left, AGAIN_S))
        except UnavailableError:  # or has no watch to spare: the caller polls instead
            pass

    async def _is_first(self) -> bool:
        """Does the cluster say so?"""
        with suppress(Error):
            return not (await self._look()).ahead
        return False

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        try:
            await self._lease.__aexit__(kind, error, trace)
        except LeaseLostError:
            raise self._name.lost(self._lease.why) from error
        finally:
            self._used = False

    @property
    def name(self) -> bytes:
        return self._name.raw

    @property
    def lost(self) -> bool:
        """May somebody else hold it?"""
        return self._lease.lost

    def check(self) -> None:
        """Raises LeaseLostError."""
        if self.token == 0:
            raise RuntimeError("the lock is not held: use `async with`")
        if self.lost:
            raise self._name.lost(self._lease.why)

    @property
    def fence(self) -> tuple[bytes, int]:
        """Its name and its token: what `fence=` takes, also in another process. Raises
        LeaseLostError."""
        self.check()
        return self.name, self.token

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name}, token {self.token}, {self._lease!r}>"


async def lead(lock: Callable[[], AsyncLock], main: Callable[..., Awaitable[T]]) -> T:
    """Awaits main(lock), or main(), while this process has the lead, and gives what it returns.
    When the lead is lost main is cancelled, and this asks for the lead again."""
    while True:
        leads = False
        asked = lock()
        asked.patient = True
        try:
            async with asked as held:
                try:
                    return await called(main, held)
                except Exception as error:
                    leads = is_loss(error) and await held._is_first()
                    raise
        except Exception as error:
            if leads or not is_loss(error):  # it was another lease, which is main's business
                raise
            log.warning("the lead is lost, and asked for again: %s", error)
            await asyncio.sleep(AGAIN_S)
