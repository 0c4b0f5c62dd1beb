"""What a Store costs as it grows, shrinks and idles.

Values have 256 bytes, which lz4 shrinks to about half, and are written in random order. Opening is
timed in a new process after its imports, with a warm page cache, in turns with a Redis that loads
the same data from its snapshot. Each round counts the fastest of three starts: a virtual machine
may give free memory to its host, and the program that next touches it then takes seconds longer.
Every other figure comes from a process of its own too.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import dengine

BATCH, VALUE_BYTES = 500, 256
QUEUE_BYTES, MESSAGE_BYTES = 100_000_000, 1000
DAY_S = 86_400


# ------------------------------------------------------------------- what the measured process runs
def key(n: int) -> bytes:
    return b"user/%011d" % n


def batches(keys: int) -> Iterator[dict[bytes, bytes]]:
    draw = random.Random(1)
    words = [draw.randbytes(8).hex() for _ in range(50)]
    text = "".join(draw.choice(words) + draw.randbytes(4).hex() for _ in range(200_000)).encode()
    order = draw.sample(range(keys), keys)
    for first in range(0, keys, BATCH):
        starts = {n: draw.randrange(len(text) - VALUE_BYTES) for n in order[first : first + BATCH]}
        yield {key(n): text[start : start + VALUE_BYTES] for n, start in starts.items()}


def number_in(file: str, name: str) -> int:
    return int(Path("/proc/self", file).read_text().split(f"{name}:")[1].split()[0])


def fill(directory: str, keys: int) -> None:
    with dengine.open(directory, strategy="MemFirst") as store:
        for batch in batches(keys):
            store.update(batch)
        store.snapshot()


def opening(directory: str, keys: int) -> tuple[float, int]:
    """Return the seconds and the peak memory."""
    with tempfile.TemporaryDirectory() as empty:
        dengine.open(empty).close()
    began = time.perf_counter()
    with dengine.open(directory) as store:
        seconds = time.perf_counter() - began
        assert len(store) == keys
        return seconds, number_in("status", "VmHWM") << 10


def small_puts(directory: str, puts: int, settle_s: float) -> float:
    """Return the CPU time of a put, with the snapshots that the puts cause."""
    with dengine.open(directory, strategy="MemFirst") as store:
        began = time.process_time()
        for n in range(puts):
            store.put(b"count", b"%d" % n)
        time.sleep(settle_s)
        used = time.process_time() - began
        del store[b"count"]
    return used / puts


def queue(directory: str, messages: int, cycles: int) -> float:
    """Return the time for a message, in a queue that fills and then drains completely."""
    message = os.urandom(MESSAGE_BYTES)
    with dengine.open(directory, strategy="MemFirst") as store:
        began = time.perf_counter()
        for cycle in range(cycles):
            numbers = range(cycle * messages, (cycle + 1) * messages)
            for n in numbers:
                store[key(n)] = message
            for n in numbers:
                del store[key(n)]
        return (time.perf_counter() - began) / (cycles * messages)


def delete_most(directory: str, keys: int, settle_s: float) -> int:
    """Delete nine tenths, and return the anonymous memory afterwards."""
    with dengine.open(directory, strategy="MemFirst") as store:
        store.delete_range(start=key(keys // 10), end=key(keys))
        time.sleep(settle_s)
        return number_in("status", "RssAnon") << 10


def idle(directory: str, seconds: float) -> float:
    """Return the bytes that a store with one TTL writes in a day."""
    with dengine.open(directory) as store:
        store.put("token", "1", ttl=DAY_S)
        time.sleep(seconds / 4)
        before = number_in("io", "wchar")
        time.sleep(seconds)
        return (number_in("io", "wchar") - before) * DAY_S / seconds


# ---------------------------------------------------------------------------------- the comparison
def run(tree: Path, step: Callable[..., Any], directory: Path, *arguments: float) -> Any:
    """Call one of the functions above in a new process, with the dengine in `tree`."""
    call = json.dumps([step.__name__, str(directory), *arguments])
    environment = os.environ | {"PYTHONPATH": str(tree)}
    command = [sys.executable, "-P", __file__, "--call", call]
    return json.loads(subprocess.check_output(command, env=environment))


def prepare_redis(directory: Path, keys: int) -> Callable[[], tuple[float]]:
    from benchmarks.harness.load import preload
    from benchmarks.rivals import redis
    from tests.support.cluster import eventually

    def load() -> tuple[float]:
        began = time.perf_counter()
        with redis.running(directory, "--appendonly", "no") as (port, _):
            eventually("Redis loads", lambda: redis.call(port, "DBSIZE") == f":{keys}", 600)
            return (time.perf_counter() - began,)

    with redis.running(directory, "--appendonly", "no") as (port, _):
        pairs = ((k.decode(), value) for batch in batches(keys) for k, value in batch.items())
        preload(port, redis.RedisConnection, pairs)
        redis.call(port, "SAVE")
    return load


def fastest(start: Callable[[], Any]) -> float:
    return min(start()[0] for _ in range(3))


def disk_bytes(directory: Path) -> int:
    return sum(file.stat().st_blocks * 512 for file in directory.rglob("*") if file.is_file())


def main() -> None:
    from benchmarks.harness import program  # not at the top, since a release lacks this package
    from benchmarks.rivals import redis

    parser = program.argument_parser(__doc__, rounds=5, seconds=30, keys=2_000_000)
    program.add_against(parser)
    options = parser.parse_args()
    keys, seconds, trees = options.keys, options.seconds, program.trees(options)
    versions = program.present({"Redis": redis.version()})
    results: program.Measurements = {}
    with program.scratch(options) as scratch:
        large = {name: scratch / f"large-{number}" for number, name in enumerate(trees)}

        def each(step: Callable[..., Any], suffix: str, *arguments: float) -> dict[str, Any]:
            return {
                name: partial(run, tree, step, Path(f"{large[name]}{suffix}"), *arguments)
                for name, tree in trees.items()
            }

        program.in_turns("filling", 1, each(fill, "", keys))
        peers = {name: prepare_redis(scratch / "redis", keys) for name in versions}
        starts = each(opening, "", keys) | peers
        steps = {name: partial(fastest, start) for name, start in starts.items()}
        results["opening"] = program.in_turns("opening", options.rounds, steps)
        for name, suffix in (("small put, large store", ""), ("small put, empty store", "-empty")):
            steps = each(small_puts, suffix, keys * 3 // 2, seconds / 6)
            results[name] = program.in_turns(name, options.rounds, steps)
        messages = min(QUEUE_BYTES // MESSAGE_BYTES, keys)
        steps = each(queue, "-queue", messages, 10)
        results["message of a queue"] = program.in_turns("queue", options.rounds, steps)
        steps = each(delete_most, "", keys, seconds)
        results["bytes in memory, a tenth left"] = program.in_turns("deleting", 1, steps)
        results["bytes on disk"] = {name: [disk_bytes(large[name])] for name in trees}
        opened = program.in_turns("opening", 1, each(opening, "", keys // 10))
        results["bytes to open it"] = {name: [costs[0][1]] for name, costs in opened.items()}
        written = program.in_turns("idling", 1, each(idle, "-idle", seconds))
    title = f"A store of {keys:,} keys"
    program.print_ratios(title, results, lambda name: "B" if name.startswith("bytes") else "s")
    for name, (size,) in written.items():  # no ratio, since it may be zero
        print(f"{name} writes {size / 1e6:,.0f} MB a day while it idles with a TTL")
    program.save(options, results | {"bytes written in an idle day": written}, versions)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--call"]:
        function, *given = json.loads(sys.argv[2])
        print(json.dumps(globals()[function](*given)))
    else:
        main()
