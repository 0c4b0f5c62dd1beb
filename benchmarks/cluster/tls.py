"""The cost of TLS with 64 connections: throughput and CPU time per request, against plain HTTP.

Handshakes are not counted. The server is the leader, and its peers use TLS if its clients do. The
load generator pays for TLS too and can limit the rate, so its CPU time is listed as well. Nginx, if
it is installed, returns a fixed response and shows what OpenSSL costs a server written in C.
"""

import ssl
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop

from benchmarks.harness.load import HOST, WARMUP_S, Connection, Load, drive
from benchmarks.harness.machine import cpu_seconds
from benchmarks.harness.program import (
    argument_parser,
    in_turns,
    present,
    print_table,
    save,
    scratch,
)
from benchmarks.harness.servers import Dengine
from benchmarks.report.figures import amount
from benchmarks.rivals import nginx
from dengine._security.ca import CertSpec, write_certificates

CLIENTS = 64
WORKLOADS = {"get, 1 node": ("get", 1), "put, 3 nodes": ("put", 3)}


class Target(NamedTuple):
    """A server's port and process, and the context to connect with if it uses TLS."""

    port: int
    pid: int
    tls: ssl.SSLContext | None


class Cost(NamedTuple):
    """Requests per second, and the CPU seconds per request on each side."""

    rate: float
    server: float
    generator: float


def encode(load: Load, operation: str) -> list[bytes]:
    value = load.value
    return [
        Connection.encode_put(key, value) if operation == "put" else Connection.encode_get(key)
        for key in load.keys
    ]


def measure(target: Target, load: Load) -> Cost:
    def clocks() -> list[float]:
        return [time.perf_counter(), cpu_seconds(target.pid), time.process_time()]

    before: list[float] = []
    round = uvloop.run(
        drive(
            target.port,
            Connection,
            cycle(encode(load, load.operation)),
            load.clients,
            load.seconds,
            WARMUP_S,
            tls=target.tls,
            on_warm=lambda: before.extend(clocks()),
        )
    )
    elapsed, server, generator = (end - start for start, end in zip(before, clocks(), strict=True))
    count = len(round.latencies_ns)
    return Cost(count / elapsed, server / count, generator / count)


@contextmanager
def leaders(
    options: Namespace, certificates: Path, tls: ssl.SSLContext, nodes: int, load: Load
) -> Iterator[dict[str, Target]]:
    """Run a plain and an encrypted cluster that hold the keys, and yield their leaders."""
    targets = {}
    with scratch(options) as directory, ExitStack() as stack:
        for side, context in (("plain", None), ("TLS", tls)):
            cluster = Dengine(directory / side, nodes)
            if context:
                cluster.encrypt(certificates)
            leader = stack.enter_context(cluster).wait_leader()
            targets[side] = Target(cluster.nodes[leader].http, cluster.pid(leader), context)
            uvloop.run(
                drive(
                    targets[side].port, Connection, encode(load, "put"), CLIENTS, 600, tls=context
                )
            )
        yield targets


def compare(
    name: str, rounds: int, targets: dict[str, Target], load: Load
) -> dict[str, list[Cost]]:
    return in_turns(
        name, rounds, {side: partial(measure, target, load) for side, target in targets.items()}
    )


def rows(name: str, sides: dict[str, list[Cost]]) -> Iterator[list[str]]:
    """Yield the medians of both sides, and then their ratios, where 1 means that TLS is free."""
    plain, tls = (Cost(*map(median, zip(*costs, strict=True))) for costs in sides.values())
    for side, cost in zip(sides, (plain, tls), strict=True):
        yield [f"{name}: {side}", *map(amount, cost, ("/s", "s", "s"))]
    ratios = tls.rate / plain.rate, plain.server / tls.server, plain.generator / tls.generator
    yield [f"{name}: ratio", *(f"{ratio:.2f}x" for ratio in ratios)]


def main() -> None:
    options = argument_parser(
        __doc__, rounds=5, seconds=2.0, keys=10_000, value_bytes=256
    ).parse_args()
    loads = {
        operation: Load(operation, CLIENTS, options.seconds, options.keys, options.value_bytes)
        for operation in ("get", "put")
    }
    results = {}
    with scratch(options) as certificates:
        write_certificates(certificates, [CertSpec(f"n{i}", (HOST,)) for i in (1, 2, 3)], 1)
        tls = ssl.create_default_context(cafile=certificates / "ca.crt")
        for name, (operation, nodes) in WORKLOADS.items():
            with leaders(options, certificates, tls, nodes, loads[operation]) as targets:
                results[name] = compare(name, options.rounds, targets, loads[operation])
        if program := present({"Nginx": nginx.binary()}).get("Nginx"):
            body = loads["get"].value.decode()
            with nginx.running(program, certificates, body) as (plain, secure, pid):
                targets = {"plain": Target(plain, pid, None), "TLS": Target(secure, pid, tls)}
                results["get, Nginx"] = compare("Nginx", options.rounds, targets, loads["get"])
    print_table(
        f"TLS against plain HTTP, {CLIENTS} connections ({ssl.OPENSSL_VERSION})",
        ["", "throughput", "server CPU", "generator CPU"],
        (row for name, sides in results.items() for row in rows(name, sides)),
    )
    save(
        options,
        {
            f"{name}: {field}": {
                side: [getattr(cost, field) for cost in costs] for side, costs in sides.items()
            }
            for name, sides in results.items()
            for field in Cost._fields
        },
    )


if __name__ == "__main__":
    main()
