"""Each timer returns the seconds that pass per call, with all callers at work."""

import asyncio
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from threading import Barrier
from typing import Any, NamedTuple

import uvloop
from httptools import HttpResponseParser

import dengine
from benchmarks.harness.load import Connection, Round, drive
from benchmarks.sweep.features import Caller


class Cell(NamedTuple):
    value_bytes: int = 100
    callers: int = 1
    keys: int = 100

    @property
    def value(self) -> str:
        return ("dengine-" * (self.value_bytes // 8 + 1))[: self.value_bytes]


def callers(db: Any, cell: Cell) -> list[Caller]:
    typed = cache = None
    if isinstance(db, dengine.Database | dengine.AsyncDatabase):
        kind = dengine.Cache if isinstance(db, dengine.Database) else dengine.AsyncCache
        typed, cache = db.typed("t/", dict[str, str]), kind(db, "cache/")
    return [Caller(db, f"c/{n}/", cell.value, typed, cache) for n in range(cell.callers)]


def threads(db: Any, feature: Callable[[Caller], Any], cell: Cell, seconds: float) -> float:
    def call(caller: Caller) -> None:
        steps, result = feature(caller), None
        while isinstance(steps, Generator):
            try:
                result = steps.send(result)
            except StopIteration:
                break

    def work(caller: Caller) -> tuple[int, float]:
        try:
            call(caller)
        finally:
            ready.wait()
        count = 0
        while not count or time.perf_counter() < started[0] + seconds:
            call(caller)
            count += 1
        return count, time.perf_counter()

    started: list[float] = []
    ready = Barrier(cell.callers, lambda: started.append(time.perf_counter()))
    with ThreadPoolExecutor(cell.callers) as pool:
        counts, ends = zip(*pool.map(work, callers(db, cell)), strict=True)
    return (max(ends) - started[0]) / sum(counts)


async def tasks(db: Any, feature: Callable[[Caller], Any], cell: Cell, seconds: float) -> float:
    async def call(caller: Caller) -> None:
        steps, result = feature(caller), None
        while isinstance(steps, Generator):
            try:
                result = await steps.send(result)
            except StopIteration:
                return
        await steps[0]

    async def work(caller: Caller) -> int:
        count = 0
        while not count or time.perf_counter() < started + seconds:
            await call(caller)
            count += 1
        return count

    everyone = callers(db, cell)
    await asyncio.gather(*map(call, everyone))
    started = time.perf_counter()
    count = sum(await asyncio.gather(*map(work, everyone)))
    return (time.perf_counter() - started) / count


class AnyResponse(Connection):
    """Reads long and chunked responses, without copying them again for each piece."""

    def __init__(self, round: Round) -> None:
        super().__init__(round)
        self.parser = HttpResponseParser(self)

    def data_received(self, data: bytes) -> None:
        self.parser.feed_data(data)

    def on_message_complete(self) -> None:
        self.complete(self.parser.get_status_code() < 300)


def connections(
    port: int,
    tls: ssl.SSLContext | None,
    headers: bytes,
    feature: Callable[[str], bytes],
    cell: Cell,
    seconds: float,
) -> float:
    request = feature(cell.value).replace(b"\r\n", b"\r\n" + headers, 1)
    warmup = seconds / 2 + cell.callers / 2000
    round = uvloop.run(
        drive(port, AnyResponse, repeat(request), cell.callers, seconds, warmup, tls=tls)
    )
    return (time.perf_counter() - round.started) / max(1, len(round.latencies_ns))


def process(options: list[str], feature: str, cell: Cell, _seconds: float) -> float:
    command = [sys.executable, "-m", "dengine", *feature.split(), *options]
    started = time.perf_counter()
    subprocess.run(command, input=cell.value.encode(), capture_output=True, check=True)
    return time.perf_counter() - started
