"""A blocking wrapper around `AsyncClient`, so that the tests of `Client` can run against it."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any

import uvloop

from dengine import AsyncClient

RUNS: dict[str, Callable[[Coroutine[Any, Any, Any]], Any]] = {
    "asyncio": asyncio.run,
    "uvloop": uvloop.run,
}


class Awaited:
    """Runs each call to completion in a new event loop."""

    run = staticmethod(asyncio.run)

    def __init__(self, endpoints: str | Sequence[str], timeout: float = 6.0) -> None:
        self.__dict__["client"] = AsyncClient(endpoints, timeout)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.client, name)
        if not inspect.ismethod(found) or name.startswith("_"):
            return found

        def call(*arguments: Any, **named: Any) -> Any:
            async def main() -> Any:
                answer = found(*arguments, **named)
                if isinstance(answer, AsyncIterator):
                    return iter([item async for item in answer])
                return await answer

            return self.run(main())

        return call

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.client, name, value)

    def __enter__(self) -> "Awaited":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
