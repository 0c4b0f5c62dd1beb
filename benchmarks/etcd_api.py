"""etcd's gRPC API on three servers that fsync every write: dengine against etcd.

The same closed-loop generator sends all requests to the leader. Clients have their own connections
unless stated, and CPU time is that of all three servers.

Set $ETCD to compare with an etcd that is not on the PATH.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from itertools import cycle, repeat
from pathlib import Path
from statistics import median

import uvloop

from benchmarks.harness import machine, servers
from benchmarks.harness.load import HOST, Load, Round, drive, preload
from benchmarks.harness.program import argument_parser, in_turns, print_table, save, scratch
from benchmarks.harness.sample import Sample
from benchmarks.report.figures import amount
from benchmarks.rivals import etcd
from benchmarks.rivals.grpc import (
    DATA,
    END_STREAM,
    HEADERS,
    RST_STREAM,
    GrpcConnection,
    call,
    field,
    varint,
)
from tests.etcd.clients.gateways import Gateways
from tests.support.cluster import request

# The operation, the number of clients, and whether they share one connection.
WORKLOADS = {
    "put, 64 clients": ("put", 64, False),
    "put, 256 clients": ("put", 256, False),
    "linearizable range, 64 clients": ("get", 64, False),
    "linearizable range, 64 on one connection": ("get", 64, True),
}
UNITS = {"CPU per request": "s", "rate": "/s", "p99": "s", "memory": "B", "growth": "B"}
PAGE_KEYS, PAGES = 500, 10
TXN_PUTS = 50  # puts per transaction that prepares the page; they fit in one frame
STREAMS_PER_CONNECTION = 100
SETTLE_S = 1.0
Figures = dict[str, float]


class Dengine(Gateways):
    """A DiskFirst cluster, with the same methods as rivals.etcd.Etcd."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 3, "DiskFirst")

    def leader_port(self) -> int:
        return self.ports[self.wait_leader()]

    pid = servers.Dengine.pid


Server = Dengine | etcd.Etcd


def cpu_seconds(server: Server) -> float:
    return sum(machine.cpu_seconds(server.pid(node)) for node in server.alive())


def measure(
    server: Server,
    requests: Iterable[bytes],
    clients: int,
    seconds: float,
    protocol: Callable[[Round], GrpcConnection] = GrpcConnection,
) -> Figures:
    port, before = server.leader_port(), cpu_seconds(server)
    round = uvloop.run(drive(port, protocol, requests, clients, seconds))
    sample = Sample.of(round.latencies_ns, time.perf_counter() - round.started)
    return {
        "CPU per request": (cpu_seconds(server) - before) / len(round.latencies_ns),
        "rate": sample.rate,
        "p99": sample.p99,
    }


def measure_load(server: Server, load: Load, shared: bool = False) -> Figures:
    requests = [
        GrpcConnection.encode_put(key, load.value)
        if load.operation == "put"
        else GrpcConnection.encode_get(key)
        for key in load.keys
    ]
    if shared:
        return measure(
            server, cycle(requests), 1, load.seconds, partial(SharedConnection, load.clients)
        )
    return measure(server, cycle(requests), load.clients, load.seconds)


