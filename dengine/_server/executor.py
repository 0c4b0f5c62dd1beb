"""The thread pool behind a server's `asyncio.to_thread`."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from dengine._system.threads import require_thread_memory

P = ParamSpec("P")
T = TypeVar("T")


class Executor(ThreadPoolExecutor):
    """Refuses work at a memory limit, where starting a thread could block the loop."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        require_thread_memory()
        return super().submit(fn, *args, **kwargs)
