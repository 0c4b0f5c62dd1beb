"""Several processes on one store: shared=True and the clients against local stores and Redis.

    shared    four processes write to one directory; redis-py uses a Unix socket
    fsync     the same on 1,000 keys, and every system syncs a write before it returns
    client    Client of one node against redis-py and valkey-glide, in one and in four processes
    async     AsyncClient against the same two, with 100 tasks on the standard event loop
    attach    the time after the imports to open a store that is already open, and read one key

Keys are uniformly random. Without fsync, dengine uses MemFirst, Redis an append-only file that it
syncs every second, and the local stores never sync.
"""

import subprocess
import sys
from argparse import Namespace
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import dengine
from benchmarks.harness.load import HOST
from benchmarks.harness.pool import AsyncCalls, Open, OpenAsync, Pool
from benchmarks.harness.program import (
    ROOT,
    Measurements,
    argument_parser,
    comma_separated,
    in_turns,
    print_ratios,
    save,
    scratch,
)
from benchmarks.harness.servers import EVERY_SECOND, Dengine
from benchmarks.report.figures import LIMIT
from benchmarks.rivals import redis, stores
from benchmarks.rivals.names import GLIDE, REDIS_PY
from benchmarks.rivals.stores import Loops

ROWS = ("shared", "fsync", "client", "async", "attach")
PROCESSES = 4
TASKS = 100
SYNCED_KEYS = 1000  # at most, because preloading syncs each one
SYNCED_BLOCK = 5  # so that a writer that had to wait adds few puts after the others have stopped
ATTACH_S = 0.010  # the goal
PROBE_S = 300.0

# It runs in a new interpreter, so that nothing has been imported or allocated before.
ATTACH = """
import sys, time
import dengine
dengine.preload()    # imports are not timed here, but in benchmarks.local.startup
started = time.perf_counter()
with dengine.open(sys.argv[1], strategy="MemFirst", shared=True) as store:
    store[b"0"]
    print(time.perf_counter() - started)
"""


@contextmanager
def open_shared(path: Path, fsync: bool, value: bytes) -> Iterator[Loops]:
    with dengine.open(path, strategy="DiskFirst" if fsync else "MemFirst", shared=True) as store:
        yield stores.mapping_loops(store, value)


@contextmanager
def open_client(url: str, value: bytes) -> Iterator[Loops]:
    with dengine.Client(url) as client:
        yield stores.method_loops(client.put, client.get, value)


@asynccontextmanager
async def open_async_client(url: str, value: bytes) -> AsyncIterator[AsyncCalls]:
    async with dengine.connect_async(url) as client:
        yield {"get": client.get, "put": lambda key: client.put(key, value)}


def compare_shared(
    options: Namespace, pool: Pool, peers: dict[str, str], fsync: bool
) -> Measurements:
    value = bytes(options.value_bytes)
    label = "shared put with fsync" if fsync else "shared put"
    openers = {"dengine": open_shared, **stores.available(fsync=fsync, shared=True)}
    with scratch(options) as directory, ExitStack() as stack:
        systems: dict[str, Open] = {
            name: partial(open_, directory / name, fsync, value) for name, open_ in openers.items()
        }
        if "redis-py" in peers:
            path = str(directory / "socket")
            sync = "always" if fsync else "everysec"
            stack.enter_context(
                redis.running(directory, "--unixsocket", path, "--appendfsync", sync)
            )
            systems[REDIS_PY] = partial(redis.open_client, value, unix_socket_path=path)
        stack.enter_context(pool.opened(systems, options.keys))
        rates = {
            name: partial(pool.rate, PROCESSES, name, "put", options.seconds) for name in systems
        }
        return {label: in_turns(label, options.rounds, rates)}


def compare_clients(options: Namespace, pool: Pool, peers: dict[str, str]) -> Measurements:
    value = bytes(options.value_bytes)
    with scratch(options) as directory, ExitStack() as stack:
        node = Dengine(directory / "dengine", 1, "MemFirst", settings=EVERY_SECOND)
        url = stack.enter_context(node).url()
        systems: dict[str, Open] = {"dengine": partial(open_client, url, value)}
        async_systems: dict[str, OpenAsync] = {"dengine": partial(open_async_client, url, value)}
        if "Redis" in peers:
            port, _ = stack.enter_context(redis.running(directory))
            if "redis-py" in peers:
                systems[REDIS_PY] = partial(redis.open_client, value, host=HOST, port=port)
                async_systems[REDIS_PY] = partial(
                    redis.open_async_client, value, host=HOST, port=port, max_connections=TASKS
                )
            if "valkey-glide-sync" in peers:
                systems[GLIDE] = partial(redis.open_glide, value, port)
            if "valkey-glide" in peers:
                async_systems[GLIDE] = partial(redis.open_async_glide, value, port)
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


def main() -> None:
    parser = argument_parser(__doc__, rounds=9, seconds=0.25, keys=10_000, value_bytes=256)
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
    peers = stores.versions() | redis.versions()
    results: Measurements = {}
    keys = [b"k%07d" % i for i in range(options.keys)]
    if "fsync" in options.only:
        with Pool(PROCESSES, keys[:SYNCED_KEYS], block=SYNCED_BLOCK) as pool:
            results |= compare_shared(options, pool, peers, fsync=True)
    with Pool(PROCESSES, keys) as pool:
        if "shared" in options.only:
            results |= compare_shared(options, pool, peers, fsync=False)
        if {"client", "async"} & set(options.only):
            results |= compare_clients(options, pool, peers)
    if "attach" in options.only:
        seconds = attach_times(options)
        results["shared attach"] = {"dengine": seconds, LIMIT: [ATTACH_S] * len(seconds)}
    print_ratios("All processes together", results, lambda name: "s" if "attach" in name else "/s")
    save(options, results, peers)


if __name__ == "__main__":
    main()
