"""Everyday calls of one Client to three servers, beside redis-py with one Redis. Both use fsync.

The client's URL names a follower first. Keys have 16 bytes and are chosen uniformly, and values
have 256 random bytes. The load and the scan are per key.
"""

import os
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

BATCH, VALUE = 500, os.urandom(256)
LOAD, SCAN = "load in batches of 500", "scan of all keys"
Calls = dict[str, Callable[..., object]]


def dengine_calls(url: str, keys: list[bytes]) -> Calls:
    import dengine

    db, any_key = dengine.Client(url), partial(random.choice, keys)

    def load(part: list[bytes]) -> None:
        with db.batch() as batch:
            for key in part:
                batch[key] = VALUE

    def swap(a: bytes, b: bytes, txn: Any) -> None:
        txn[a], txn[b] = txn[b], txn[a]

    def lock() -> None:
        with db.lock("job"):
            pass

    return {
        LOAD: load,
        "get": lambda: db.get(any_key()),
        "get_many of 20": lambda: db.get_many(random.choices(keys, k=20)),
        "range of 10": lambda: list(db.items(any_key()[:-1])),
        SCAN: lambda: sum(1 for _ in db.items("user/")),
        "put": lambda: db.put(any_key(), VALUE),
        "add": lambda: db.add("n"),
        "transact on 2 keys": lambda: db.transact(partial(swap, any_key(), any_key())),
        "free lock": lock,
    }


def redis_calls(url: str, keys: list[bytes]) -> Calls:
    import redis

    db: Any = redis.Redis.from_url(url)
    any_key = partial(random.choice, keys)

    def swap() -> None:
        def body(pipe: Any) -> None:
            first, second = pipe.get(a), pipe.get(b)
            pipe.multi()
            pipe.set(a, second).set(b, first)

        db.transaction(body, a := any_key(), b := any_key())

    def lock() -> None:
        with db.lock("job", timeout=10):
            pass

    return {
        LOAD: lambda part: db.mset(dict.fromkeys(part, VALUE)),
        "get": lambda: db.get(any_key()),
        "get_many of 20": lambda: db.mget(random.choices(keys, k=20)),
        "put": lambda: db.set(any_key(), VALUE),
        "add": lambda: db.incr("n"),
        "transact on 2 keys": swap,
        "free lock": lock,
    }


def work(url: str, count: int, rounds: int, seconds: float) -> None:
    """Print the names of the calls, then the seconds per call for each name that is read."""
    keys = [b"user/%011d" % i for i in range(count)]
    random.Random(1).shuffle(keys)
    calls = (redis_calls if url.startswith("redis") else dengine_calls)(url, keys)
    shares = (keys[i::rounds] for i in range(rounds))
    calls[LOAD](keys[:1])  # connects, and imports what it needs
    print(*calls, sep=",", flush=True)
    for name in map(str.strip, sys.stdin):
        share = next(shares) if name == LOAD else []
        began, done = time.perf_counter(), len(share)
        for at in range(0, len(share), BATCH):
            calls[name](share[at : at + BATCH])
        while not done or (not share and time.perf_counter() - began < seconds):
            calls[name]()
            done += count if name == SCAN else 1
        print((time.perf_counter() - began) / done, flush=True)


@contextmanager
def worker(tree: Path, *arguments: object) -> Iterator[dict[str, Callable[[], float]]]:
    """Run `work` in a process that imports dengine from `tree`. Any failed call ends it."""
    with subprocess.Popen(
        [sys.executable, "-P", __file__, "--work", *map(str, arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(tree)},
        text=True,
    ) as process:
        assert process.stdout is not None
        lines = process.stdout

        def measure(name: str) -> float:
            print(name, file=process.stdin, flush=True)
            return float(lines.readline())

        yield {name: partial(measure, name) for name in lines.readline().strip().split(",")}


def main() -> None:
    from benchmarks.harness import program  # a worker must find only the dengine of its tree
    from benchmarks.harness.load import HOST
    from benchmarks.harness.servers import Dengine
    from benchmarks.rivals import redis

    parser = program.argument_parser(__doc__, rounds=5, seconds=0.3, keys=500_000)
    program.add_against(parser)
    options = parser.parse_args()
    peers = program.present({"Redis": program.installed("redis") and redis.version()})
    sizes = options.keys, options.rounds, options.seconds
    with program.scratch(options) as directory, ExitStack() as stack:
        systems = {}
        for i, (name, tree) in enumerate(program.trees(options).items()):
            cluster = stack.enter_context(Dengine(directory / str(i), tree=tree))
            ports = sorted(
                (n.http for n in cluster.nodes.values()), key=cluster.leader_port().__eq__
            )
            url = ",".join(f"{HOST}:{port}" for port in ports)
            systems[name] = stack.enter_context(worker(tree, url, *sizes))
        if peers:
            server = redis.running(directory / "redis", "--appendfsync", "always")
            url = f"redis://{HOST}:{stack.enter_context(server)[0]}"
            systems["Redis"] = stack.enter_context(worker(program.ROOT, url, *sizes))
        results = {
            f"Client: {name}": program.in_turns(
                name,
                options.rounds,
                {system: calls[name] for system, calls in systems.items() if name in calls},
            )
            for name in systems["dengine"]
        }
    program.print_ratios("Calls to three servers", results, lambda _: "s")
    program.save(options, results, peers)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--work"]:
        work(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), float(sys.argv[5]))
    else:
        main()
