"""Features under pressure: a lock with many waiters, a contended key, and mass expiry.

The time per hand-over is measured after all waiters have joined the queue, in turns for a short and
a long queue. The client talks to one node in another process.
"""

import asyncio
import statistics
import sys
import time
from itertools import pairwise
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.common import arguments, console, machine, report, scratch, table
from tests.support.cluster import Cluster

FEW, TASKS, PART = 10, 250, 10_000


async def hand_over_us(db, waiters: int) -> float:
    """Returns the median time between two holders."""
    times = []

    async def wait() -> None:
        async with db.lock("job", ttl=60):
            times.append(time.perf_counter())

    async with db.lock("job", ttl=60):
        tasks = [asyncio.create_task(wait()) for _ in range(waiters)]
        while await db.count("job/lock@") <= waiters:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    await asyncio.gather(*tasks)
    assert len(times) == waiters
    times = times[:max(FEW, waiters // 10)]     # while the queue is still long
    return statistics.median(b - a for a, b in pairwise(times)) * 1e6


async def runs_per_transaction(db) -> float:
    runs = []

    async def take(t) -> None:
        runs.append(1)
        t["stock"] = str(int(await t.get("stock")) - 1)

    await db.put("stock", str(TASKS))
    await asyncio.gather(*[db.transact(take) for _ in range(TASKS)])
    assert await db.get("stock") == b"0"
    return len(runs) / TASKS


async def measure(db, waiters: int, rounds: int) -> dict[str, float]:
    async with db:
        few, many = [], []
        for _ in range(rounds):
            few += [await hand_over_us(db, FEW) for _ in range(10)]
            many.append(await hand_over_us(db, waiters))
        return {f"hand-over with {FEW} waiters, us": statistics.median(few),
                f"hand-over with {waiters:,} waiters, us": statistics.median(many),
                f"runs per transact, {TASKS} tasks": await runs_per_transaction(db)}


def expiry_s(directory: Path, keys: int, strategy: str) -> float:
    """Returns how long after their common deadline the last of the keys can still be read."""
    with dengine.open(directory, strategy=strategy) as store:
        deadline = time.monotonic() + 2 + keys / 100_000
        for part in range(keys // PART):
            steps = [{"put": {"key": b"cache/%d/%d" % (part, n), "value": b"v"}}
                     for n in range(PART)]
            ttl = deadline - time.monotonic()
            for step in steps:
                step["put"]["ttl"] = ttl
            store.txn(then=steps)
        while len(store):
            time.sleep(0.01)
        return time.monotonic() - deadline


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--waiters", type=int, default=5000)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with scratch(options) as directory, Cluster(directory / "node", 1) as cluster:
        engine = dengine.Engine.open(directory / "engine",
                                     overrides={"raft.persistence.strategy": "MemFirst"})
        client = dengine.AsyncClient(f"127.0.0.1:{cluster.nodes[1].http}", timeout=30)
        figures = {
            f"{type(db).__name__}: {what}": figure for db in (engine, client)
            for what, figure in asyncio.run(measure(db, options.waiters, options.rounds)).items()}
        for strategy in ("MemFirst", "DiskFirst"):
            figures[f"Store, {strategy}: {options.keys:,} keys expire, s"] = expiry_s(
                directory / strategy, options.keys, strategy)
    shown = table("Features under pressure", "-what", "measured")
    for what, figure in figures.items():
        shown.add_row(what, f"{figure:,.2f}")
    console.print(shown, machine(), sep="\n")
    report(options, [figures], shown=shown)


if __name__ == "__main__":
    main()
