"""Linearizable gets of an AsyncClient on three servers, against two clients of one Redis.

Each task reads one random key after another. All tasks share one client, and run on uvloop.
"""

import asyncio
import os
import random
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack
from functools import partial
from itertools import cycle

import uvloop

from benchmarks.harness import program
from benchmarks.harness.load import HOST
from benchmarks.harness.pool import AsyncCalls
from benchmarks.harness.servers import Dengine
from benchmarks.local.processes import open_async_client
from benchmarks.rivals import redis
from benchmarks.rivals.names import GLIDE, REDIS_PY

MAX_TASKS = 100
WORKLOADS = {  # the tasks, and the bytes of a value
    "get, 1 task": (1, 256),
    "get, 100 tasks": (MAX_TASKS, 256),
    "get of 32 kB, 100 tasks": (MAX_TASKS, 32_000),
}
DRAWN = 10_000  # random keys, which are then repeated
OpenClient = Callable[[bytes], AbstractAsyncContextManager[AsyncCalls]]  # given the value to put


async def rate(
    client: AsyncCalls, keys: list[bytes], value: bytes, tasks: int, seconds: float
) -> float:
    """Return the gets per second of all tasks together."""
    get = client["get"]
    chosen = cycle(random.choices(keys, k=DRAWN))
    began = time.perf_counter()

    async def read() -> int:
        done = 0
        while not done or time.perf_counter() - began < seconds:
            if await get(next(chosen)) != value:
                raise RuntimeError("a get returned a wrong value")
            done += 1
        return done

    counts = await asyncio.gather(*(read() for _ in range(tasks)))
    return sum(counts) / (time.perf_counter() - began)


def compare(
    options: Namespace, runner: asyncio.Runner, label: str, systems: dict[str, OpenClient]
) -> dict[str, list[float]]:
    tasks, size = WORKLOADS[label]
    keys = [b"user/%011d" % i for i in range(options.keys)]
    value = os.urandom(size)
    stack = AsyncExitStack()

    async def connect_and_fill(open_client: OpenClient) -> AsyncCalls:
        client = await stack.enter_async_context(open_client(value))
        for key in keys:
            await client["put"](key)
        return client

    def measure(client: AsyncCalls) -> float:
        return runner.run(rate(client, keys, value, tasks, options.seconds))

    try:
        clients = {name: runner.run(connect_and_fill(each)) for name, each in systems.items()}
        rates = {name: partial(measure, client) for name, client in clients.items()}
        return program.warm_in_turns(label, options.rounds, rates)
    finally:
        runner.run(stack.aclose())


def main() -> None:
    options = program.argument_parser(__doc__, rounds=11, seconds=0.3, keys=500).parse_args()
    versions = redis.versions()
    with program.scratch(options) as directory, ExitStack() as stack:
        cluster = stack.enter_context(Dengine(directory / "dengine"))
        systems: dict[str, OpenClient] = {"dengine": partial(open_async_client, cluster.url())}
        if versions:
            port, _ = stack.enter_context(redis.running(directory / "redis"))
            if "valkey-glide" in versions:
                systems[GLIDE] = partial(redis.open_async_glide, port=port)
            if "redis-py" in versions:
                systems[REDIS_PY] = partial(
                    redis.open_async_client, host=HOST, port=port, max_connections=MAX_TASKS
                )
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        results = {
            f"tasks: {label}": compare(options, runner, label, systems) for label in WORKLOADS
        }
    program.print_ratios("Gets of all tasks together", results, lambda _: "/s")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
