"""One watch that follows a prefix while one leader after the other is killed.

    python -m tests.life.follow [--kills 100]

Writers put and delete keys under the prefix, some of them two at one revision, and others beside
it. Each change comes with the value before, so one that is missing, comes twice or out of order
does not fit what the watch gave until then. Exit status 1: there was such a change, or an
acknowledged write that was not given as it was made.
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

from dengine import Client, errors
from tests.chaos.changes import Changes, Given
from tests.support import evidence
from tests.support.cluster import Cluster, eventually, request
from tests.support.stats import quantile

PREFIX = b"followed/"
MARK, END = PREFIX + b"mark", PREFIX + b"the end"
WRITERS = 4
PAUSE_S = 0.002             # of a writer: the changes of a campaign are kept in memory
WITHIN_S = 20.0             # until a change under the next leader is seen


class Writers:
    """Loops that write through all nodes. `told`: what was acknowledged, by its revision."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.told: dict[int, Changes] = {}
        self.doubtful = 0
        self.enough = threading.Event()

    def write(self, number: int) -> None:
        n = 0
        with Client(self.urls) as client:
            while not self.enough.wait(PAUSE_S):
                n += 1
                try:
                    self.step(client, PREFIX + b"%d/" % number, n)
                except errors.UnavailableError:
                    self.doubtful += 1

    def step(self, client: Client, own: bytes, n: int) -> None:
        """One write of the four kinds, in turns. The value is unique for its keys."""
        value = b"%d" % n
        if n % 4 == 0:
            client.put(b"beside " + own, value)
        elif n % 4 == 1:
            with client.batch() as batch:
                batch[own + b"a"] = batch[own + b"b"] = value
            self.told[batch.revision] = {own + b"a": value, own + b"b": value}
        elif n % 4 == 2:
            client.delete(own + b"b")
        else:
            self.told[client.put(own + b"a", value)] = {own + b"a": value}


class Race:
    """The watch and the leaders that are killed meanwhile."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        first = cluster.wait_leader()           # the watch begins there, so the first kill hits it
        health = cluster.nodes[first].health
        eventually("all nodes are connected, as batches need it",
                   lambda: request(health, "POST", "/admin/upgrade").status == 200, WITHIN_S)
        self.urls = [f"http://127.0.0.1:{cluster.nodes[i].http}"
                     for i in sorted(cluster.nodes, key=lambda i: i != first)]
        self.writers = Writers(self.urls)
        self.given = Given(PREFIX)
        self.waits: list[float] = []
        self.moved = 0                          # kills of the node that told the watch

    def kill(self, client: Client) -> None:
        """One leader; it comes back once the watch has shown a write under the next one."""
        leader = self.cluster.wait_leader()
        self.moved += self.cluster.metrics(leader)["watches"] > 0
        begun = time.monotonic()
        self.cluster.kill(leader)
        self.cluster.wait_leader(other_than=[leader])
        value = b"%d" % len(self.waits)
        mark = client.put(MARK, value)
        self.writers.told[mark] = {MARK: value}
        eventually("the watch goes on", lambda: self.given.revision >= mark, WITHIN_S)
        self.waits.append(time.monotonic() - begun)
        self.cluster.start(leader)
        self.cluster.wait_caught_up(leader)

    def run(self, kills: int) -> list[str]:
        """What must not be."""
        with (Client(self.urls) as client, ThreadPoolExecutor() as pool,
              client.watch(prefix=PREFIX, previous=True, timeout=WITHIN_S) as watch):
            following = pool.submit(self.follow, watch)
            writing = [pool.submit(self.writers.write, n) for n in range(WRITERS)]
            try:
                for n in range(kills):
                    self.kill(client)
                    print(f"\r{n + 1} of {kills}: {self.waits[-1]:.1f} s ", end="",
                          file=sys.stderr)
            finally:
                self.writers.enough.set()
                print(file=sys.stderr)
            for each in writing:
                each.result()
            self.writers.told[client.put(END, b"")] = {END: b""}
            following.result()
            self.given.compare(self.writers.told)
            if self.given.state != (end := dict(client.items(PREFIX))):
                self.given.say(f"it leads to {self.given.state}, and the store has {end}")
            return self.given.wrong

    def follow(self, watch: Any) -> None:
        """Raises what the watch does: TimeoutError if it gives nothing more, CompactedError."""
        for event in watch:
            self.given.take(event)
            if event.changes[0].key == END:
                return


def campaign(root: Path, kills: int) -> dict[str, Any]:
    begun = time.monotonic()
    with Cluster(root / "nodes") as cluster:
        race = Race(cluster)
        wrong = race.run(kills)
    ordered = sorted(race.waits)
    return {"leaders killed under a watch": kills, "which told it": race.moved,
            "events": len(race.given.changes), "acknowledged": len(race.writers.told),
            "writes without an answer": race.writers.doubtful,
            "next change after s": {name: round(quantile(ordered, q), 2) for name, q in (
                ("p50", 0.5), ("p99", 0.99), ("max", 1))},
            "seconds": round(time.monotonic() - begun), "violations": wrong}


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.life.follow",
                                     description=__doc__.split("\n")[0])
    parser.add_argument("--kills", type=int, default=100, help="of leaders, by kill -9")
    parser.add_argument("--evidence", type=Path, help="a file that the result is added to")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-follow-") as root:
        result = campaign(Path(root), a.kills)
    evidence.note(a.evidence, result)
    return 1 if result["violations"] else 0


if __name__ == "__main__":
    sys.exit(main())
