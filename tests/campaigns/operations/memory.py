"""Fills three nodes to their memory limit, and restarts, overwrites, empties and refills them.

    python -m tests.campaigns.operations.memory [--limit-mib 512] [--sizes 1000000,200,1000000]

Each refill uses the next value size, while a follower that holds the old data is down. It then gets
a snapshot. The nodes' memory must stay below the limit throughout, and every node must
have exactly the acknowledged data. The exit status is 1 otherwise.
"""

from __future__ import annotations

import argparse
import base64
import itertools
import json
import multiprocessing
import os
import random
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from dengine import Client
from tests.support.cluster import Answer, Cluster, eventually, request
from tests.support.results import print_result

WRITERS = 24  # threads, spread over the running nodes
GROUP_BYTES, GROUP_KEYS = 1_000_000, 1000  # the most that one transaction writes
SAMPLE_S = 0.002
WAIT_S = 120.0
TEXT = base64.b64encode(random.Random(1).randbytes(3 << 20)).decode()  # LZ4 cannot compress it


class Sampler:
    """Samples the nodes' memory in a process, which the writers' threads cannot delay."""

    def __init__(self) -> None:
        context = multiprocessing.get_context("spawn")
        self.pids, self.peak = context.Array("q", 3), context.Value("q", 0)
        self.process = context.Process(target=sample, args=(self.pids, self.peak), daemon=True)
        self.process.start()

    def watch(self, cluster: Cluster) -> None:
        self.pids[:] = [node.process.pid if node.process else 0 for node in cluster.nodes.values()]

    def take_peak(self) -> int:
        with self.peak.get_lock():
            peak: int = self.peak.value
            self.peak.value = 0
        return peak

    def close(self) -> None:
        self.process.kill()
        self.process.join()


def sample(pids: Any, peak: Any) -> None:
    parent = os.getppid()
    while os.getppid() == parent:
        time.sleep(SAMPLE_S)
        for pid in pids[:]:
            with suppress(OSError), peak.get_lock():  # it may be down
                peak.value = max(peak.value, memory_bytes(pid))


def memory_bytes(pid: int) -> int:
    """Return the resident memory that no file on a disk backs. A node's data is shared memory."""
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s*(\d+)", status))) << 10


