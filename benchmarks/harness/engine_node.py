"""One process of an embedded cluster, and the closed loop inside the one that leads.

    python benchmarks/embedded.py CONFIG own|current [machines]

opens an Engine, prints {"leader": id} and then answers each line of its input, a Load, with one
line: the leader, a Figure, and how many syncs and commits that took. It ends with its input. It
answers an empty line with its status and the end of its log, which it keeps beside CONFIG.
`clients` tasks await one call after the other on uvloop. What limits it: the tasks and the node's
own thread share one interpreter, so this is what an application with nothing else to do gets. A
lease read that need not wait does not yield either, so one task runs after the other. An eventual
read is a plain call, timed in batches.
"""

import asyncio
import ctypes
import gc
import json
import logging
import os
import struct
import sys
import threading
import time
from array import array
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any

import numpy
import uvloop

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.client import Load
from benchmarks.common import Figure
from dengine.errors import Error

BATCH = 1000            # plain calls between two looks at the clock
SAMPLE = 8              # of so many calls one is timed
TICK_NS = 1_000_000     # of an open loop
PRELOAD_BYTES = 8 << 20         # under way at once
LOG_LINES = 20
Call = Callable[[bytes], asyncio.Future[object]]


@dataclass
class Trace:
    """The errors of a loop by their words; of an open loop also the times of each call, in ns."""

    errors: Counter[str] = field(default_factory=Counter)
    due: "array[int]" = field(default_factory=lambda: array("q"))
    latencies: "array[int]" = field(default_factory=lambda: array("q"))


def table() -> "dengine.Machine":
    """The class is made only on demand, because older trees have no machines."""

    class Table(dengine.Machine):
        """What a put is, as a command of one's own."""

        def __init__(self) -> None:
            self.rows: dict[str, str] = {}

        @dengine.command
        def put(self, key: str, value: str) -> int:
            self.rows[key] = value
            return len(self.rows)

        def save(self) -> bytes:
            return json.dumps(self.rows).encode()

        def load(self, data: bytes) -> None:
            self.rows = json.loads(data)

    return Table()


async def closed_loop(call: Call, keys: list[bytes], clients: int, seconds: float,
                      trace: Trace) -> Figure:
    """`clients` tasks, each with its own share of the keys. One call of SAMPLE is timed: the load
    takes its time from the same interpreter as the node. A task ends at its first error."""
    latencies = array("Q")                      # nanoseconds
    clock = time.perf_counter_ns
    stopped = False
    made = [0] * clients

    def stop() -> None:
        nonlocal stopped
        stopped = True

    async def client(number: int) -> None:
        calls = 0
        for key in cycle(keys[number::clients] or keys):
            if calls % SAMPLE:
                await call(key)
            else:
                sent = clock()
                await call(key)
                latencies.append(clock() - sent)
            calls += 1
            if stopped:
                break
        made[number] = calls

    began = clock()
    timer = threading.Timer(seconds, stop)      # a lease read need not yield to the loop
    timer.start()
    ended = await asyncio.gather(*(client(i) for i in range(clients)), return_exceptions=True)
    trace.errors.update(repr(error) for error in ended if error)
    return Figure.of(latencies, (clock() - began) / 1e9, trace.errors.total(), requests=sum(made))


