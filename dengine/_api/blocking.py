"""Lets a blocking class and its async twin share logic that is written once, as a coroutine.

The shared code awaits every call that may wait, through `resolve` if the call is a plain method in
one twin. In the blocking twin those calls block instead of suspending, so `run_blocking` finishes
the coroutine in a single step, without an event loop.
"""

from collections.abc import Awaitable, Coroutine
from typing import TypeVar

from dengine.errors import InvariantError

T = TypeVar("T")


def run_blocking(coroutine: Coroutine[object, None, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    coroutine.close()
    raise InvariantError("a blocking call tried to suspend; please report this as a bug in dengine")


async def resolve(result: Awaitable[T] | T) -> T:
    """Return the result of a call, awaiting it first if the call was async."""
    return await result if hasattr(result, "__await__") else result
