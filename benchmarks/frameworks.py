"""The cache, typed views and framework backends on a shared store, against their usual peers.

    python -m benchmarks.frameworks
    python -m benchmarks.frameworks --against build/released/5ba338b    after `make released`

Four processes use 10,000 keys of 256 bytes. The shared store is MemFirst. Redis listens on a Unix
socket, with an append-only file and hiredis. diskcache has its defaults.

A huey operation enqueues a task, runs one as a worker does, and stores its result. It is measured
as MemFirst against SQLite without fsync, and as DiskFirst against SQLite with it, their defaults.
"""

import multiprocessing
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

import dengine
from benchmarks.harness.program import (
    argument_parser,
    in_turns,
    installed,
    print_table,
    save,
    scratch,
)
from tests.support.cluster import eventually

VALUE = "v" * 256
WAIT_S = 300
Operation = Callable[[str], object]  # takes a key


class User(msgspec.Struct):
    name: str
    age: int
    admin: bool


def url(directory: Path, strategy: str = "MemFirst") -> str:
    return f"file:{directory / strategy}?strategy={strategy}"


def django_cache(system: str, directory: Path) -> Any:
    if system == "dengine":
        from dengine.contrib.django import DengineCache

        return DengineCache(url(directory), {})
    from django.core.cache.backends.redis import RedisCache

    return RedisCache(f"unix://{directory / 'redis.sock'}", {})


def django_get(system: str, directory: Path) -> Operation:
    get: Operation = django_cache(system, directory).get
    return get


def django_set(system: str, directory: Path) -> Operation:
    return partial(django_cache(system, directory).set, value=VALUE)


def memoize_hit(system: str, directory: Path) -> Operation:
    def page(key: str) -> str:
        return VALUE

    if system == "dengine":
        return dengine.Cache(dengine.connect(url(directory))).memoize(ttl=3600)(page)
    import diskcache

    memoized: Operation = diskcache.Cache(directory / "diskcache").memoize(expire=3600)(page)
    return memoized


def typed_get(system: str, directory: Path) -> Operation:
    store = dengine.connect(url(directory))
    if system == "dengine":
        return store.typed("users/", User).get
    get, decode = store.get, msgspec.json.Decoder(User).decode
    return lambda key: decode(get("users/" + key))


def huey_task(system: str, directory: Path, fsync: bool = False) -> Operation:
    from huey import SqliteHuey

    from dengine.contrib.huey import DengineHuey

    if system == "dengine":
        huey = DengineHuey(url=url(directory, "DiskFirst" if fsync else "MemFirst"))
    else:
        huey = SqliteHuey(filename=str(directory / "huey.db"), timeout=WAIT_S, fsync=fsync)
    task = huey.task(name="echo")(echo)

    def enqueue_and_run(key: str) -> None:
        task(key)
        while (taken := huey.dequeue()) is None:
            pass
        huey.execute(taken)
        huey.ack(taken)

    return enqueue_and_run


def echo(key: str) -> str:
    return key


# name: (workload, peer, the goal for dengine's rate over the peer's, whether it reads)
WORK = {
    "Django cache.get": (django_get, "Redis", 5, True),
    "Django cache.set": (django_set, "Redis", 1.5, False),
    "memoize hit": (memoize_hit, "diskcache", 3, True),
    "typed get": (typed_get, "get and decode", 1 / 1.5, True),
    "huey task": (huey_task, "SQLite", 2, False),
    "huey task, fsync": (partial(huey_task, fsync=True), "SQLite", 2, False),
}


