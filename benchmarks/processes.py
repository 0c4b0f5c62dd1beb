"""Several processes on one store: shared=True and the clients against lmdb, diskcache and Redis.

    shared    four processes write to one directory; redis-py uses a Unix socket
    client    Client against redis-py with hiredis, both over TCP, in one and in four processes
    async     AsyncClient against redis.asyncio, with 100 tasks on the standard event loop
    attach    the time after the imports to open a store that is already open, and read one key

Keys are uniformly random. dengine uses MemFirst, Redis an append-only file that it syncs every
second, and lmdb and diskcache never sync.
"""

import subprocess
import sys
from argparse import Namespace
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import dengine
from benchmarks.harness.load import HOST
from benchmarks.harness.pool import AsyncCalls, Open, OpenAsync, Pool
from benchmarks.harness.program import (
    ROOT,
    Measurements,
    argument_parser,
    comma_separated,
    in_turns,
    installed,
    present,
    print_table,
    save,
    scratch,
)
from benchmarks.report import tables
from benchmarks.report.figures import LIMIT, Run, amount
from benchmarks.rivals import redis, stores
from benchmarks.rivals.stores import Loops
from tests.support.cluster import Cluster

ROWS = ("shared", "client", "async", "attach")
PROCESSES = 4
TASKS = 100
ATTACH_S = 0.010  # the goal
PROBE_S = 300.0

# It runs in a new interpreter, so that nothing has been imported or allocated before.
ATTACH = """
import sys, time
import dengine.store._shared    # imports are not timed here, but in benchmarks.startup
from dengine import open
started = time.perf_counter()
with open(sys.argv[1], strategy="MemFirst", shared=True) as store:
    store[b"0"]
    print(time.perf_counter() - started)
"""


@contextmanager
def open_shared(path: Path, value: bytes) -> Iterator[Loops]:
    with dengine.open(path, strategy="MemFirst", shared=True) as store:
        yield stores.mapping_loops(store, value)


@contextmanager
def open_client(url: str, value: bytes) -> Iterator[Loops]:
    with dengine.Client(url) as client:
        yield stores.method_loops(client.put, client.get, value)


@asynccontextmanager
async def open_async_client(url: str, value: bytes) -> AsyncIterator[AsyncCalls]:
    async with dengine.AsyncClient(url) as client:
        yield {"get": client.get, "put": lambda key: client.put(key, value)}


def compare_shared(options: Namespace, pool: Pool, peers: dict[str, str]) -> Measurements:
    value = bytes(options.value_bytes)
    with scratch(options) as directory, ExitStack() as stack:
        systems: dict[str, Open] = {"dengine": partial(open_shared, directory / "dengine", value)}
        for name, open_ in (("lmdb", stores.open_lmdb), ("diskcache", stores.open_diskcache)):
            if name in peers:
                systems[name] = partial(open_, directory / name, False, value)
        if "redis-py" in peers:
            path = str(directory / "socket")
            stack.enter_context(redis.running(directory, "--unixsocket", path))
            systems["redis-py"] = partial(redis.open_client, value, unix_socket_path=path)
        stack.enter_context(pool.opened(systems, options.keys))
        rates = {
            name: partial(pool.rate, PROCESSES, name, "put", options.seconds) for name in systems
        }
        return {"shared put": in_turns("shared put", options.rounds, rates)}


def compare_clients(options: Namespace, pool: Pool, peers: dict[str, str]) -> Measurements:
    value = bytes(options.value_bytes)
    with scratch(options) as directory, ExitStack() as stack:
        node = stack.enter_context(Cluster(directory / "dengine", 1, "MemFirst")).nodes[1]
        url = f"http://{HOST}:{node.http}"
        systems: dict[str, Open] = {"dengine": partial(open_client, url, value)}
        async_systems: dict[str, OpenAsync] = {"dengine": partial(open_async_client, url, value)}
        if "redis-py" in peers:
            port, _ = stack.enter_context(redis.running(directory))
            systems["redis-py"] = partial(redis.open_client, value, host=HOST, port=port)
            async_systems["redis-py"] = partial(
                redis.open_async_client, value, host=HOST, port=port, max_connections=TASKS
            )
        stack.enter_context(pool.opened(systems, min(options.keys, 100)))
        workloads = {}
        for load in ("get", "put") if "client" in options.only else ():
            for count, label in ((1, "1 process"), (PROCESSES, f"{PROCESSES} processes")):
                workloads[f"Client {load}, {label}"] = {
                    system: partial(pool.rate, count, system, load, options.seconds)
                    for system in systems
                }
        for load in ("get", "put") if "async" in options.only else ():
            workloads[f"AsyncClient {load}, {TASKS} tasks"] = {
                system: partial(pool.async_rate, open_, TASKS, load, options.seconds)
                for system, open_ in async_systems.items()
            }
        return {name: in_turns(name, options.rounds, each) for name, each in workloads.items()}


def attach_times(options: Namespace) -> list[float]:
    with (
        scratch(options) as directory,
        dengine.open(directory / "dengine", strategy="MemFirst", shared=True) as store,
    ):
        store[b"0"] = bytes(options.value_bytes)
        command = [sys.executable, "-c", ATTACH, str(directory / "dengine")]
        return [
            float(subprocess.check_output(command, cwd=ROOT, timeout=PROBE_S))
            for _ in range(options.rounds)
        ]


def installed_peers() -> dict[str, str]:
    """Return the versions of the peers that are installed, and print which are not."""
    found = {name: installed(name) for name in ("lmdb", "diskcache", "redis", "hiredis")}
    found["redis-server"] = redis.version()
    if {"redis", "hiredis", "redis-server"} <= present(found).keys():
        found["redis-py"], found["Redis"] = found["redis"], found["redis-server"]
    return {
        name: version
        for name in ("lmdb", "diskcache", "redis-py", "Redis")
        if (version := found.get(name))
    }


def main() -> None:
    parser = argument_parser(__doc__, rounds=7, seconds=0.5, keys=10_000, value_bytes=256)
    parser.add_argument(
        "--only",
        type=comma_separated(str),
        default=ROWS,
        metavar="ROWS",
        help=f"comma-separated: {', '.join(ROWS)}",
    )
    options = parser.parse_args()
    if unknown := set(options.only) - set(ROWS):
        parser.error(f"unknown row {', '.join(sorted(unknown))}; choose from {', '.join(ROWS)}")
    peers = installed_peers()
    results: Measurements = {}
    with Pool(PROCESSES, [b"k%07d" % i for i in range(options.keys)]) as pool:
        if "shared" in options.only:
            results |= compare_shared(options, pool, peers)
        if {"client", "async"} & set(options.only):
            results |= compare_clients(options, pool, peers)
    systems = list(dict.fromkeys(system for rates in results.values() for system in rates))
    if results:
        print_table(
            "Calls per second of all processes together",
            ["", *(f"{system} {peers.get(system, '')}".strip() for system in systems)],
            (
                [name, *(amount(median(rates[s]), "/s") if s in rates else "" for s in systems)]
                for name, rates in results.items()
            ),
        )
    if "attach" in options.only:
        seconds = attach_times(options)
        results["shared attach"] = {"dengine": seconds, LIMIT: [ATTACH_S] * len(seconds)}
    print(*tables.goals(Run("", "", measurements=results).rows()), "", sep="\n")
    save(options, results, peers)


if __name__ == "__main__":
    main()
