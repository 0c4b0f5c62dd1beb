"""The time to open a large Store, and its heap memory afterwards, against restarting Redis.

Keys of 16 bytes with values of 100 are written one by one, in random order. Files are in the page
cache. A Store is timed from after its imports to its first read. Redis is timed from its start, and
replays its append-only file however it was stopped.

The first opening replays the log and completes a snapshot if one is due, as it is after a million
writes. Later ones load that snapshot. With --keys 999000, every opening replays the whole log.
"""

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np

from benchmarks.harness.load import preload
from benchmarks.harness.machine import anonymous_bytes, cpu_seconds
from benchmarks.harness.program import (
    Measurements,
    add_against,
    argument_parser,
    in_turns,
    present,
    print_ratios,
    save,
    scratch,
    trees,
)
from benchmarks.rivals import redis
from tests.support.cluster import eventually

LIMIT_S = 600.0
Cost = tuple[float, float, int]  # seconds, CPU seconds and bytes
Reopen = Callable[[], Cost]
# Writes the keys if asked to, prints how long it took, and closes at the end of its input.
PROGRAM = """
import sys, time
from dengine import open
keys, started, used = int(sys.argv[2]), time.perf_counter(), time.process_time()
with open(sys.argv[1], strategy="MemFirst") as store:
    if sys.argv[3] == "write":
        import numpy as np
        for i in np.random.default_rng(1).permutation(keys):
            store[b"k%015d" % i] = b"%0100d" % i
    assert store[b"k%015d" % 0] and len(store) == keys
    print(time.perf_counter() - started, time.process_time() - used, flush=True)
    sys.stdin.read()
"""


def prepare_store(directory: Path, keys: int, tree: Path, kill: bool) -> Reopen:
    def run(mode: str) -> Cost:
        with subprocess.Popen(
            [sys.executable, "-c", PROGRAM, directory, str(keys), mode],
            cwd=tree,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as process:
            assert process.stdout
            seconds, cpu = map(float, process.stdout.readline().split())
            result = seconds, cpu, anonymous_bytes(process.pid)
            if kill:
                process.kill()
        if process.returncode != (-signal.SIGKILL if kill else 0):
            raise RuntimeError(f"the store's process exited with status {process.returncode}")
        return result

    run("write")
    return partial(run, "read")


def prepare_redis(directory: Path, keys: int) -> Reopen:
    def reopen() -> Cost:
        started = time.perf_counter()
        with redis.running(directory) as (port, pid):
            eventually("Redis loads", lambda: redis.call(port, "DBSIZE") == f":{keys}", LIMIT_S)
            return time.perf_counter() - started, cpu_seconds(pid), anonymous_bytes(pid)

    with redis.running(directory) as (port, _):
        order = np.random.default_rng(1).permutation(keys)
        preload(port, redis.RedisConnection, ((f"k{i:015}", b"%0100d" % i) for i in order))
        settled = {"aof_rewrite_in_progress:0", "aof_buffer_length:0"}
        eventually(
            "Redis has written its file",
            lambda: settled <= set(redis.call(port, "INFO persistence").split()),
            LIMIT_S,
        )
    return reopen


def main() -> None:
    parser = argument_parser(__doc__, rounds=5, keys=1_000_000)
    add_against(parser)
    parser.add_argument("--no-redis", action="store_true", help="skip Redis, which fills slowly")
    options = parser.parse_args()
    versions = {} if options.no_redis else present({"Redis": redis.version()})
    results: Measurements = {}
    with scratch(options) as directory:
        peers = {name: prepare_redis(directory, options.keys) for name in versions}
        for end, kill in (("a clean close", False), ("kill -9", True)):
            stores = {
                name: prepare_store(directory / f"{i}-{kill}", options.keys, tree, kill)
                for i, (name, tree) in enumerate(trees(options).items())
            }
            rounds = in_turns(end, 1 + options.rounds, stores | peers)
            for i, figure in enumerate(("opening", "CPU time", "heap")):
                for which, part in ((", first time", slice(1)), ("", slice(1, None))):
                    results[f"{figure} after {end}{which}"] = {
                        name: [cost[i] for cost in costs[part]] for name, costs in rounds.items()
                    }
    title = f"Opening {options.keys:,} keys"
    print_ratios(title, results, lambda name: "B" if name.startswith("heap") else "s")
    save(options, results, versions)


if __name__ == "__main__":
    main()
