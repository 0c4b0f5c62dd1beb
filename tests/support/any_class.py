"""Helpers for tests that are written once, as coroutines, for the blocking and async classes."""

import contextlib
import inspect
from collections.abc import AsyncIterator
from typing import Any


def is_async(db: object) -> bool:
    return hasattr(db, "__aenter__")


async def done(result: Any) -> Any:
    """Return the result of a blocking call, or await that of an async one."""
    try:
        return await result if inspect.isawaitable(result) else result
    finally:
        del result  # a future would form a cycle with its exception and this frame


def using(manager: Any) -> Any:
    """Make any context manager usable with `async with`."""
    return manager if is_async(manager) else _entered(manager)


@contextlib.asynccontextmanager
async def _entered(manager: Any) -> AsyncIterator[Any]:
    with manager as value:
        yield value


async def rows_of(rows: Any) -> list[Any]:
    return [row async for row in rows] if hasattr(rows, "__aiter__") else list(rows)
