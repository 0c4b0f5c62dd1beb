"""Checks what eight processes read from a node's memory, while it and they are killed and paused.

    python -m tests.shared.readers [--faults 200] [--seed 1] [--cluster]

One process writes numbered batches, each of which replaces, adds and deletes keys. A read must
return exactly one batch. Its number must be at least that of any write or read that had ended when
the read began, and at most that of the last write that was begun: so the history is linearizable.

The node also runs short of memory, and loads a snapshot when it restarts. With --cluster, it is a
follower that is sent snapshots. Reads are then eventual, so their number has no lower bound.
"""

import argparse
import asyncio
import multiprocessing
import os
import random
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import lru_cache
from itertools import count
from pathlib import Path

import dengine
from dengine.errors import NoMemoryError
from tests.shared.processes import WAIT_S, engine_on, helpers, kill, node_pid, paused
from tests.support.cluster import Cluster, eventually
from tests.support.results import print_result

READERS = 8
KEYS = [b"k/%02d" % i for i in range(40)]
FAULTS = ["kill node", "pause node", "kill reader", "pause reader", "fill memory", "kill node"]
CLUSTER_FAULTS = ["lag node", "kill reader", "lag node", "pause reader", "kill node", "lag node"]
SETTINGS = {
    "raft.snapshot.entries": 300,
    "raft.snapshot.keep_bytes": 0,
    "log.segment_bytes": 1 << 20,
    "limits.memory_bytes": 160 << 20,
}
FORK = multiprocessing.get_context("fork")


@lru_cache(64)
def batch(number):
    """Return the keys that exist after a batch. Their sizes cover slabs and larger blocks."""
    rng = random.Random(number)
    repeats = rng.choices([0, 1, 10, 100, 1000], [5, 10, 10, 4, 1], k=len(KEYS))
    return {key: b"%8d" % number * n for key, n in zip(KEYS, [1, *repeats], strict=False) if n}


def write(run):
    db = run.open_writer()
    for number in count(1):
        run.begun.value, values = number, batch(number)
        while run.ended[READERS] != number:
            with suppress(NoMemoryError), db.batch() as changes:
                for key in KEYS:
                    if key in values:
                        changes[key] = values[key]
                    else:
                        del changes[key]
            if db.get(KEYS[0], consistency="linearizable") == values[KEYS[0]]:
                run.ended[READERS] = number


def read(run, slot):
    def in_transaction(t):
        return {key: t.get(key) for key in KEYS}

    db, rng = run.store, random.Random(os.getpid())
    policy = "eventual" if run.cluster else None
    reads = [
        lambda: {KEYS[0]: db.get(KEYS[0], consistency=policy)},
        lambda: dict.fromkeys(KEYS) | dict(db.items("k/", reverse=slot % 2, consistency=policy)),
        lambda: dict(zip(KEYS, db.get_many(KEYS), strict=True)),
        lambda: db.transact(in_transaction),
    ][: 2 if run.cluster else None]
    while True:
        least = 0 if run.cluster else max(run.ended)
        found = rng.choice(reads)()
        number = int(found[KEYS[0]])
        assert least <= number <= run.begun.value, f"read {number} after {least} had ended"
        assert found == {key: batch(number).get(key) for key in found}, f"a part of {number}"
        run.ended[slot] = number
        run.reads[slot] += 1
        if rng.random() < 0.02:
            os.sched_yield()


