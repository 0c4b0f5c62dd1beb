"""A worker process (see workers.py) that embeds an Engine and generates load with asyncio tasks.

python -m benchmarks.harness.engine_node CONFIG
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from itertools import cycle

import uvloop

import dengine
from benchmarks.harness.load import Load
from benchmarks.harness.sample import Sample
from dengine.errors import Error

TIMED_EVERY = 8  # reading the clock for every call would slow the node's interpreter
PRELOAD_BATCH = 1000


class Table(dengine.Machine):
    """A replicated dict, the counterpart of PySyncObj's ReplDict."""

    def __init__(self) -> None:
        self.rows: dict[str, str] = {}

    @dengine.command
    def put(self, key: str, value: str) -> None:
        self.rows[key] = value

    def save(self) -> bytes:
        return json.dumps(self.rows).encode()

    def load(self, data: bytes) -> None:
        self.rows = json.loads(data)


async def closed_loop(call: Callable[[str], Awaitable[object]], load: Load) -> Sample:
    """Run `load.clients` tasks, each of which awaits one call after another on its own keys."""
    latencies: list[int] = []
    keys, clock = load.keys, time.perf_counter_ns

    async def client(number: int) -> int:
        # Counting from `number` spreads the timed calls over the node's batches.
        for calls, key in enumerate(cycle(keys[number :: load.clients] or keys), number):
            if calls % TIMED_EVERY:
                await call(key)
                continue
            sent = clock()
            if sent > deadline and latencies:
                break
            await call(key)
            latencies.append(clock() - sent)
        return calls - number

    started = clock()
    deadline = started + load.seconds * 1e9
    counts = await asyncio.gather(*(client(i) for i in range(load.clients)))
    return Sample.of(latencies, (clock() - started) / 1e9, sum(counts))


async def run(engine: dengine.Engine, load: Load) -> Sample:
    """Run one round."""
    keys, value, text = load.keys, load.value, load.value.decode()
    if engine.get_eventual(keys[-1]) is None:
        for at in range(0, len(keys), PRELOAD_BATCH):
            await asyncio.gather(*(engine.put(key, value) for key in keys[at : at + PRELOAD_BATCH]))
    gc.collect()
    gc.freeze()  # a full collection would pause the node's thread too
    command = engine.machine("table").put
    calls: dict[str, Callable[[str], Awaitable[object]]] = {
        "put": lambda key: engine.put(key, value),
        "get": lambda key: engine.get(key, consistency="linearizable"),
        "command": lambda key: command(key, text),
    }
    return await closed_loop(calls[load.operation], load)


async def main() -> None:
    async with dengine.Engine.open(sys.argv[1], machines={"table": Table()}) as engine:
        print(json.dumps({"leader": await engine.wait_leader()}), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            try:
                response = {"sample": asdict(await run(engine, Load(**json.loads(line))))}
            except Error as error:
                response = {"error": repr(error)}
            print(json.dumps({"leader": await engine.wait_leader(), **response}), flush=True)


if __name__ == "__main__":
    uvloop.run(main())