def worker(
    name: str,
    system: str,
    directory: Path,
    keys: list[str],
    seconds: float,
    barrier: Any,
    results: Any,
) -> None:
    workload, _, _, reads = WORK[name]
    operation = workload(system, directory)
    random.shuffle(keys)
    for key in keys if reads else keys[:50]:
        assert operation(key) or not reads, "a read missed"
    batches = [keys[i : i + 50] for i in range(0, len(keys), 50)]
    barrier.wait(WAIT_S)
    done, began = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - began) < seconds:
        for key in (batch := batches[done // 50 % len(batches)]):
            operation(key)
        done += len(batch)
    results.put(done / elapsed)


@contextmanager
def importing_from(tree: Path | None) -> Iterator[None]:
    """Make the processes that are spawned meanwhile use the dengine in `tree`."""
    before = sys.path.copy()
    sys.path[:0] = [str(tree.resolve())] if tree else []
    try:
        yield
    finally:
        sys.path[:] = before


def fill(directory: Path, keys: list[str]) -> str:
    """Store the keys, and keep the store open. Return the path of the dengine that did it."""
    cache = django_cache("dengine", directory)
    cache.store.typed("users/", User).update(dict.fromkeys(keys, User("Ada Lovelace", 36, False)))
    cache.set_many(dict.fromkeys(keys, VALUE), 3600)
    return dengine.__file__


@contextmanager
def filled_store(directory: Path, keys: list[str], tree: Path | None = None) -> Iterator[None]:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with importing_from(tree):
            used = Path(pool.submit(fill, directory, keys).result())
        if tree and used.parents[1] != tree.resolve():
            sys.exit(f"{tree} contains no dengine")
        yield


def measure(
    name: str, system: str, directory: Path, keys: list[str], options: Any, tree: Path | None = None
) -> float:
    """Return the operations per second of all processes together."""
    context = multiprocessing.get_context("spawn")
    barrier, results = context.Barrier(options.processes), context.Queue()
    processes = [
        context.Process(
            target=worker,
            daemon=True,
            args=(name, system, directory, keys, options.seconds, barrier, results),
        )
        for _ in range(options.processes)
    ]
    with importing_from(tree):
        for process in processes:
            process.start()
    rate = sum(results.get(timeout=WAIT_S) for _ in processes)
    for process in processes:
        process.join()
    return float(rate)


@contextmanager
def redis_server(directory: Path) -> Iterator[None]:
    socket = directory / "redis.sock"
    with subprocess.Popen(
        [
            "redis-server",
            "--port",
            "0",
            "--unixsocket",
            socket,
            "--dir",
            directory,
            "--appendonly",
            "yes",
        ],
        stdout=subprocess.DEVNULL,
    ) as process:
        try:
            eventually("Redis starts", socket.exists, WAIT_S)
            yield
        finally:
            process.kill()


def main() -> None:
    parser = argument_parser(__doc__, seconds=2.0, rounds=3, processes=4, keys=10_000)
    parser.add_argument("--only", default="", help="run the work whose name contains this text")
    parser.add_argument("--against", type=Path, help="a built checkout to use as the only peer")
    options = parser.parse_args()
    versions = {name: installed(name) or "" for name in ("django", "redis", "diskcache", "huey")}
    if not all(versions.values()) or not shutil.which("redis-server"):
        sys.exit("this needs redis-server and the extra `bench`")
    keys, measurements, rows = [f"key{i}" for i in range(options.keys)], {}, []
    with scratch(options) as directory, filled_store(directory, keys), ExitStack() as stack:
        if tree := options.against:
            stack.enter_context(filled_store(directory / "peer", keys, tree))
        else:
            stack.enter_context(redis_server(directory))
            django_cache("Redis", directory).set_many(dict.fromkeys(keys, VALUE), 3600)
        for name, (_, peer, goal, _) in WORK.items():
            if options.only in name:
                other = partial(measure, name, peer, directory, keys, options)
                if tree:
                    peer, goal, other = (
                        f"{tree.name}/",
                        1,
                        partial(measure, name, "dengine", directory / "peer", keys, options, tree),
                    )
                measurements[name] = rates = in_turns(
                    name,
                    options.rounds,
                    {
                        "dengine": partial(measure, name, "dengine", directory, keys, options),
                        peer: other,
                    },
                )
                ours, theirs = map(statistics.median, rates.values())
                rows.append(
                    [
                        name,
                        f"{ours:,.0f}",
                        peer,
                        f"{theirs:,.0f}",
                        f"{ours / theirs:.2f}",
                        f"{goal:.2f}",
                        "met" if ours / theirs >= goal else "missed",
                    ]
                )
    print_table(
        f"Operations per second, {options.processes} processes, median of {options.rounds}",
        ["work", "dengine", "peer", "its rate", "ratio", "goal", ""],
        rows,
    )
    save(options, measurements, versions)


if __name__ == "__main__":
    main()