class Run:
    """Writes groups of keys, each in one transaction, and knows which version of each is stored."""

    def __init__(self, cluster: Cluster, limit: int, sampler: Sampler) -> None:
        self.cluster, self.limit = cluster, limit
        self.size = 0
        self.versions: dict[int, int] = {}  # acknowledged, by group
        self.numbers = itertools.count()  # for groups and versions
        self.unknown: list[str] = []  # first keys of the writes whose outcome had to be read
        self.sampler = sampler
        self.phases: dict[str, str] = {}
        self.violations: list[str] = []

    def play(self, sizes: Sequence[int]) -> None:
        self.size = sizes[0]
        with self.phase("fill"):
            self.fill()
        for size in sizes[1:]:
            with self.phase("restart"):
                self.cluster.kill(*self.cluster.nodes)
                self.start(*self.cluster.nodes)
            with self.phase("overwrite"):
                self.overwrite_during_snapshots()
                self.fill()
            follower = self.cluster.wait_leader() % 3 + 1
            self.cluster.kill(follower)
            with self.phase("empty"):
                self.delete(list(self.versions))
            self.size = size
            with self.phase("refill"):
                self.fill()
            with self.phase("transfer"):
                self.transfer(follower)

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Check the data after the phase, and record the peak since the previous one."""
        began = time.monotonic()
        yield
        keys = [self.verify(i) for i in self.cluster.alive()]
        peak = self.sampler.take_peak()
        self.phases[f"{len(self.phases) + 1} {name}"] = (
            f"peak {peak >> 20} MiB; {keys[0]} keys of {self.size} bytes; "
            f"{time.monotonic() - began:.0f} s"
        )
        if not keys[0] * self.size < peak < self.limit:
            self.violations.append(f"{name}: a node used {peak >> 20} MiB")

    def start(self, *ids: int) -> None:
        for i in ids:  # sample from the first moment
            self.cluster.nodes[i].process = self.cluster.spawn(i)
        self.sampler.watch(self.cluster)
        for i in ids:
            eventually(f"node {i} starts", partial(self.cluster.health, i), WAIT_S)

    # ---------------------------------------------------------------------------------- phases
    def fill(self) -> None:
        """Add groups until every writer is refused at once."""

        def add(node: int) -> None:
            while self.write(node, next(self.numbers)):
                if len(self.versions) * self.size * self.group_keys > self.limit:
                    raise AssertionError("the nodes never refuse")

        before = -1
        while before < len(self.versions):  # a snapshot in progress may have caused the refusal
            before = len(self.versions)
            eventually(
                "no snapshot is being written",
                lambda: (
                    not any(
                        any(self.cluster.nodes[i].data.glob("snapshot/*.new"))
                        for i in self.cluster.alive()
                    )
                ),
                WAIT_S,
            )
            self.in_parallel(add)
        stored = len(self.versions) * self.group_keys * (self.size + 100)
        if stored < self.limit // 2 - (48 << 20):
            self.violations.append(f"refused with only {stored >> 20} MiB of data")

    def overwrite_during_snapshots(self) -> None:
        """Make some room, then overwrite everything while each node in turn writes a snapshot."""
        self.delete(list(self.versions)[::4])
        for node in self.cluster.nodes:
            groups = iter(list(self.versions))
            with ThreadPoolExecutor(1) as pool:
                taken = pool.submit(self.snapshot, node)
                self.in_parallel(lambda i, left=groups: [self.write(i, each) for each in left])
                taken.result()

    def delete(self, groups: list[int]) -> None:
        def delete(node: int, left: Iterable[int] = iter(groups)) -> None:
            for group in left:
                answer = self.txn(node, [{"delete": {"key": key}} for key in self.keys(group)])
                assert answer.status == 200, answer
                del self.versions[group]

        self.in_parallel(delete)

    def transfer(self, follower: int) -> None:
        self.delete(sorted(self.versions)[-2:])
        for node in self.cluster.alive():
            self.cluster.wait_caught_up(node, WAIT_S)
            self.cluster.compact(node)
        self.start(follower)
        self.cluster.wait_caught_up(follower, WAIT_S)
        if not eventually("metrics", lambda: self.cluster.metrics(follower), WAIT_S)[
            "snapshots_installed"
        ]:
            self.violations.append("the follower caught up without a snapshot")

    def verify(self, node: int) -> int:
        """Compare the node's own copy with the acknowledged writes. Return the number of keys."""
        self.cluster.wait_caught_up(node, WAIT_S)
        expected = (
            (key.encode(), value.encode())
            for group in sorted(self.versions)
            for key, value in self.items(group, self.versions[group])
        )
        with Client(f"127.0.0.1:{self.cluster.nodes[node].http}", timeout=WAIT_S) as client:
            found = client.items(consistency="eventual")
            if wrong := [(a or b)[0] for a, b in itertools.zip_longest(found, expected) if a != b]:
                self.violations.append(
                    f"node {node} differs in {len(wrong)} keys, such as {wrong[:5]}; "
                    f"unknown outcomes: {self.unknown}"
                )
        return len(self.versions) * self.group_keys

    # -------------------------------------------------------------------------------- requests
    def write(self, node: int, group: int) -> bool:
        """Write a new version of the group. Return False if it is refused for lack of memory."""
        version = next(self.numbers)
        answer = self.txn(
            node,
            [{"put": {"key": key, "value": value}} for key, value in self.items(group, version)],
        )
        if answer.status == 200:
            self.versions[group] = version
        else:
            assert b"memory" in answer.body, answer
        return answer.status == 200

    def txn(self, node: int, operations: list[dict[str, Any]]) -> Answer:
        """Repeat the transaction until it is applied, or refused for lack of room."""
        body = json.dumps({"then": operations}).encode()
        headers = {"Content-Type": "application/json", "Idempotency-Key": f"t{next(self.numbers)}"}
        is_unknown = False

        def attempt() -> Answer | None:
            nonlocal is_unknown
            answer = request(self.cluster.nodes[node].http, "POST", "/txn", body, headers)
            is_unknown |= answer.status in (0, 504)
            is_refusal = b"memory" in answer.body
            return None if answer.status in (0, 503, 504) and not is_refusal else answer

        answer = eventually("an outcome", attempt, WAIT_S)
        assert answer is not None
        if is_unknown and answer.status != 200:  # an earlier attempt may have been applied
            first = operations[0]["put"]
            # It may not be committed yet, so a read could miss it. A later write waits for it.
            port = self.cluster.nodes[node].http
            eventually(
                "a later write is committed",
                lambda: request(port, "DELETE", "/kv/none").status in (200, 404),
                WAIT_S,
            )
            self.unknown.append(first["key"])
            stored = eventually(
                "a read",
                lambda: (
                    (read := self.cluster.get(node, first["key"], "linearizable")).status
                    in (200, 404)
                    and read
                ),
                WAIT_S,
            )
            if stored and stored.status == 200 and stored.json["value"] == first["value"]:
                return stored
        return answer

    def snapshot(self, node: int) -> None:
        answer = request(self.cluster.nodes[node].health, "POST", "/admin/snapshot", timeout=WAIT_S)
        assert answer.status == 200, answer

    def in_parallel(self, work: Callable[[int], object]) -> None:
        self.cluster.wait_leader(WAIT_S)
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(work, itertools.islice(itertools.cycle(self.cluster.alive()), WRITERS)))

    @property
    def group_keys(self) -> int:
        return max(1, min(GROUP_KEYS, GROUP_BYTES // self.size))

    def keys(self, group: int) -> list[str]:
        return [f"{group:08}/{i:03}" for i in range(self.group_keys)]

    def items(self, group: int, version: int) -> Iterator[tuple[str, str]]:
        at = version * 7919 % (len(TEXT) - GROUP_BYTES)
        for key in self.keys(group):
            yield key, TEXT[at : at + self.size]
            at += self.size


def campaign(root: Path, limit: int, sizes: Sequence[int]) -> dict[str, Any]:
    settings = {
        "limits.memory_bytes": limit,
        "raft.snapshot.keep_bytes": 0,
        "log.segment_bytes": (64 if limit >= 512 << 20 else 16) << 20,
    }
    with closing(Sampler()) as sampler, Cluster(root, settings=settings) as cluster:
        sampler.watch(cluster)
        run = Run(cluster, limit, sampler)
        run.play(sizes)
    return {"limit": f"{limit >> 20} MiB", **run.phases, "violations": run.violations}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--limit-mib", type=int, default=512)
    parser.add_argument(
        "--sizes",
        default="1000000,200,1000000",
        help="value sizes of the successive fills, in bytes; at most 1000000",
    )
    options = parser.parse_args()
    root = Path(tempfile.mkdtemp(prefix="dengine-memory-"))
    try:
        found = campaign(root, options.limit_mib << 20, [*map(int, options.sizes.split(","))])
    finally:
        shutil.rmtree(root)
    return print_result({"what": "nodes at their memory limit", **found})


if __name__ == "__main__":
    raise SystemExit(main())
