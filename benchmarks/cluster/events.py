"""Watch latency of three servers: dengine over HTTP against etcd over gRPC.

100 watches each follow one prefix, while 25 connections put at a fixed total rate. Each value holds
the time it was sent, so the latency runs from the put to the event and includes the commit.
"""

import asyncio
import re
import time
from functools import partial
from itertools import count, cycle
from typing import cast

import uvloop

from benchmarks.harness import servers
from benchmarks.harness.load import HOST, Connection, drive
from benchmarks.harness.program import argument_parser, in_turns, save, scratch
from benchmarks.harness.sample import Sample, report

PREFIXES = [f"p{i:02}/" for i in range(100)]
WRITERS = 25
SETTLE_S = 1.0  # for the watches to be registered
DRAIN_S = 10.0  # for the last events to arrive
STAMP = b"@%019d@"  # nanoseconds of the monotonic clock
BLANK = STAMP % 0
STAMP_PATTERN = re.compile(rb"@(\d{19})@")


class Watcher(asyncio.Protocol):
    """Opens a watch and records the age of every timestamp in its stream."""

    def __init__(self, request: bytes, latencies_ns: list[int]) -> None:
        self.request, self.latencies_ns, self.buffer = request, latencies_ns, b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).write(self.request)

    def data_received(self, data: bytes) -> None:
        now, data = time.monotonic_ns(), self.buffer + data
        self.latencies_ns.extend(now - int(sent) for sent in STAMP_PATTERN.findall(data))
        self.buffer = data[1 - len(BLANK) :]  # too short to hold a whole timestamp


def paced(protocol: type[Connection], interval: float) -> type[Connection]:
    """Return a connection class that timestamps its requests and sends one per interval."""
    offsets = count(0.0, interval / WRITERS)  # so that the writers do not send in bursts

    class Paced(protocol):  # type: ignore[misc, valid-type]
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.due = asyncio.get_running_loop().time() + next(offsets) - interval
            super().connection_made(transport)

        def send_next(self) -> None:
            loop = asyncio.get_running_loop()
            self.due = max(self.due + interval, loop.time())
            loop.call_at(self.due, super().send_next)

        def write(self, request: bytes) -> None:
            super().write(request.replace(BLANK, STAMP % time.monotonic_ns()))

    return Paced


async def watch(port: int, protocol: type[Connection], seconds: float, rate: int) -> Sample:
    """Run one round. Raise RuntimeError unless every put produced exactly one event."""
    loop = asyncio.get_running_loop()
    latencies: list[int] = []
    watches = [
        await loop.create_connection(
            partial(Watcher, protocol.encode_watch(prefix), latencies), HOST, port
        )
        for prefix in PREFIXES
    ]
    await asyncio.sleep(SETTLE_S)
    puts = cycle([protocol.encode_put(f"{prefix}k", BLANK) for prefix in PREFIXES])
    round = await drive(port, paced(protocol, WRITERS / rate), puts, WRITERS, seconds)
    elapsed = time.perf_counter() - round.started
    written, deadline = len(round.latencies_ns), loop.time() + DRAIN_S
    while len(latencies) < written and loop.time() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    for transport, _ in watches:
        transport.close()
    if len(latencies) != written:
        raise RuntimeError(f"{written} puts produced {len(latencies)} events")
    return Sample.of(latencies, elapsed)


def main() -> None:
    options = argument_parser(__doc__, rounds=9, seconds=1.5, rate=1000).parse_args()

    def measure(server: servers.Server) -> Sample:
        return uvloop.run(
            watch(server.leader_port(), server.protocol, options.seconds, options.rate)
        )

    with scratch(options) as directory, servers.running(directory) as clusters:
        samples = in_turns(
            "watch",
            options.rounds,
            {system: partial(measure, server) for system, server in clusters.items()},
        )
    title = servers.title("Latency from a put to its watch event")
    save(options, report(title, {"watch": samples}), servers.versions())


if __name__ == "__main__":
    main()
