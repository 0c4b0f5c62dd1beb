"""The thread pool behind a server's `asyncio.to_thread`."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import ParamSpec, TypeVar

from dengine._system.threads import require_thread_memory

P = ParamSpec("P")
T = TypeVar("T")


class Executor(ThreadPoolExecutor):
    """Does not grow at a memory limit, where starting a thread could block the loop."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if not self._threads:
            require_thread_memory()
        return super().submit(fn, *args, **kwargs)

    def _adjust_thread_count(self) -> None:
        """Called by `submit` once the work is queued. There is no public hook for this."""
        if not self._threads:
            super()._adjust_thread_count()
            return
        # If no thread can be started, an existing one will do the work.
        with suppress(RuntimeError):
            require_thread_memory()
            super()._adjust_thread_count()