class SharedConnection(GrpcConnection):
    """One connection with many calls in flight, as a gRPC library makes for concurrent callers."""

    def __init__(self, callers: int, round: Round) -> None:
        super().__init__(round)
        self.callers = callers
        self.started: dict[int, int] = {}  # nanoseconds, by stream
        self.answered: set[int] = set()

    def send_next(self) -> None:
        while len(self.started) < self.callers and not self.round.stopped:
            self.write(next(self.round.requests))
            self.started[self.stream] = time.perf_counter_ns()
        if not self.started:
            self.transport.close()

    def frame_received(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if stream not in self.started:
            super().frame_received(kind, flags, stream, payload)
        elif kind == DATA:
            self.answered.add(stream)
        elif kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
            self.round.latencies_ns.append(time.perf_counter_ns() - self.started.pop(stream))
            self.round.errors += stream not in self.answered
            self.answered.discard(stream)
            self.send_next()


def prepare_page(server: Server, load: Load) -> bytes:
    """Write all keys twice, and return the request for the first page of their first versions."""
    port, value = server.leader_port(), field(2, load.value)
    puts = [field(2, field(2, field(1, key.encode()) + value)) for key in load.keys]
    txns = [
        call("KV/Txn", b"".join(puts[at : at + TXN_PUTS])) for at in range(0, len(puts), TXN_PUTS)
    ]
    measure(server, txns, 8, 600.0)
    revision = request(port, "POST", "/v3/kv/range", b'{"key":"AA=="}').json["header"]["revision"]
    measure(server, txns, 8, 600.0)
    return call(
        "KV/Range",
        field(1, b"k")
        + field(2, b"l")
        + b"\x18"
        + varint(PAGE_KEYS)
        + b"\x20"
        + varint(int(revision)),
    )


def measure_page(server: Server, page: bytes) -> Figures:
    return measure(server, repeat(page, PAGES), 1, 600.0)


class WatchConnection(GrpcConnection):
    """Opens a stream for each of its requests, and is done when all their watches are created."""

    def __init__(self, requests: list[bytes]) -> None:
        super().__init__(Round((), 1))
        self.requests = requests
        self.created: set[int] = set()
        self.done = asyncio.Event()

    def send_next(self) -> None:
        for each in self.requests:
            self.write(each)

    def frame_received(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        super().frame_received(kind, flags, stream, payload)
        if kind == DATA:
            self.created.add(stream)
            if len(self.created) == len(self.requests):
                self.done.set()


async def hold_watches(port: int, pid: int, streams: int) -> Figures:
    """Return the node's resident memory with this many streams that each watch their own key."""
    await asyncio.sleep(SETTLE_S)
    before = machine.resident_bytes(pid)
    requests = [call("Watch/Watch", field(1, field(1, b"w%d" % i)), 0) for i in range(streams)]
    with ExitStack() as stack:
        for at in range(0, streams, STREAMS_PER_CONNECTION):
            transport, connection = await asyncio.get_running_loop().create_connection(
                partial(WatchConnection, requests[at : at + STREAMS_PER_CONNECTION]), HOST, port
            )
            stack.callback(transport.abort)
            async with asyncio.timeout(60):
                await connection.done.wait()
        await asyncio.sleep(SETTLE_S)
        return {
            "memory": machine.resident_bytes(pid),
            "growth": machine.resident_bytes(pid) - before,
        }


def measure_watches(server: Server, streams: int) -> Figures:
    return uvloop.run(hold_watches(server.leader_port(), server.pid(server.wait_leader()), streams))


def main() -> None:
    options = argument_parser(
        __doc__, rounds=5, seconds=3.0, changes=120_000, streams=10_000
    ).parse_args()
    kinds = {"dengine": Dengine, "etcd": etcd.Etcd} if servers.versions() else {"dengine": Dengine}
    results: dict[str, dict[str, list[Figures]]] = {}
    with scratch(options) as directory, ExitStack() as stack:

        def start(purpose: str) -> dict[str, Server]:
            stack.close()
            return {
                name: stack.enter_context(kind(directory / purpose / name))
                for name, kind in kinds.items()
            }

        clusters = start("load")
        load = Load("put", 1, 0)
        for server in clusters.values():
            preload(server.leader_port(), GrpcConnection, ((key, load.value) for key in load.keys))
        for name, (operation, clients, shared) in WORKLOADS.items():
            load = Load(operation, clients, options.seconds)
            results[name] = in_turns(
                name,
                options.rounds,
                {
                    system: partial(measure_load, server, load, shared)
                    for system, server in clusters.items()
                },
            )
        name = f"page of {PAGE_KEYS} keys behind {options.changes:,} changes"
        results[name] = in_turns(
            name,
            options.rounds,
            {
                system: partial(
                    measure_page, server, prepare_page(server, Load("put", 1, 0, options.changes))
                )
                for system, server in start("page").items()
            },
        )
        name = f"{options.streams:,} watch streams"
        results[name] = in_turns(
            name,
            1,
            {
                system: partial(measure_watches, server, options.streams)
                for system, server in start("watch").items()
            },
        )
    rows = {
        f"{name}: {figure}": {
            system: [each[figure] for each in rounds] for system, rounds in systems.items()
        }
        for name, systems in results.items()
        for figure in systems["dengine"][0]
    }
    print_table(
        servers.title("etcd's gRPC API on three servers"),
        ["", *kinds],
        (
            [
                row,
                *(amount(median(each), UNITS[row.rpartition(": ")[2]]) for each in found.values()),
            ]
            for row, found in rows.items()
        ),
    )
    save(options, rows, servers.versions())


if __name__ == "__main__":
    main()
