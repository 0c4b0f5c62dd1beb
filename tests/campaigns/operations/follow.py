"""Follows a prefix with one watch while successive leaders are killed.

    python -m tests.campaigns.operations.follow [--kills 100]

Writers put and delete keys inside and outside the prefix, sometimes two at one revision. Each
change includes the previous value, which exposes missing, duplicated and reordered changes. The
exit status is 1 if there was such a change, or if an acknowledged write was delivered incorrectly.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np

from dengine import Client, errors
from tests.campaigns.chaos.changes import Changes, WatchLog
from tests.support.cluster import Cluster, eventually
from tests.support.results import print_result

PREFIX = b"followed/"
MARK, END = PREFIX + b"mark", PREFIX + b"the end"
WRITERS = 4
PAUSE_S = 0.002  # throttles the writers, because all changes are kept in memory
WITHIN_S = 20.0  # timeout for seeing a write made under the next leader


class Writers:
    """Writers that use all nodes. `acked` holds the acknowledged changes by revision."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.acked: dict[int, Changes] = {}
        self.unknown = 0
        self.stopping = threading.Event()

    def write(self, number: int) -> None:
        n = 0
        with Client(self.urls) as client:
            while not self.stopping.wait(PAUSE_S):
                n += 1
                try:
                    self.step(client, PREFIX + b"%d/" % number, n)
                except errors.UnavailableError:
                    self.unknown += 1

    def step(self, client: Client, own: bytes, n: int) -> None:
        """Make one of four kinds of write, in rotation. A key never gets the same value twice."""
        value = b"%d" % n
        if n % 4 == 0:
            client.put(b"beside " + own, value)
        elif n % 4 == 1:
            with client.batch() as batch:
                batch[own + b"a"] = batch[own + b"b"] = value
            self.acked[batch.revision] = {own + b"a": value, own + b"b": value}
        elif n % 4 == 2:
            client.delete(own + b"b")
        else:
            self.acked[client.put(own + b"a", value)] = {own + b"a": value}


class Campaign:
    """Runs the watch and kills leaders."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        first = cluster.wait_leader()  # the watch starts there, so the first kill hits it
        self.urls = [
            f"http://127.0.0.1:{cluster.nodes[i].http}"
            for i in sorted(cluster.nodes, key=lambda i: i != first)
        ]
        self.writers = Writers(self.urls)
        self.log = WatchLog(PREFIX)
        self.waits: list[float] = []
        self.moved = 0  # kills of the node that served the watch

    def kill(self, client: Client) -> None:
        """Kill the leader, and restart it once the watch delivers a write under its successor."""
        leader = self.cluster.wait_leader()
        self.moved += self.cluster.metrics(leader)["watches"] > 0
        begun = time.monotonic()
        self.cluster.kill(leader)
        self.cluster.wait_leader(other_than=[leader])
        value = b"%d" % len(self.waits)
        mark = client.put(MARK, value)
        self.writers.acked[mark] = {MARK: value}
        eventually("the watch resumes", lambda: self.log.revision >= mark, WITHIN_S)
        self.waits.append(time.monotonic() - begun)
        self.cluster.start(leader)
        self.cluster.wait_caught_up(leader)

    def run(self, kills: int) -> list[str]:
        """Run the campaign and return the violations."""
        with (
            Client(self.urls) as client,
            ThreadPoolExecutor() as pool,
            client.watch(prefix=PREFIX, previous=True, timeout=WITHIN_S) as watch,
        ):
            following = pool.submit(self.follow, watch)
            writing = [pool.submit(self.writers.write, n) for n in range(WRITERS)]
            try:
                for n in range(kills):
                    self.kill(client)
                    print(f"\r{n + 1} of {kills}: {self.waits[-1]:.1f} s ", end="", file=sys.stderr)
            finally:
                self.writers.stopping.set()
                print(file=sys.stderr)
            for each in writing:
                each.result()
            self.writers.acked[client.put(END, b"")] = {END: b""}
            following.result()
            self.log.compare(self.writers.acked)
            if self.log.state != (end := dict(client.items(PREFIX))):
                self.log.report(f"the events add up to {self.log.state}, but the store has {end}")
            return self.log.violations

    def follow(self, watch: Any) -> None:
        """Consume the watch until END. TimeoutError and CompactedError propagate."""
        for event in watch:
            self.log.take(event)
            if event.changes[0].key == END:
                return


def campaign(root: Path, kills: int) -> dict[str, Any]:
    begun = time.monotonic()
    with Cluster(root / "nodes") as cluster:
        race = Campaign(cluster)
        violations = race.run(kills)
    return {
        "leaders killed under a watch": kills,
        "which told it": race.moved,
        "events": len(race.log.changes),
        "acknowledged": len(race.writers.acked),
        "writes without an answer": race.writers.unknown,
        "next change after s": {
            name: round(np.quantile(race.waits or np.nan, q, method="inverted_cdf").item(), 2)
            for name, q in (("p50", 0.5), ("p99", 0.99), ("max", 1))
        },
        "seconds": round(time.monotonic() - begun),
        "violations": violations,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.follow", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--kills", type=int, default=100, help="number of leaders to kill -9")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-follow-") as root:
        result = campaign(Path(root), a.kills)
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