class Run:
    def __init__(self, root, seed, stack, in_cluster):
        self.stack, self.rng, self.path, self.cluster = stack, random.Random(seed), root, None
        self.begun, self.reads = FORK.RawValue("q"), FORK.RawArray("q", READERS)
        self.ended = FORK.RawArray("q", READERS + 1)  # the last is the writer's
        self.snapshots = 0
        if in_cluster:
            self.cluster = stack.enter_context(Cluster(root, settings=SETTINGS))
            self.leader = self.cluster.wait_leader()
            self.follower = self.leader % 3 + 1
            self.path = self.cluster.nodes[self.follower].data
            self.store = stack.enter_context(dengine.connect(self.path))
        else:
            asyncio.run(self.open())
        self.writer = self.start(write)
        self.wait("the first batch arrives", lambda: KEYS[0] in self.store)
        self.readers = [self.start(read, slot) for slot in range(READERS)]

    async def open(self):
        overrides = SETTINGS | {"raft.persistence.strategy": "MemFirst"}
        async with engine_on(self.path, overrides=overrides):
            self.store = self.stack.enter_context(dengine.connect(self.path))

    def open_writer(self):
        if self.cluster is None:
            return self.store
        others = (node for i, node in self.cluster.nodes.items() if i != self.follower)
        return dengine.Client([f"http://127.0.0.1:{node.http}" for node in others], timeout=WAIT_S)

    def start(self, target, *arguments):
        process = FORK.Process(target=target, args=(self, *arguments))
        process.start()
        self.stack.callback(process.join)
        self.stack.callback(process.kill)
        return process

    def wait(self, what, holds):
        def probe():
            for each in (self.writer, *getattr(self, "readers", ())):
                if not each.is_alive():
                    sys.exit("a process has failed")
            return holds()

        eventually(what, probe, 4 * WAIT_S)

    def advance(self, batches):
        target = self.begun.value + batches
        self.wait("all readers see new batches", lambda: min(self.ended) >= target)

    def inject(self, fault):
        slot = self.rng.randrange(READERS)
        pid = self.readers[slot].pid if "reader" in fault else node_pid(self.path)
        if fault.startswith("pause"):
            with paused(pid):
                time.sleep(self.rng.uniform(0, 0.2))
        elif fault == "fill memory":
            with suppress(NoMemoryError):
                for number in range(1000):
                    self.store[f"ballast/{number}"] = bytes(self.rng.randrange(1 << 20))
                raise AssertionError("the memory limit had no effect")
            self.store.delete_range("ballast/")
        elif fault == "lag node":
            before = self.installed()
            with paused(pid):
                self.outrun()
            self.advance(1)
            self.snapshots += self.installed() - before
        elif fault == "kill reader":
            kill(pid)
            self.readers[slot] = self.start(read, slot)
        elif self.cluster:
            self.cluster.kill(self.follower)
            self.cluster.start(self.follower)
        else:
            kill(pid)

    def installed(self):
        return self.store._call("status")["counters"]["snapshots_installed"]

    def outrun(self):
        """Let the others drop the entries that the follower needs next."""
        others = [node.data for i, node in self.cluster.nodes.items() if i != self.follower]
        with ExitStack() as stack:
            stores = [stack.enter_context(dengine.connect(each)) for each in others]
            for _ in range(42):  # more than the follower's socket takes
                stores[0]["filler"] = os.urandom(500_000)
            for each in stores:
                each._call("compact", timeout=WAIT_S)


def campaign(root, faults, seed, in_cluster):
    kinds = CLUSTER_FAULTS if in_cluster else FAULTS
    began, plan = time.monotonic(), [kinds[i % len(kinds)] for i in range(faults)]
    with ExitStack() as stack:
        run = Run(root, seed, stack, in_cluster)
        for fault in plan:
            run.advance(20)
            run.inject(fault)
        run.advance(20)
    eventually("the helper exits", lambda: not helpers(root), WAIT_S)
    assert run.snapshots or not in_cluster, "no snapshot was installed"
    return {
        "seed": seed,
        "faults": dict(sorted(Counter(plan).items())),
        "batches": run.begun.value,
        "reads": sum(run.reads),
        "installed_snapshots": run.snapshots,
        "seconds": round(time.monotonic() - began),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cluster", action="store_true", help="read a follower")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-readers-") as root:
        result = campaign(Path(root), options.faults, options.seed, options.cluster)
    print_result(result)


if __name__ == "__main__":
    sys.exit(main())