def plain_calls(call: Callable[[bytes], object], keys: list[bytes], seconds: float) -> Figure:
    """Calls in a loop; a latency is the mean of a batch, the loop's own cost included."""
    batch = (keys * (BATCH // len(keys) + 1))[:BATCH]
    latencies = array("Q")
    clock = time.perf_counter_ns
    began = clock()
    while clock() - began < seconds * 1e9:
        sent = clock()
        for key in batch:
            call(key)
        latencies.append((clock() - sent) // BATCH)
    spent = (clock() - began) / 1e9
    figure = Figure.of(latencies, spent)
    return Figure(figure.requests * BATCH, 0, spent, figure.p50_us, figure.p99_us, figure.max_us)


async def open_loop(call: Call, keys: list[bytes], rate: float, seconds: float,
                    trace: Trace) -> Figure:
    """Calls that begin when they are due, `rate` a second and a millisecond's at once, whatever
    became of the earlier ones. A latency counts from when the call was due."""
    latencies, dues = trace.latencies, trace.due
    clock = time.monotonic_ns
    loop = asyncio.get_running_loop()
    finished = loop.create_future()
    total = round(rate * seconds)
    made = tick = 0
    began = clock()

    def ended(due: int, future: asyncio.Future[object]) -> None:
        latencies.append(clock() - due)
        dues.append(due)
        if error := future.exception():
            trace.errors[repr(error)] += 1
        if len(latencies) == total:
            finished.set_result(None)

    def begin() -> None:
        """What has come due since it was called last."""
        nonlocal made, tick
        os.read(timer, 8)
        while made < total and clock() >= (due := began + tick * TICK_NS):
            tick += 1
            done = partial(ended, due)
            for i in range(made, min(total, round(rate * tick * TICK_NS / 1e9))):
                try:
                    future = call(keys[i % len(keys)])
                except Error as error:
                    future = loop.create_future()
                    future.set_exception(error)
                future.add_done_callback(done)
                made += 1

    timer = ticking(TICK_NS)
    loop.add_reader(timer, begin)
    try:
        await finished
    finally:
        loop.remove_reader(timer)
        os.close(timer)
    return Figure.of(latencies, (clock() - began) / 1e9, trace.errors.total())


def ticking(interval_ns: int) -> int:
    """A file that can be read each `interval_ns`: a loop's own timers are a millisecond coarse, and
    to look at the clock until it is time would take a processor from the nodes."""
    libc = ctypes.CDLL(None, use_errno=True)
    timer: int = libc.timerfd_create(time.CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
    times = struct.pack("@4q", 0, interval_ns, 0, interval_ns)
    if timer < 0 or libc.timerfd_settime(timer, 0, times, None):
        raise OSError(ctypes.get_errno(), "no timer")
    return timer


async def run(engine: "dengine.Engine", load: Load, trace: Trace) -> Figure:
    keys = [f"k{i:07d}".encode() for i in range(load.keys)]
    value = load.value.encode()
    if engine.get_eventual(keys[-1]) is None:       # each key exists before anything is measured
        size = min(BATCH, max(1, PRELOAD_BYTES // len(value)))
        for at in range(0, len(keys), size):
            await asyncio.gather(*(engine.put(key, value) for key in keys[at : at + size]))
    gc.collect()
    gc.freeze()             # the collector stops all threads while it looks at old objects
    if load.op == "eventual":
        return plain_calls(engine.get_eventual, keys, load.seconds)
    calls: dict[str, Call] = {
        "put": lambda key: engine.put(key, value),
        "lease": lambda key: engine.get(key, consistency="lease"),
        "linearizable": lambda key: engine.get(key, consistency="linearizable"),
    }
    if load.op == "command":
        command, names = engine.machine("table").put, {key: key.decode() for key in keys}
        calls["command"] = lambda key: command(names[key], load.value)
    if load.rate:
        return await open_loop(calls[load.op], keys, load.rate, load.seconds, trace)
    return await closed_loop(calls[load.op], keys, load.clients, load.seconds, trace)


async def answer(engine: "dengine.Engine", load: Load, directory: Path) -> dict[str, Any]:
    """Runs a load. The times of an open loop go into a file, which the answer names."""
    before, trace, file = engine.status(), Trace(), directory / "trace.npy"
    try:
        figure = await run(engine, load, trace)
    except Error as error:              # the keys could not be put
        trace.errors[repr(error)] += 1
        figure = Figure.of([], load.seconds, 1)
    after = engine.status()
    if load.rate:
        await asyncio.to_thread(numpy.save, file, [trace.due, trace.latencies])
    old, new = before["counters"], after["counters"]
    return {"leader": after["leader"], "figure": asdict(figure), "trace": str(file),
            "errors": trace.errors, "terms": after["term"] - before["term"],
            "syncs": new["syncs"] - old["syncs"], "commits": after["commit"] - before["commit"],
            "snapshots": new["snapshots_taken"] - old["snapshots_taken"],
            "longest_turn_us": new["longest_turn_us"]}


async def main() -> None:
    where, loop, *machines = sys.argv[1:]
    log = Path(where).with_name("log")
    warnings = logging.StreamHandler()
    warnings.setLevel(logging.WARNING)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s",
                        handlers=[logging.FileHandler(log), warnings])
    more = {"machines": {"table": table()}} if machines else {}
    async with dengine.Engine.open(where, loop="own" if loop == "own" else "current",
                                   **more) as engine:
        print(json.dumps({"leader": await engine.wait_leader()}), flush=True)
        while order := await asyncio.to_thread(sys.stdin.readline):
            if order.strip():
                said = await answer(engine, Load(**json.loads(order)), log.parent)
            else:
                said = engine.status() | {"log": log.read_text().splitlines()[-LOG_LINES:]}
            print(json.dumps(said), flush=True)


if __name__ == "__main__":
    uvloop.run(main())
