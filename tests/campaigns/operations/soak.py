"""Keeps three nodes behind Nginx and a shared store busy, and checks that their usage levels off.

    python -m tests.campaigns.operations.soak [--minutes 60]

Callers write values of changing sizes, contend for a lock, watch and reconnect. No call may fail.
Meanwhile the data grows by 400 MiB again and again, which is then deleted or expires. Each time,
the nodes must return memory, and disk space when told to drop the past. Usage is sampled in
between, while the data is small.

The peaks of memory, disk space and descriptors in the last third of the run must be those of the
second third, and so must the lowest memory. The first third is for logs and histories to fill,
which takes several minutes.

Run it on an idle machine. Peaks vary with timing, because the largest values briefly add about
50 MiB, and the samples of a third may miss that moment. A leak raises the lowest memory too.
"""

import argparse
import itertools
import math
import os
import random
import tempfile
import threading
import time
from collections import defaultdict
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import dengine
from tests.campaigns.operations.memory import memory_bytes
from tests.shared.processes import node_pid
from tests.support.cluster import Cluster, eventually
from tests.support.proxies import proxy_process
from tests.support.results import print_result

KEYS = 2000
SIZES = (100, 3000, 40_000, 500, 12_000)  # the largest value of successive passes over the keys
PAUSE_S, SAMPLE_S, WAIT_S = 0.002, 0.5, 30
BULK_MIB = 400
BATCH_BYTES = 512 << 10
BULK_SIZES = (1024, 65_536, 4096)  # the size of its values, in successive cycles
SETTLE_S = 15  # for memory to be returned after a deletion
SMALL_S = 60  # how long the data stays small in each cycle
GROWTH = 1.05
SLACK = {
    "lowest MiB": 8,
    "memory MiB": 8,
    "disk MiB": 64,  # one segment of the log
    "descriptors": 8,
}


