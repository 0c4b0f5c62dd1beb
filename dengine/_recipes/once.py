"""Computing a stored value in one process of many, for `once` and `Cache.memoize`.

A caller that finds no value takes a lock and looks again. The lock saves repeated work, but nothing
depends on it: a caller that has lost it still finishes. A blocking function is never called from a
coroutine, which would turn its StopIteration into RuntimeError.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from inspect import iscoroutine
from typing import Any

from dengine._recipes.blocking import resolve, run_blocking
from dengine._recipes.latest import latest
from dengine._values.codecs import Codec
from dengine.errors import ConflictError, Error, LeaseLostError, RequestError

_held: ContextVar[tuple[list[object], ...]] = ContextVar("held", default=())


def is_async(store: object) -> bool:
    """Return whether the calls of a store or client must be awaited."""
    return hasattr(store, "__aenter__")


def once(store: Any, name: str, function: Callable[[], Any], codec: Codec, ttl: Any) -> Any:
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
    store: Any, name: str, function: Callable[[], Any], codec: Codec, ttl: Any
) -> Any:
    async def run(_: object) -> Any:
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
    return f"{name}/once"


async def _keep(store: Any, name: str, data: bytes) -> bytes:
    try:
        await resolve(store.put(name, data, if_revision=0))
    except ConflictError:  # we lost the lock, and its next holder finished first
        return await resolve(latest(store).get(name)) or data
    return data


def not_async(result: Any) -> Any:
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

    def __init__(self, store: Any, name: str, ttl: Any) -> None:
        self.store, self.name, self.ttl = store, name, ttl
        self.lock: Any = None
        self.held: list[object] = [id(store), name]

    def take(self) -> Any:
        _note_held(self.held)
        self.lock = self.store.lock(self.name, self.ttl)
        try:
            return self.lock.__enter__()
        except Error:  # it has tried to release its lease, and another attempt would wait again
            self.lock = None
            raise

    def end(self) -> None:
        self.held.clear()
        if self.lock is not None:
            with suppress(LeaseLostError):
                self.lock._release()
            self.lock = None


async def exclusively(
    store: Any, name: str, run: Callable[[Any], Coroutine[Any, Any, Any]], ttl: Any
) -> Any:
    """Await `run(lock)` in another task, as losing an async lock cancels the one that holds it."""
    import asyncio  # imported here so that a blocking client never loads it

    with ExitStack() as stack:
        _note_held(held := [id(store), name])
        stack.callback(held.clear)
        with suppress(LeaseLostError):
            async with store.lock(name, ttl) as lock:
                task = asyncio.create_task(run(lock))
                stack.callback(task.cancel)
                await asyncio.wait([task])
        return await task


def is_held(store: Any, name: str) -> bool:
    """Return whether a computation that has called this one holds the lock."""
    return [id(store), name] in _held.get()


def _note_held(held: list[object]) -> None:
    """Note a lock until the list is cleared, which also reaches tasks that copied the context."""
    if held in _held.get():
        raise RequestError("the function asks for its own result, so it would wait forever")
    _held.set((*filter(None, _held.get()), held))
