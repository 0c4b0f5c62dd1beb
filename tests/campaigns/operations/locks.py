"""Checks mutual exclusion of a lock while holders and leaders are killed or paused.

    python -m tests.campaigns.operations.locks [--times 100] [--seed 1]

Six processes contend for one lock with a TTL of 1 s. The holder writes its fencing token in a
fenced write, and logs the times at which it was sure to hold the lock. The clock rates of the
contenders and the three nodes differ by up to 9 %. The exit status is 1 if the logs or the written
tokens show two holders at once.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from dengine import Client, errors
from tests.campaigns.chaos.changes import decreasing_tokens, overlaps
from tests.support.cluster import ROOT, Cluster, eventually
from tests.support.preload import COMPILER, build_library
from tests.support.results import print_result

CONTENDERS = 6
RATES = ("1.0", "1.045", "1.09")
FAULTS = {"nothing": 8, "holder pauses": 5, "holder dies": 3, "leader dies": 3, "leader pauses": 1}
PAUSES_S = (0.5, 3.0)
WITHIN_S = 20.0  # timeout for the lock to change holders
HOLDER = """
import random, sys, time
from dengine import Client, errors

with Client(sys.argv[1]) as client, open(sys.argv[2], "a", buffering=1) as notes:
    while True:
        try:
            with client.lock("baton", ttl=1) as lock:
                end = time.monotonic() + random.uniform(0.05, 0.4)
                while time.monotonic() < end:
                    at = time.time()            # read first: it may be paused at any point
                    if lock.lost:
                        break
                    notes.write(f"{lock.token} {at}\\n")
                    client.put("held", str(lock.token), fence=lock, timeout=1)
        except errors.LeaseLostError:
            notes.write("lost\\n")
        except errors.UnavailableError:
            notes.write("unavailable\\n")
"""


class Campaign:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.rng = cluster, random.Random(seed)
        self.urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        self.contenders: list[subprocess.Popen[bytes]] = []
        self.faults: Counter[str] = Counter()
        self.waits: list[float] = []
        self.longest: dict[str, float] = {}

    def add_contender(self) -> None:
        """Start another contender."""
        notes = self.cluster.root / f"notes-{len(self.contenders)}"
        environment = {**os.environ, "DRIFT": self.rng.choice(RATES), "PYTHONPATH": str(ROOT)}
        with notes.with_suffix(".log").open("wb") as log:
            self.contenders.append(
                subprocess.Popen(
                    [sys.executable, "-c", HOLDER, ",".join(self.urls), str(notes)],
                    env=environment,
                    stdout=log,
                    stderr=log,
                )
            )

    def holder(self, client: Client) -> tuple[int, int]:
        """Return the holder's token and process ID, or zeros if the lock is free."""
        with suppress(errors.UnavailableError):
            keys = [*client.keys("baton/lock@", consistency="linearizable", timeout=1.0)]
            if waiting := [found for key in keys if (found := client.entry(key, timeout=1.0))]:
                first = min(waiting, key=lambda each: each.mod_revision)
                return first.mod_revision, int(first.value.split()[-1])
        return 0, 0

    def active_holder(self, client: Client) -> tuple[int, int] | None:
        """Return the holder, if it has already written its token."""
        token, pid = self.holder(client)
        with suppress(errors.UnavailableError):
            if token and client.get("held") == str(token).encode():
                return token, pid
        return None

    def inject_fault(self, client: Client) -> None:
        """Inject a fault into the holder or the leader, and wait for the lock to change holders."""
        what = self.rng.choices([*FAULTS], [*FAULTS.values()])[0]
        token, pid = eventually("a holder writes", lambda: self.active_holder(client), WITHIN_S)
        begun = time.monotonic()
        again: tuple[float, int] | None = None  # when to resume which process
        dead = 0
        if what == "holder dies":
            os.kill(pid, signal.SIGKILL)
            self.add_contender()
        elif what == "holder pauses":
            os.kill(pid, signal.SIGSTOP)
            again = begun + self.rng.uniform(*PAUSES_S), pid
        elif what != "nothing" and (leader := self.cluster.leader()):
            process = self.cluster.nodes[leader].process
            assert process is not None
            if what == "leader dies":
                self.cluster.kill(leader)
                dead = leader
            else:
                process.send_signal(signal.SIGSTOP)
                again = begun + self.rng.uniform(*PAUSES_S), process.pid

        def is_next() -> bool:
            nonlocal again
            if again and time.monotonic() > again[0]:
                os.kill(again[1], signal.SIGCONT)
                again = None
            return self.holder(client)[0] > token

        try:
            eventually(f"the lock changes holders after '{what}'", is_next, WITHIN_S)
        finally:
            if again:
                time.sleep(max(0.0, again[0] - time.monotonic()))
                os.kill(again[1], signal.SIGCONT)
            if dead:
                start(self.cluster, dead, self.rng)
        self.waits.append(time.monotonic() - begun)
        self.faults[what] += 1
        self.longest[what] = max(round(self.waits[-1], 2), self.longest.get(what, 0.0))

    def end(self) -> None:
        for process in self.contenders:
            process.kill()
        for process in self.contenders:
            process.wait()