class Callers:
    """The load on one store. Each public method is one step of a caller."""

    def __init__(self, url, db):
        self.url, self.db, self.rng = url, db, random.Random(1)

    def write(self, n):
        value = self.rng.randbytes(self.rng.randrange(SIZES[n // KEYS % len(SIZES)]))
        self.db.put(key := f"value/{n % KEYS}", value)
        assert self.db.get(key) == value

    def expire(self, n):
        with self.db.lock(f"job/{n}"):
            self.db.put(f"brief/{n}", "v", ttl=2)
        assert f"brief/{n - 1000}" not in self.db  # written at least 20 s ago

    def count(self, _):
        with self.db.lock("counter", timeout=WAIT_S) as lock:
            self.db.put("count", str(int(self.db.get("count", 0)) + 1), fence=lock)

    def reconnect(self, n):
        with dengine.connect(self.url) as db, db.watch("visit", timeout=WAIT_S) as watch:
            for _ in range(20):
                db.transact(lambda txn: txn.put("visit", str(int(txn.get("visit", 0)) + 1)))
            seen = [int(next(watch).changes[0].value) for _ in range(20)]
            assert seen == [*range(20 * n + 1, 20 * n + 21)]


def repeat(step, stop, pause_s):
    """Return the number of steps."""
    n = 0
    while not stop.wait(pause_s):
        step(n)
        n += 1
    return n


def usage(pids, directory):
    blocks = 0
    for file in directory.rglob("*") if directory else ():
        with suppress(FileNotFoundError):
            blocks += file.stat().st_blocks
    return {
        "memory MiB": sum(map(memory_bytes, pids)) >> 20,
        "descriptors": sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids),
        **({"disk MiB": blocks >> 11} if directory else {}),
    }


def growing(figures):
    return [
        f"{name}: {kind} grew from {before} to {after}"
        for (name, kind), (_, before, after) in figures.items()
        if after > before * GROWTH + SLACK[kind]
    ]


def grow_and_shrink(db, nodes, cycle):
    """Add the bulk and remove it. Each node must return half of its size in memory, and on disk
    once it has dropped its past."""
    size = BULK_SIZES[cycle % len(BULK_SIZES)]
    for keys in bulk_keys(size):
        db.update({key: os.urandom(size) for key in keys})
    assert db.count("bulk/") == (BULK_MIB << 20) // size
    large = [usage(*node) for node in nodes]

    if cycle % 2:
        for keys in bulk_keys(size):
            db.txn(then=[{"touch": {"key": key, "ttl": 1}} for key in keys])
    else:
        db.delete_range("bulk/")
    eventually("the bulk is gone", lambda: db.count("bulk/", limit=1) == 0, WAIT_S)
    for node, before in zip(nodes, large, strict=True):
        for kind in ("memory MiB", "disk MiB"):
            if kind == "disk MiB":
                with dengine.connect(node[1]) as local:
                    local._call("compact", timeout=WAIT_S)
            shrunk = partial(has_shrunk, node, kind, before)
            eventually(f"{node} has shrunk from {before}", shrunk, WAIT_S)


def bulk_keys(size):
    """Yield the keys of each batch. A list of all would distort the memory of the callers."""
    for batch in range((BULK_MIB << 20) // BATCH_BYTES):
        yield [f"bulk/{batch}/{n}" for n in range(BATCH_BYTES // size)]


def has_shrunk(node, kind, before):
    return usage(*node)[kind] < before[kind] - BULK_MIB / 2


def sample(users, callers, seconds, resize):
    """Return the peaks and the lowest memory of each third, and the number of calls of `resize`.

    Stop if a caller fails.
    """
    peaks = defaultdict(lambda: [0, 0, 0])
    lowest = defaultdict(lambda: [math.inf] * 3)
    began = small_since = time.monotonic()
    cycles = 0
    while (third := int(3 * (time.monotonic() - began) / seconds)) < 3:
        for name, user in users.items():
            used = usage(*user)
            least = lowest[name, "lowest MiB"]
            least[third] = min(least[third], used["memory MiB"])
            for kind, value in used.items():
                peaks[name, kind][third] = max(peaks[name, kind][third], value)
        for failed in wait(callers, SAMPLE_S, FIRST_EXCEPTION).done:
            failed.result()
        if time.monotonic() - small_since > SMALL_S:
            resize(cycles)
            cycles += 1
            time.sleep(SETTLE_S)
            small_since = time.monotonic()
    return peaks | lowest, cycles


def campaign(root, seconds):
    with ExitStack() as stack:
        nodes = stack.enter_context(Cluster(root, strategy="DiskFirst")).nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        front, nginx = stack.enter_context(proxy_process("nginx", ports, root))
        urls = {"cluster": f"http://127.0.0.1:{front}", "shared": str(root / "shared")}
        stores = {name: stack.enter_context(dengine.connect(url)) for name, url in urls.items()}
        mirrors = {name: stack.enter_context(db.mirror("value/1")) for name, db in stores.items()}
        pool, stop = stack.enter_context(ThreadPoolExecutor(10)), threading.Event()
        stack.callback(stop.set)
        running = {}
        for name, db in stores.items():
            each = Callers(urls[name], db)
            running[name] = [pool.submit(repeat, each.write, stop, PAUSE_S)] + [
                pool.submit(repeat, step, stop, 10 * PAUSE_S)
                for step in (each.expire, each.reconnect, each.count, each.count)
            ]
        workers = Path(f"/proc/{nginx.pid}/task/{nginx.pid}/children").read_text().split()
        users = {
            **{f"node {node.id}": ([node.process.pid], node.data) for node in nodes},
            "helper": ([node_pid(root / "shared")], root / "shared"),
            "nginx": (workers, None),
            "callers": ([os.getpid()], None),
        }

        def resize(cycle):
            grow_and_shrink(stores["cluster"], [users[f"node {node.id}"] for node in nodes], cycle)
            grow_and_shrink(stores["shared"], [users["helper"]], cycle)

        callers = [*itertools.chain(*running.values())]
        figures, cycles = sample(users, callers, seconds, resize)
        stop.set()
        result = {"minutes": seconds / 60, "cycles": cycles}
        for name, db in stores.items():
            writes, free, watches, *locks = (caller.result() for caller in running[name])
            assert int(db["count"]) == sum(locks), "two callers held the lock"
            mirrors[name].wait(db.put("value/1", "last"), timeout=WAIT_S)
            assert dict(mirrors[name].items()) == dict(db.items("value/1"))
            result[name] = {"values": writes, "locks": free + sum(locks), "watches": watches}
    result |= {" ".join(key): values for key, values in figures.items()}
    return result | {"violations": growing(figures)}


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--minutes", type=float, default=60)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-soak-") as root:
        found = campaign(Path(root), 60 * options.minutes)
    print_result({"what": "peaks in each third of a soak test", **found})
    assert found["cycles"], "the run is too short: the data never grew"
    assert all(found["callers descriptors"]), "the run is too short: a third has no samples"
    return 1 if found["violations"] else 0


if __name__ == "__main__":
    raise SystemExit(main())
