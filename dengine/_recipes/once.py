"""Computing a stored value in one process of many, for `once` and `Cache.memoize`.

A caller that finds no value takes a lock and looks again. The lock saves repeated work, but nothing
depends on it: a caller that has lost it still finishes.
"""
from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from inspect import iscoroutine
from typing import Any

from dengine._model.codecs import Codec
from dengine._recipes.blocking import resolve
from dengine.errors import ConflictError, LeaseLostError, RequestError

_held: ContextVar[tuple[list[object], ...]] = ContextVar("held", default=())


def is_async(store: object) -> bool:
    """Return whether the calls of a store or client must be awaited."""
    return hasattr(store, "__aenter__")


async def once(store: Any, name: str, function: Callable[[], Any], codec: Codec, ttl: Any) -> Any:
    """Return the value at the key `name`, after storing the result of `function` if it has none."""
    async def run() -> bytes:
        data: bytes | None = await resolve(store.get(name))
        if data is None:
            data = codec.encode(name, await call(store, function))
            try:
                await resolve(store.put(name, data, if_revision=0))
            except ConflictError:  # we lost the lock, and its next holder finished first
                data = await resolve(store.get(name)) or data
        return data

    if not isinstance(name, str):
        raise TypeError(f"the name must be a str, not {type(name).__name__}")
    data = await resolve(store.get(name))
    if data is None:
        data = await exclusively(store, f"{name}/once", run, ttl)
    return codec.decode(name, data)


async def call(store: object, function: Callable[[], Any]) -> Any:
    """Return the result of a user's function, which may be async only if the store is."""
    result = function()
    if is_async(store):
        return await resolve(result)
    if iscoroutine(result):
        result.close()
        raise RequestError("the function is async, but the store is blocking; use an Engine or "
                           "an AsyncClient")
    return result


async def exclusively(store: Any, name: str, run: Callable[[], Coroutine[Any, Any, Any]],
                      ttl: Any) -> Any:
    """Await `run()` under the lock `name`. It runs to its end even if the lock is lost."""
    held: list[object] = [id(store), name]
    if held in _held.get():
        raise RequestError("the function asks for its own result, so it would wait forever")
    token = _held.set((*_held.get(), held))
    try:
        if is_async(store):
            return await _in_task(store.lock(name, ttl), run)
        lock = store.lock(name, ttl).__enter__()
        try:
            return await run()
        finally:
            with suppress(LeaseLostError):
                lock.__exit__(None, None, None)
    finally:
        held.clear()  # tasks that the function started have a copy of the context
        _held.reset(token)


async def _in_task(lock: Any, run: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    """Use another task, because losing an async lock cancels the one that holds it."""
    import asyncio  # imported here so that a blocking client never loads it

    with ExitStack() as stack:
        with suppress(LeaseLostError):
            async with lock:
                task = asyncio.create_task(run())
                stack.callback(task.cancel)
                await asyncio.wait([task])
        return await task
