"""The cache, typed views and framework backends on a shared store, against their usual peers.

    python -m benchmarks.frameworks
    python -m benchmarks.frameworks --against build/released/0.3    after `make released`

Four processes use 10,000 keys of 256 bytes. The shared store is MemFirst. Redis listens on a Unix
socket, with an append-only file and hiredis. diskcache has its defaults.

A huey operation enqueues a task, runs one as a worker does, and stores its result. It is measured
as MemFirst against SQLite without fsync, and as DiskFirst against SQLite with it, their defaults.
"""

import statistics
import sys
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

import dengine
from benchmarks.harness.pool import Pool
from benchmarks.harness.program import (
    ROOT,
    add_against,
    argument_parser,
    in_turns,
    installed,
    print_table,
    save,
    scratch,
    trees,
)
from benchmarks.rivals import redis
from benchmarks.rivals.stores import Loops

VALUE = "v" * 256
WAIT_S = 300
Operation = Callable[[str], object]  # takes a key


class User(msgspec.Struct):
    name: str
    age: int
    admin: bool


USER = User("Ada Lovelace", 36, False)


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


@contextmanager
def open_work(name: str, system: str, directory: Path) -> Iterator[Loops]:
    """Yield loops whose `put` stores what the work reads, and whose `get` does the work."""
    workload, _, _, reads = WORK[name]
    operation = workload(system, directory)

    def fill(keys: Sequence[Any]) -> None:
        if workload in (django_get, django_set):
            django_cache(system, directory).set_many(dict.fromkeys(keys, VALUE), 3600)
        elif workload is typed_get:
            with dengine.connect(url(directory)) as store:
                store.typed("users/", User).update(dict.fromkeys(keys, USER))
        assert not reads or all(map(operation, keys)), "a read missed"

    def work(keys: Sequence[Any]) -> None:
        for key in keys:
            operation(key)

    yield Loops(fill, work)


def compare(name: str, directory: Path, options: Namespace) -> dict[str, list[float]]:
    """Return the operations per second of all processes together, for dengine and its peer."""
    (_, peer, _, reads), keys = WORK[name], [f"key{i}" for i in range(options.keys)]
    sides = trees(options) if options.against else {"dengine": ROOT, peer: ROOT}
    with ExitStack() as stack:
        rates = {}
        for (side, tree), path in zip(sides.items(), (directory, directory / "peer"), strict=True):
            open_ = partial(open_work, name, "dengine" if options.against else side, path)
            pool = stack.enter_context(Pool(options.processes, keys, tree))
            stack.enter_context(pool.opened({side: open_}, len(keys) if reads else 50))
            rates[side] = partial(pool.rate, options.processes, side, "get", options.seconds)
        return in_turns(name, options.rounds, rates)


def main() -> None:
    parser = argument_parser(__doc__, seconds=2.0, rounds=3, processes=4, keys=10_000)
    parser.add_argument("--only", default="", help="run the work whose name contains this text")
    add_against(parser)
    options = parser.parse_args()
    versions = {name: installed(name) or "" for name in ("django", "redis", "diskcache", "huey")}
    if not all(versions.values()) or not redis.version():
        sys.exit("this needs redis-server and the extra `bench`")
    measurements, rows = {}, []
    with (
        scratch(options) as directory,
        redis.running(directory / "peer", "--unixsocket", "redis.sock"),
    ):
        for name, (_, _, goal, _) in WORK.items():
            if options.only in name:
                measurements[name] = rates = compare(name, directory, options)
                (_, peer), goal = rates, 1 if options.against else goal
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
