"""Computing a stored value in one process of many, for `once` and `Cache.memoize`.

A caller that finds no value takes a lock and looks again. The lock saves repeated work, but nothing
depends on it: a caller that has lost it still finishes. A blocking function is never called from a
coroutine, which would turn its StopIteration into RuntimeError.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from inspect import iscoroutine
from typing import TYPE_CHECKING, Any, TypeVar

from dengine import _later as later
from dengine._api.blocking import resolve, run_blocking
from dengine._api.latest import latest
from dengine._model.arguments import Duration
from dengine._model.names import ONCE
from dengine._values.codecs import Codec
from dengine.errors import ConflictError, Error, LeaseLostError, RequestError

if TYPE_CHECKING:
    from dengine._api.locks import Lock
    from dengine._api.locks.tasks import AsyncLock
    from dengine._api.stores._async import AsyncStoreLike
    from dengine._api.stores._sync import StoreLike

T = TypeVar("T")
LockId = tuple[int, str]  # the `id` of a store, and the name of a lock
_held: ContextVar[tuple[Hold, ...]] = ContextVar("held", default=())


def is_async(store: object) -> bool:
    """Return whether the calls of a store or client must be awaited."""
    return hasattr(store, "__aenter__")


def once(
    store: StoreLike, name: str, function: Callable[[], object], codec: Codec, ttl: Duration
) -> Any:
    """Return the value at the key `name`, after storing the result of `function` if it has none."""
    lock = _lock_name(name)
    if (data := latest(store).get(name)) is None:
        turn = Turn(store, lock, ttl)
        try:
            turn.take()
            if (data := latest(store).get(name)) is None:
                data = run_blocking(_keep(store, name, codec.encode(name, not_async(function()))))
            turn.end()
        finally:
            turn.end()
    return codec.decode(name, data)


async def once_async(
    store: AsyncStoreLike,
    name: str,
    function: Callable[[], Awaitable[object]],
    codec: Codec,
    ttl: Duration,
) -> Any:
    async def run(_: AsyncLock) -> bytes:
        if (data := await latest(store).get(name)) is None:
            data = await _keep(store, name, codec.encode(name, await resolve(function())))
        return data

    lock = _lock_name(name)
    if (data := await latest(store).get(name)) is None:
        data = await exclusively(store, lock, run, ttl)
    return codec.decode(name, data)


def _lock_name(name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the name must be a str, not {type(name).__name__}")
    return name + ONCE


async def _keep(store: StoreLike | AsyncStoreLike, name: str, data: bytes) -> bytes:
    try:
        await resolve(store.put(name, data, if_revision=0))
    except ConflictError:  # we lost the lock, and its next holder finished first
        return await resolve(latest(store).get(name)) or data
    return data


def not_async(result: T) -> T:
    """Return the result of a function that was given to a blocking store."""
    if iscoroutine(result):
        result.close()
        raise RequestError(
            "the function is async, but the store is blocking; use an Engine or an AsyncClient"
        )
    return result


class Turn:
    """Holds the lock `name` of a blocking store, and ignores its loss.

    Ctrl-C can make a `with` block skip its exit, and the lock would be renewed forever. So callers
    `end` a turn both in their `try` and in its `finally`, of which only one is interrupted.
    """

    def __init__(self, store: StoreLike, name: str, ttl: Duration) -> None:
        self.store = store
        self.name = name
        self.ttl = ttl
        self.lock: Lock | None = None
        self.hold = Hold(store, name)

    def take(self) -> Lock:
        self.hold.begin()
        self.lock = self.store.lock(self.name, self.ttl)
        try:
            return self.lock.__enter__()
        except Error:
            # The lock has already tried to release its lease. It is dropped, because another
            # attempt in `end` would wait again.
            self.lock = None
            raise

    def end(self) -> None:
        self.hold.end()
        if self.lock is not None:
            with suppress(LeaseLostError):
                self.lock._release()
            self.lock = None


async def exclusively(
    store: AsyncStoreLike,
    name: str,
    run: Callable[[AsyncLock], Coroutine[object, None, T]],
    ttl: Duration,
) -> T:
    """Await `run(lock)` in another task, as losing an async lock cancels the one that holds it."""
    with ExitStack() as stack:
        hold = Hold(store, name)
        hold.begin()
        stack.callback(hold.end)
        with suppress(LeaseLostError):
            async with store.lock(name, ttl) as lock:
                task = later.asyncio.create_task(run(lock))
                stack.callback(task.cancel)
                await later.asyncio.wait([task])
        try:
            return await task
        finally:
            # The task's exception refers to this frame, which would make a reference cycle.
            del task


class Hold:
    """Records in the context that a computation holds the lock `name`, or waits for it.

    Tasks copy the context, so a hold that has ended is marked as such instead of being removed.
    """

    def __init__(self, store: object, name: str) -> None:
        self.lock: LockId | None = (id(store), name)  # None once the hold has ended

    def begin(self) -> None:
        holds = [each for each in _held.get() if each.lock is not None]
        if self.lock in [each.lock for each in holds]:
            raise RequestError("the function asks for its own result, so it would wait forever")
        _held.set((*holds, self))

    def end(self) -> None:
        self.lock = None


def is_held(store: object, name: str) -> bool:
    """Return whether a computation that has called this one holds the lock."""
    return (id(store), name) in [each.lock for each in _held.get()]
