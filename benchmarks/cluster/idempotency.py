"""Three DiskFirst servers that hold millions of idempotency results, reached over HTTP.

Two nodes take keyed puts until they hold them all, and the third then gets a snapshot. The rate of
keyed puts is compared with that of a cluster whose table starts empty. The oldest and the newest
write are retried after a failover. Finally a short retention lets all results expire.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, islice
from statistics import median

import uvloop

from benchmarks.harness import program
from benchmarks.harness.load import HOST, Connection, drive
from benchmarks.harness.machine import anonymous_bytes, cpu_seconds
from benchmarks.harness.servers import Dengine
from benchmarks.report.figures import amount, number
from tests.support.cluster import eventually, request

CLIENTS, WAIT_S = 256, 3600.0
RETENTION = "http.idempotency_retention_ms"
PUT = (
    f"PUT /kv/k%d HTTP/1.1\r\nHost: {HOST}\r\nIdempotency-Key: %d\r\n"
    f"Content-Length: 256\r\n\r\n{'v' * 256}"
).encode()


def measure(
    cluster: Dengine, puts: Iterator[bytes], seconds: float, *, spread: bool = False
) -> tuple[float, float]:
    """Return the puts per second, and the leader's CPU time for each. `spread` uses all nodes."""
    leader = cluster.wait_leader()
    ports = [cluster.nodes[i].http for i in (cluster.nodes if spread else [leader])]

    async def send() -> int:
        loads = (drive(port, Connection, puts, CLIENTS // len(ports), seconds) for port in ports)
        return sum(len(round.latencies_ns) for round in await asyncio.gather(*loads))

    began, before = time.perf_counter(), cpu_seconds(cluster.pid(leader))
    done = uvloop.run(send())
    return done / (time.perf_counter() - began), (cpu_seconds(cluster.pid(leader)) - before) / done


def add(cluster: Dengine, node: int, key: str) -> int:
    body = b'{"then": [{"add": {"key": "n"}}]}'
    response = request(cluster.nodes[node].http, "POST", "/txn", body, {"Idempotency-Key": key})
    return int(response.json["number"])


def check_retries(cluster: Dengine) -> None:
    for node in cluster.alive():
        if (found := [add(cluster, node, key) for key in ("oldest", "newest")]) != [1, 2]:
            raise RuntimeError(f"retries through node {node} returned {found}")


def timed(work: Callable[[], object]) -> str:
    began = time.perf_counter()
    work()
    return amount(time.perf_counter() - began, "s")


def start(cluster: Dengine, node: int) -> None:
    cluster.start(node)
    cluster.wait_caught_up(node, WAIT_S)


def usage(cluster: Dengine, when: str) -> Iterator[tuple[str, str]]:
    nodes = cluster.alive()
    longest_us = max((cluster.health(i) or {})["counters"]["longest_turn_us"] for i in nodes)
    yield f"longest step {when}", amount(longest_us / 1e6, "s")
    yield "memory after that", amount(max(anonymous_bytes(cluster.pid(i)) for i in nodes), "B")


def recover(cluster: Dengine) -> Iterator[tuple[str, str]]:
    snapshot = partial(request, cluster.nodes[1].health, "POST", "/admin/snapshot", timeout=WAIT_S)
    yield "snapshot", timed(snapshot)
    cluster.kill(leader := cluster.wait_leader())
    cluster.wait_leader()
    check_retries(cluster)
    yield "restart after kill -9", timed(partial(start, cluster, leader))
    check_retries(cluster)


def expire(cluster: Dengine) -> Iterator[tuple[str, str]]:
    cluster.kill(1, 2, 3)
    for node in cluster.nodes.values():
        node.config.write_text(node.config.read_text().replace("= 3600000", "= 20000"))
    cluster.start(1, 2, 3)
    eventually("they expire", lambda: not cluster.metrics(1)["idempotency_bytes"], WAIT_S)
    yield from usage(cluster, "while they expire")


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=15, seconds=4.0, results=10_000_000)
    parser.add_argument("--no-expiry", action="store_true", help="it takes at least 20 s")
    options = parser.parse_args()
    puts = (PUT % (i % 10_000, i) for i in count())
    with (
        program.scratch(options) as directory,
        Dengine(directory / "full", settings={RETENTION: 3_600_000}) as full,
    ):
        add(full, 1, "oldest")
        full.kill(3)
        with program.console.status("filling the table"):
            measure(full, islice(puts, options.results), WAIT_S)
        add(full, 1, "newest")
        rows = [*usage(full, "while the table grows")]
        rows += [("catching up", timed(partial(start, full, 3)))]
        rows += [("snapshots installed for that", str(int(full.metrics(3)["snapshots_installed"])))]
        with Dengine(directory / "empty") as empty:
            turns = {
                "full table": partial(measure, full, puts, options.seconds),
                "empty table": partial(measure, empty, puts, options.seconds),
                "through all nodes": partial(measure, empty, puts, options.seconds, spread=True),
            }
            rounds = program.in_turns("keyed puts", options.rounds, turns)
        rates = {name: [rate for rate, _ in found] for name, found in rounds.items()}
        for name, found in rounds.items():
            rows += [(f"puts, {name}", amount(median(rates[name]), "/s"))]
            rows += [("  the leader's CPU time for each", amount(median(s for _, s in found), "s"))]
        ratio = median(rates["full table"]) / median(rates["empty table"])
        rows += [("full / empty", number(ratio))]
        rows += [*recover(full), *(() if options.no_expiry else expire(full))]
    program.print_table(f"{options.results:,} idempotency results", ["", "dengine"], rows)
    program.save(options, {f"keyed puts, {name}": {"dengine": r} for name, r in rates.items()})


if __name__ == "__main__":
    main()
