"""An open-loop load generator: requests are due at a fixed rate, however slow the server is.

A request that finds every connection busy waits for one, and its latency counts from when it was
due. So a stall shows in all the requests that it delays, not only in those that were in flight.
"""

import asyncio
import ctypes
import math
import os
import struct
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from itertools import cycle

import uvloop

from benchmarks.harness.load import Connection, Load, Round, drive, skewed
from benchmarks.harness.sample import Sample

BACKLOG_S = 120.0  # for a server that is slower than the rate to catch up


def measure(port: int, protocol: type[Connection], load: Load, rate: float) -> Sample:
    """Run one round of puts, on keys that follow Zipf's law."""
    keys, value, count = load.keys, load.value, math.ceil(rate * load.seconds)
    # Encoded one by one, since those of a long round would take gigabytes.
    requests = (protocol.encode_put(keys[i], value) for i in cycle(skewed(len(keys), count)))
    round = uvloop.run(drive_at(rate, count, port, protocol, requests, load.clients))
    return Sample.of(round.latencies_ns, time.perf_counter() - round.started)


async def drive_at(
    rate: float,
    count: int,
    port: int,
    protocol: type[Connection],
    requests: Iterable[bytes],
    clients: int,
) -> Round:
    """Send `count` requests on schedule, after one on each connection that is not counted."""
    interval_ns = math.ceil(1e9 / rate)
    idle: deque[Connection] = deque()
    started_ns = sent = 0

    def dispatch() -> None:
        nonlocal sent
        while idle:
            due_ns = started_ns + sent * interval_ns
            if sent == count or idle[0].round.stopped or idle[0].round.errors:
                idle.popleft().transport.close()
            elif started_ns and due_ns <= time.perf_counter_ns():
                connection = idle.popleft()
                connection.sent_ns, sent = due_ns, sent + 1
                connection.write(next(connection.round.requests))
            else:
                return

    class Scheduled(protocol):  # type: ignore[misc, valid-type]
        is_warm = False

        def send_next(self) -> None:
            nonlocal started_ns
            if not self.is_warm:
                self.is_warm = True
                super().send_next()
                return
            idle.append(self)
            if not started_ns and len(idle) == clients:
                self.round.reset()
                started_ns = time.perf_counter_ns()
                call_every(interval_ns, dispatch, stack)
            dispatch()

        def connection_lost(self, error: Exception | None) -> None:
            self.round.errors += self in idle
            super().connection_lost(error)
            dispatch()

    with ExitStack() as stack:
        round = await drive(port, Scheduled, requests, clients, count / rate + BACKLOG_S)
    if sent < count:
        raise RuntimeError(f"port {port} fell {BACKLOG_S:g} s behind; lower --rate")
    return round


def call_every(interval_ns: int, callback: Callable[[], None], stack: ExitStack) -> None:
    """Call back until `stack` closes. The loop's own timers would be up to a millisecond late."""
    libc, loop = ctypes.CDLL(None, use_errno=True), asyncio.get_running_loop()
    timer = libc.timerfd_create(time.CLOCK_MONOTONIC, os.O_CLOEXEC)
    period = struct.pack("ll", *divmod(interval_ns, 10**9))
    if timer < 0 or libc.timerfd_settime(timer, 0, period * 2, None):
        raise OSError(ctypes.get_errno(), "cannot start a timer")
    stack.callback(os.close, timer)

    def expired() -> None:
        os.read(timer, 8)
        callback()

    loop.add_reader(timer, expired)
    stack.callback(loop.remove_reader, timer)
