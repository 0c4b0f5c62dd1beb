"""Checks that acknowledged outcomes of commands hold while nodes and their programs fail.

    python -m tests.campaigns.operations.outcomes [--faults 200] [--seed 1]

Clients call a state machine on each of three nodes. Nodes are killed, stopped and paused, and the
program on one or two of them is broken, also while they run. At the end, all nodes restart with the
right program. Every result, refusal, failure and query must match their state, or the exit status
is 1.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import tempfile
import threading
import time
from collections import Counter
from itertools import accumulate, count
from pathlib import Path
from typing import Any, Self

from dengine import Client
from tests.machines import journal
from tests.released.clusters import Journals
from tests.support.cluster import Cluster, eventually, request
from tests.support.results import print_result

WAIT_S = 60.0
PAUSE_S = 1.5  # long enough for another node to record the outcomes
FAULTS = {
    "break one": 3,
    "kill the leader": 1,
    "break two": 3,
    "pause": 3,
    "kill all": 1,
    "stop": 1,
}  # with their weights


class Callers:
    """Two threads per node that call the journal, and remember what they were told."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.entries, self.done = cluster, count(1), threading.Event()
        self.results: dict[int, int] = {}  # entry -> checksum
        self.errors: dict[int, int] = {}  # entry -> HTTP status
        self.reads: list[tuple[int, int]] = []  # a checksum acknowledged before, the one read
        self.newest = 0
        self.threads = [
            threading.Thread(target=self.call, args=(node.http,))
            for node in [*cluster.nodes.values()] * 2
        ]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join()

    def call(self, port: int) -> None:
        while not self.done.is_set():
            entry = next(self.entries)
            response = request(
                port,
                "POST",
                "/machines/journal/add",
                json.dumps([entry, entry % 5 == 0]).encode(),
                {"Idempotency-Key": str(entry)} if entry % 2 else {},
            )
            if response.status == 200:
                self.results[entry] = self.newest = response.json["result"]
            else:
                self.errors[entry] = response.status
            if entry % 3 == 0:
                before = self.newest
                read = request(port, "POST", "/machines/journal/head?consistency=linearizable")
                if read.status == 200:
                    self.reads.append((before, read.json["result"]))
            self.done.wait(0.005 if response.status in (200, 400, 406) else 0.1)

    def wait_for_progress(self) -> None:
        goal = len(self.results) + 30
        eventually("more commands succeed", lambda: len(self.results) >= goal, WAIT_S)

    def violations(self) -> list[str]:
        """Compare all responses with the state of each node."""
        entries, *others = [entries_of(self.cluster, i) for i in self.cluster.nodes]
        checksums = [*accumulate(entries, journal.chained, initial=0)]
        applied = dict(zip(entries, checksums[1:], strict=True))
        position = {checksum: i for i, checksum in enumerate(checksums)}
        return [
            *(["the nodes differ"] if any(each != entries for each in others) else []),
            *(["a command was applied twice"] if len(applied) < len(entries) else []),
            *(
                f"{entry} returned {result}, but has {applied.get(entry)}"
                for entry, result in self.results.items()
                if applied.get(entry) != result
            ),
            *(
                f"{entry} got status {status}, but was applied"
                for entry, status in self.errors.items()
                if entry in applied and status not in (0, 504)
            ),
            *(
                f"a query saw {seen}, which was stale or taken back"
                for before, seen in self.reads
                if position.get(seen, -1) < position.get(before, 0)
            ),
        ]


def entries_of(cluster: Cluster, node: int) -> Any:
    with Client(f"127.0.0.1:{cluster.nodes[node].http}", timeout=WAIT_S) as client:
        return client.machine("journal").all(consistency="linearizable")


def inject(cluster: Cluster, fault: str, rng: random.Random) -> None:
    """Cause one fault. At least one node always has the right program and a usable state."""
    nodes = rng.sample([*cluster.nodes], 3)
    if fault.startswith("break"):
        repair(cluster, nodes[0])
        entries_of(cluster, nodes[0])
        if fault == "break one":
            repair(cluster, nodes.pop())
        for i in nodes[1:]:
            (cluster.nodes[i].directory / journal.BROKEN).touch()
    elif fault == "pause":
        process = cluster.nodes[nodes[0]].process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        time.sleep(PAUSE_S)
        process.send_signal(signal.SIGCONT)
    elif fault == "stop":
        cluster.terminate(nodes[0])
        cluster.start(nodes[0])
    else:
        killed = nodes if fault == "kill all" else [cluster.wait_leader()]
        cluster.kill(*killed)
        cluster.start(*killed)


def repair(cluster: Cluster, node: int) -> None:
    (cluster.nodes[node].directory / journal.BROKEN).unlink(missing_ok=True)


def campaign(root: Path, faults: int, seed: int) -> dict[str, Any]:
    rng = random.Random(seed)
    plan = [*FAULTS, *rng.choices([*FAULTS], [*FAULTS.values()], k=faults)][:faults]
    with Journals(root) as cluster:
        with Callers(cluster) as callers:
            for fault in plan:
                inject(cluster, fault, rng)
                callers.wait_for_progress()
                assert cluster.alive() == [*cluster.nodes], f"a node stopped after {fault!r}"
        cluster.kill(*cluster.nodes)
        for i in cluster.nodes:
            repair(cluster, i)
        cluster.start(*cluster.nodes)
        statuses = Counter(callers.errors.values())
        return {
            "faults": dict(Counter(plan)),
            "succeeded": len(callers.results),
            "refused": statuses[406],
            "failed": statuses[400],
            "unavailable": statuses[503],
            "of unknown outcome": statuses[504],
            "queries": len(callers.reads),
            "violations": callers.violations(),
        }


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-outcomes-") as root:
        found = campaign(Path(root), options.faults, options.seed)
    return print_result({"what": "outcomes of state machine commands", **found})


if __name__ == "__main__":
    raise SystemExit(main())