def start(cluster: Cluster, node: int, rng: random.Random) -> None:
    """Start a node with a random clock rate."""
    os.environ["DRIFT"] = rng.choice(RATES)
    try:
        cluster.start(node)
    finally:
        os.environ["DRIFT"] = "1.0"


def written(client: Client) -> list[int]:
    """Return all tokens that were written, in revision order."""
    found: list[int] = []
    with client.watch("held", since=0, timeout=1) as watch, suppress(TimeoutError):
        for event in watch:
            found += [int(change.value) for change in event.changes if change.value]
    return found


def campaign(root: Path, times: int, seed: int, contenders: int = CONTENDERS) -> dict[str, Any]:
    rng = random.Random(f"nodes {seed}")
    library = build_library(Path(__file__).with_name("drift.c"), root) if COMPILER else None
    before = dict(os.environ)
    if library:
        os.environ["LD_PRELOAD"] = str(library)
    cluster = Cluster(root / "nodes")
    race = Campaign(cluster, seed)
    begun = time.monotonic()
    try:
        for node in cluster.nodes:
            start(cluster, node, rng)
        cluster.wait_leader()
        for _ in range(contenders):
            race.add_contender()
        with Client(race.urls) as client:
            for n in range(times):
                race.inject_fault(client)
                print(f"\r{n + 1} of {times}: {race.waits[-1]:.1f} s ", end="", file=sys.stderr)
            race.end()
            tokens = written(client)
    except BaseException:
        cluster.print_logs()
        raise
    finally:
        print(file=sys.stderr)
        race.end()
        cluster.stop()
        os.environ.clear()
        os.environ.update(before)
    lines = [
        line
        for notes in cluster.root.glob("notes-*[0-9]")
        for line in notes.read_text().split("\n")
    ]
    notes = [
        (int(token), float(at)) for token, _, at in (line.partition(" ") for line in lines) if at
    ]
    return {
        "hand-overs of a lock": times,
        "tokens": len({token for token, _ in notes}),
        "seed": seed,
        "faults": dict(race.faults),
        "clocks apart": "9 %" if library else "0 %: no compiler",
        "next holder after s": {
            name: round(np.quantile(race.waits or np.nan, q, method="inverted_cdf").item(), 2)
            for name, q in (("p50", 0.5), ("p99", 0.99), ("max", 1))
        },
        "longest s": race.longest,
        "told that it was lost": lines.count("lost"),
        "writes": len(tokens),
        "seconds": round(time.monotonic() - begun),
        "violations": overlaps(notes) + decreasing_tokens(tokens),
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.locks", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--times", type=int, default=100, help="number of holder changes")
    parser.add_argument("--seed", type=int, default=1)
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-locks-") as root:
        result = campaign(Path(root), a.times, a.seed)
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
