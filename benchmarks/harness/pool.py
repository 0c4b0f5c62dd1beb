"""Runs the same load in several processes, each with its own handle on every store."""

import asyncio
import multiprocessing
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
)
from itertools import cycle
from pathlib import Path
from typing import Any, Self

from benchmarks.harness.program import ROOT
from benchmarks.rivals.stores import Loops

CALLS = 100_000  # random keys per process, which are then repeated
BLOCK = 100  # calls between two readings of the clock
Open = Callable[[], AbstractContextManager[Loops]]
AsyncCalls = dict[str, Callable[[bytes], Awaitable[object]]]  # "get" and "put"
OpenAsync = Callable[[], AbstractAsyncContextManager[AsyncCalls]]

# The state of a worker process.
_opened: dict[str, Loops] = {}
_handles = ExitStack()


class Pool:
    """Worker processes that use the dengine in `tree`. Arguments must be picklable."""

    def __init__(
        self, processes: int, keys: Sequence[Any], tree: Path = ROOT, block: int = BLOCK
    ) -> None:
        context = multiprocessing.get_context("spawn")
        self.workers = [ProcessPoolExecutor(1, context) for _ in range(processes)]
        self.keys = keys
        self.block = block
        sys.path.insert(0, str(tree))  # a worker inherits the path when its first call starts it
        try:
            self.run(processes, _close)
        finally:
            del sys.path[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self.workers:
            worker.shutdown()

    @contextmanager
    def opened(self, systems: dict[str, Open], warm_keys: int) -> Iterator[None]:
        """Open each system in all workers, write all keys once, and read `warm_keys` everywhere."""
        try:
            for name, open_ in systems.items():
                for worker in self.workers:
                    worker.submit(_open, name, open_).result()
                self.run(1, _call, name, "put", self.keys)
                self.run(len(self.workers), _call, name, "get", self.keys[:warm_keys])
            yield
        finally:
            self.run(len(self.workers), _close)

    def rate(self, processes: int, name: str, load: str, seconds: float) -> float:
        """Return the total calls per second of the load "get" or "put"."""
        return sum(self.run(processes, _rate, name, load, self.keys, seconds, self.block))

    def async_rate(self, open_: OpenAsync, tasks: int, load: str, seconds: float) -> float:
        """Return the total calls per second of many tasks in one process."""
        return sum(self.run(1, _async_rate, open_, tasks, load, self.keys, seconds))

    def run(self, processes: int, function: Callable[..., Any], *arguments: Any) -> list[Any]:
        futures = [worker.submit(function, *arguments) for worker in self.workers[:processes]]
        return [future.result() for future in futures]


def _open(name: str, open_: Open) -> None:
    _opened[name] = _handles.enter_context(open_())


def _close() -> None:
    _opened.clear()
    _handles.close()


def _call(name: str, load: str, keys: Sequence[Any]) -> None:
    getattr(_opened[name], load)(keys)


def _rate(name: str, load: str, keys: Sequence[Any], seconds: float, block: int) -> float:
    loops, chosen = _opened[name], random.choices(keys, k=CALLS)
    loop = getattr(loops, load)
    blocks = cycle([chosen[i : i + block] for i in range(0, CALLS, block)])
    calls, started = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - started) < seconds or not calls:
        loop(next(blocks))
        calls += block
    return calls / elapsed


def _async_rate(
    open_: OpenAsync, tasks: int, load: str, keys: Sequence[Any], seconds: float
) -> float:
    chosen = cycle(random.choices(keys, k=CALLS))

    async def work(call: Callable[[bytes], Awaitable[object]], until: float) -> int:
        calls = 0
        while time.perf_counter() < until or not calls:
            await call(next(chosen))
            calls += 1
        return calls

    async def main() -> float:
        async with open_() as calls:
            await asyncio.gather(*(work(calls[load], 0) for _ in range(tasks)))  # connects
            started = time.perf_counter()
            done = await asyncio.gather(
                *(work(calls[load], started + seconds) for _ in range(tasks))
            )
            return sum(done) / (time.perf_counter() - started)

    return asyncio.run(main())
