"""What ranges, transactions and watches cost, in the process and over HTTP.

A transaction and a put are measured in turns. A watcher is a task that awaits the next event; the
time ends when the last of them has it.
What limits it: on MemFirst most of a put is one system call, which a transaction makes once too;
tasks of one interpreter are woken one after the other.
"""

import asyncio
import http.client
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.common import arguments, console, machine, report, scratch, table
from benchmarks.goals import spread
from tests.support.cluster import Cluster

KEYS = [f"key{i}" for i in range(3)]
VALUE = b"v" * 64
ITEMS = 1000


def spent(work: Callable[[], object], times: int) -> float:
    """Seconds of one."""
    began = time.perf_counter()
    for _ in range(times):
        work()
    return (time.perf_counter() - began) / times


def in_the_process(directory: Path, rounds: int, times: int) -> dict[str, list[float]]:
    compare = [{"key": key, "version": {">": 0}} for key in KEYS]
    then = [{"put": {"key": key, "value": VALUE}} for key in KEYS]
    found: dict[str, list[float]] = {"txn": [], "scan": []}
    with dengine.open(directory / "store", strategy="MemFirst") as store:
        store.update({key: VALUE for key in KEYS})
        store.update({f"range/{i:07}": VALUE for i in range(10 * ITEMS)})
        assert store.txn(compare, then).succeeded
        for _ in range(rounds):
            put = spent(lambda: store.put(KEYS[0], VALUE), times)
            found["txn"].append(spent(lambda: store.txn(compare, then), times) / put)
            found["scan"].append(1e6 * spent(
                lambda: list(store.items("range/", limit=ITEMS)), max(1, times // 20)))
    return found


def over_http(directory: Path, rounds: int, times: int) -> list[float]:
    """Milliseconds of a page."""
    with Cluster(directory / "http", 1) as cluster:
        cluster.wait_leader()
        port = cluster.nodes[1].http
        with dengine.Client(f"http://127.0.0.1:{port}") as client, client.batch() as batch:
            for i in range(ITEMS):
                batch[f"range/{i:07}"] = VALUE
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)

        def ask() -> None:
            connection.request("GET", f"/kv?prefix=range/&limit={ITEMS}")
            answer = connection.getresponse()
            assert answer.status == 200
            assert len(answer.read()) > ITEMS * len(VALUE)

        ask()
        found = [1e3 * spent(ask, max(1, times // 20)) for _ in range(rounds)]
        connection.close()
        return found


async def watched(directory: Path, rounds: int, watchers: int) -> list[float]:
    """Milliseconds from a put until the last of them was told."""
    found = []

    async def told(watch: AsyncIterator[dengine.Event]) -> tuple[int, float]:
        event = await anext(watch)
        return event.revision, time.perf_counter()

    async with dengine.Engine.open(directory / "engine") as engine:
        await engine.wait_leader(timeout=10)
        watches = [engine.watch("k") for _ in range(watchers)]
        for watch in watches:
            await watch.begin()
        for _ in range(rounds):
            tasks = [asyncio.create_task(told(watch)) for watch in watches]
            await asyncio.sleep(0.05)           # all of them wait
            revision = await engine.put("k", VALUE)
            began = time.perf_counter()
            moments = await asyncio.gather(*tasks)
            found.append(1e3 * (max(at for _, at in moments) - began))
            assert all(seen == revision for seen, _ in moments)
        for watch in watches:
            await watch.aclose()
    return found


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--times", type=int, default=2000, help="puts and transactions of a round")
    parser.add_argument("--watchers", type=int, default=1000)
    options = parser.parse_args()
    with scratch(options) as directory:
        with console.status("transactions and scans"):
            goals = in_the_process(directory, options.rounds, options.times)
        with console.status("pages over HTTP"):
            goals["scan http"] = over_http(directory, options.rounds, options.times)
        with console.status(f"{options.watchers:,} watchers"):
            goals["watchers"] = asyncio.run(watched(directory, options.rounds, options.watchers))
    shown = table("Ranges, transactions and watches", "-work", "measured")
    for name, work, unit in (
            ("txn", "a transaction of 3 comparisons and 3 puts", "x"),
            ("scan", "a scan of 1,000 keys", "µs"), ("scan http", "the same over HTTP", "ms"),
            ("watchers", f"one change to {options.watchers:,} watchers", "ms")):
        shown.add_row(work, spread(goals[name], unit))
    console.print(shown, machine(), sep="\n")
    report(options, [{"name": name, "rounds": figures} for name, figures in goals.items()], goals,
           shown=shown)


if __name__ == "__main__":
    main()
