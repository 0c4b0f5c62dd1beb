"""A closed-loop load generator: each connection sends a request when the previous one completes.

Requests are encoded in advance and responses are barely parsed, so the generator costs far less CPU
than a client library. Connection speaks HTTP/1.1, and rivals/ subclasses it for each peer, which
gives both sides of a comparison the same generator.
"""

import asyncio
import ssl
import time
from array import array
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import cycle
from typing import cast

import numpy as np
import uvloop

from benchmarks.harness.sample import Sample

HOST = "127.0.0.1"
STRIDE = 7919  # a prime, to visit the keys in a scattered order
WARMUP_S = 0.2
GRACE_S = 30.0  # for the last responses of a round


@dataclass(frozen=True)
class Load:
    """A workload. `operation` is "put", "get" (linearizable) or "command" (of a state machine)."""

    operation: str
    clients: int
    seconds: float
    key_count: int = 10_000
    value_bytes: int = 256

    @cached_property
    def keys(self) -> list[str]:
        return [
            f"k{i:07d}"
            for i in sorted(range(self.key_count), key=lambda i: i * STRIDE % self.key_count)
        ]

    @property
    def value(self) -> bytes:
        return (b"dengine-" * (self.value_bytes // 8 + 1))[: self.value_bytes]


def skewed(keys: int, count: int, seed: int = 1) -> list[int]:
    """Draw numbers below `keys` by Zipf's law: the nth is 1/n times as frequent as the first."""
    weights = 1 / np.arange(1, keys + 1)
    return np.random.default_rng(seed).choice(keys, count, p=weights / weights.sum()).tolist()


class Round:
    """The state that all connections of one round share."""

    def __init__(self, requests: Iterable[bytes], connections: int) -> None:
        self.requests = iter(requests)
        self.errors = 0
        self.stopped = False
        self.open = connections
        self.closed = asyncio.Event()
        self.reset()

    def reset(self) -> None:
        """Discard the latencies recorded so far."""
        self.latencies_ns = array("q")  # numpy uses this buffer, but is slower at appending
        self.started = time.perf_counter()

    def stop(self) -> None:
        self.stopped = True


class Connection(asyncio.Protocol):
    """An HTTP/1.1 connection with one request in flight."""

    def __init__(self, round: Round) -> None:
        self.round = round
        self.buffer = b""
        self.sent_ns = 0  # 0 if no request is in flight

    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        return (
            f"PUT /kv/{key} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(value)}\r\n\r\n"
        ).encode() + value

    @staticmethod
    def encode_get(key: str) -> bytes:
        return f"GET /kv/{key}?consistency=linearizable HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()

    @staticmethod
    def encode_watch(prefix: str) -> bytes:
        """Return all the bytes that open a watch on a new connection."""
        return f"GET /watch?prefix={prefix} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.send_next()

    def send_next(self) -> None:
        request = None if self.round.stopped else next(self.round.requests, None)
        if request is None:
            self.transport.close()
        else:
            self.sent_ns = time.perf_counter_ns()
            self.write(request)

    def write(self, request: bytes) -> None:
        self.transport.write(request)

    def data_received(self, data: bytes) -> None:
        self.buffer = data = self.buffer + data
        end = data.find(b"\r\n\r\n")
        if end < 0:
            return
        at = data.find(b"Content-Length:", 0, end)
        length = int(data[at + 15 : data.index(b"\r", at)]) if at >= 0 else 0
        if len(data) >= end + 4 + length:
            self.buffer = b""
            self.complete(data.startswith(b"HTTP/1.1 2"))

    def complete(self, succeeded: bool) -> None:
        self.round.latencies_ns.append(time.perf_counter_ns() - self.sent_ns)
        self.round.errors += not succeeded
        self.sent_ns = 0
        self.send_next()

    def connection_lost(self, error: Exception | None) -> None:
        self.round.errors += bool(self.sent_ns or error)
        self.round.open -= 1
        if not self.round.open:
            self.round.closed.set()


async def drive(
    port: int,
    protocol: Callable[[Round], Connection],
    requests: Iterable[bytes],
    clients: int,
    seconds: float,
    warmup: float = 0.0,
    *,
    tls: ssl.SSLContext | None = None,
    on_warm: Callable[[], object] = lambda: None,
) -> Round:
    """Send requests until they run out or the time is up. Raise RuntimeError if any failed.

    `on_warm` is called when the warm-up ends.
    """
    loop = asyncio.get_running_loop()
    round = Round(requests, clients)
    await asyncio.gather(
        *(
            loop.create_connection(lambda: protocol(round), HOST, port, ssl=tls)
            for _ in range(clients)
        )
    )
    if warmup:
        loop.call_later(warmup, round.reset)
        loop.call_later(warmup, on_warm)
    loop.call_later(warmup + seconds, round.stop)
    async with asyncio.timeout(warmup + seconds + GRACE_S):
        await round.closed.wait()
    if round.errors:
        raise RuntimeError(f"{round.errors} requests to port {port} failed")
    return round


def measure(
    port: int, protocol: type[Connection], load: Load, tls: ssl.SSLContext | None = None
) -> Sample:
    """Run one round of puts or gets."""
    value = load.value
    requests = [
        protocol.encode_put(key, value) if load.operation == "put" else protocol.encode_get(key)
        for key in load.keys
    ]
    round = uvloop.run(
        drive(port, protocol, cycle(requests), load.clients, load.seconds, WARMUP_S, tls=tls)
    )
    return Sample.of(round.latencies_ns, time.perf_counter() - round.started)


def preload(
    port: int,
    protocol: type[Connection],
    items: Iterable[tuple[str, bytes]],
    seconds: float = 600.0,
    tls: ssl.SSLContext | None = None,
) -> None:
    """Put every item once."""
    requests = (protocol.encode_put(key, value) for key, value in items)
    if uvloop.run(drive(port, protocol, requests, 64, seconds, tls=tls)).stopped:
        raise TimeoutError(f"preloading took more than {seconds:g} s")
