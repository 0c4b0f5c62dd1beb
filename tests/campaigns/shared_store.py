"""Checks a shared store while its users and its node are killed and paused.

    python -m tests.campaigns.shared_store [--faults 200] [--seed 1] [--strategy MemFirst]

Eight processes, half of them with an Engine and several tasks, put, compare-and-swap, add and read
a few keys. No call may fail, so only a killed process leaves an operation with an unknown outcome.
The history must be linearizable, direct reads included, and the counters exact. A ninth process,
which is only paused, must see every revision once in its watch, and the reopened store must hold
what that watch reported. The exit status is 1 on any violation.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import random
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any

import msgspec

import dengine
from dengine._api.blocking import resolve, run_blocking
from dengine.errors import ConflictError
from tests.campaigns.histories import witness
from tests.campaigns.histories.history import Operation
from tests.shared.processes import WAIT_S, engine_on, helpers, kill, node_pid, paused
from tests.support.cluster import eventually
from tests.support.results import print_result

WORKERS, TASKS, KEYS = 8, 3, 4
FAULTS = ["kill node"] * 4 + ["kill worker", "pause node", "pause worker", "pause watch"]
KINDS = ["put", "cas", "add", "own", "entry", "get", "get", "get"]
COUNTER = "counter"
THINK_S, CALM_S, PAUSE_S = 0.004, 0.15, 0.2  # upper limits of random times
CALM_REVISIONS = 30  # between two faults, at least
SETTINGS = {
    "raft.snapshot.entries": 40,
    "raft.snapshot.keep_bytes": 0,
    "log.segment_bytes": 1 << 20,
}
FORK = multiprocessing.get_context("fork")


# ------------------------------------------------------------------------------------ the users
async def work(db: Any, name: str, run: Run) -> None:
    """Record each operation before it begins and after it ends, so that a kill loses nothing."""
    rng, own, known = random.Random(f"{run.seed} {name}"), 0, {}
    with (run.root / f"{name}.ops").open("wb", buffering=0) as file:
        for number in count():
            if run.stopping.value:
                return
            kind, key = rng.choice(KINDS), f"k{rng.randrange(KEYS)}"
            if kind == "own":
                own += 1
                assert await resolve(db.add(f"own/{name}")) == own, "a counter is wrong"
                continue
            op = Operation(
                process=os.getpid(),
                kind="get",
                key=key,
                outcome="unknown",
                start=time.monotonic_ns(),
                end=2**62,
            )
            if kind in ("put", "cas", "add"):
                op.kind, op.value = "cas" if kind == "cas" else "put", f"{name}/{number}"
                op.key = COUNTER if kind == "add" else key
                op.expect = known.get(key, 0) if kind == "cas" else None
                file.write(msgspec.json.encode(op) + b"\n")
            await perform(db, kind, op)
            op.end = time.monotonic_ns()
            file.write(msgspec.json.encode(op) + b"\n")
            if kind != "get":
                known[op.key] = op.mod if op.kind == "get" else op.revision or op.mod
            think_s = rng.uniform(0, THINK_S)
            if isinstance(db, dengine.Store):
                time.sleep(think_s)  # noqa: ASYNC251
            else:
                await asyncio.wait([asyncio.Future()], timeout=think_s)


async def perform(db: Any, kind: str, op: Operation) -> None:
    op.outcome = "ok"
    if kind == "add":
        op.mod = await resolve(db.add(COUNTER))
    elif op.kind != "get":
        try:
            op.revision = await resolve(db.put(op.key, op.value, if_revision=op.expect))
        except ConflictError as error:
            op.outcome, op.mod = "conflict", error.revision
    elif (found := await resolve(getattr(db, kind)(op.key))) is None:
        op.outcome = "missing"
    elif kind == "get":
        op.value = found.decode()
    else:
        op.value, op.mod, op.revision = found.value.decode(), found.mod_revision, found.revision


def worker(run: Run, number: int) -> None:
    async def tasks() -> None:
        async with engine_on(run.path, overrides=run.settings) as engine:
            await asyncio.gather(*(work(engine, f"{number}.{i}", run) for i in range(TASKS)))

    if number % 2:
        asyncio.run(tasks())
    else:
        run_blocking(work(run.store, f"{number}", run))


def watcher(run: Run) -> None:
    with (run.root / "events").open("w") as file:
        for event in run.store.watch(prefix="", since=0):
            [change] = event.changes
            print(
                json.dumps([event.revision, change.key.decode(), change.value.decode()]), file=file
            )
            run.watched.value = event.revision
            if change.key == b"end":
                return


# ------------------------------------------------------------------------------------ the faults
class Run:
    def __init__(self, root: Path, seed: int, strategy: str) -> None:
        self.root, self.path, self.seed = root, root / "s", seed
        self.settings = {**SETTINGS, "raft.persistence.strategy": strategy}
        self.stopping, self.watched = FORK.RawValue("b"), FORK.RawValue("q")
        self.rng, self.started = random.Random(seed), WORKERS
        self.stack = ExitStack()

    async def open(self) -> None:
        async with engine_on(self.path, overrides=self.settings):
            self.store = self.stack.enter_context(dengine.open(self.path, shared=True))

    def start(self, target: Any, *arguments: int) -> Any:
        process = FORK.Process(target=target, args=(self, *arguments))
        process.start()
        self.stack.callback(process.join)
        self.stack.callback(process.kill)
        return process

    def calm(self) -> None:
        """Wait until the store makes progress, and the watch has followed it."""
        time.sleep(self.rng.uniform(0, CALM_S))
        target = self.store.revision + CALM_REVISIONS
        eventually("the watch advances", lambda: self.watched.value >= target, WAIT_S)
        assert all(each.is_alive() for each in self.workers), "a worker has failed"

    def inject(self, fault: str) -> None:
        slot = self.rng.randrange(WORKERS)
        pid = {
            "node": node_pid(self.path),
            "worker": self.workers[slot].pid,
            "watch": self.watcher.pid,
        }[fault.split()[1]]
        if fault.startswith("pause"):
            with paused(pid):
                time.sleep(self.rng.uniform(0, PAUSE_S))
            return
        kill(pid)
        if fault == "kill worker":
            self.started += 2
            self.workers[slot] = self.start(worker, self.started + slot % 2)

    def play(self, faults: int) -> Counter[str]:
        plan = [FAULTS[i % len(FAULTS)] for i in range(faults)]
        self.rng.shuffle(plan)
        with self.stack:
            asyncio.run(self.open())
            self.watcher = self.start(watcher)
            self.workers = [self.start(worker, number) for number in range(WORKERS)]
            for fault in plan:
                self.calm()
                self.inject(fault)
            self.calm()
            self.stopping.value = True
            for each in self.workers:
                each.join(WAIT_S)
            self.store["end"] = "end"
            self.watcher.join(WAIT_S)
            assert {each.exitcode for each in (*self.workers, self.watcher)} == {0}, "a user failed"
        eventually("the helper exits", lambda: not helpers(self.path), WAIT_S)
        return Counter(plan)


# ------------------------------------------------------------------------------------ the checks
def recorded(root: Path) -> list[Operation]:
    """Return each operation's last record. A kill may have cut off the last line of a file."""
    found = {}
    for file in root.glob("*.ops"):
        for line in file.read_bytes().split(b"\n")[:-1]:
            op = msgspec.json.decode(line, type=Operation)
            found[file, op.start] = op
    return sorted(found.values(), key=lambda op: op.start)


def complete(operations: list[Operation], events: list[Any]) -> None:
    """Supply the revisions that `add` and `get` do not return, and turn each add into a put.

    A get is placed at the earliest revision that is possible for it, which loses no generality.
    """
    revisions = {(key, value): revision for revision, key, value in events}
    by_end, floor = sorted(operations, key=lambda op: -op.end), 0
    for op in operations:
        while by_end[-1].end < op.start:
            ended = by_end.pop()
            floor = max(floor, ended.revision, ended.mod)
        if op.key == COUNTER and op.outcome == "ok":
            op.value, op.mod = str(op.mod), 0
            op.revision = revisions.get((op.key, op.value), 0)
        elif op.kind == "get" and not op.revision:
            op.mod = revisions.get((op.key, op.value), 0)
            op.revision = max(floor, op.mod)


def violations(operations: list[Operation], events: list[Any], content: Any) -> list[str]:
    complete(operations, events)
    adds = Counter(op.outcome for op in operations if op.key == COUNTER)
    sums = [op.value for op in operations if op.key == COUNTER and op.outcome == "ok"]
    written = {(key, value): revision for revision, key, value in events}
    checks = {
        "the watch has a gap or a repeat": [event[0] for event in events]
        == [*range(1, len(events) + 1)],
        "a write was applied twice": len(written) == len(events),
        "an acknowledged write is missing from the watch": all(
            written.get((op.key, op.value)) == op.revision
            for op in operations
            if op.kind != "get" and op.outcome == "ok"
        ),
        "the reopened store differs from the watch": content
        == {key.encode(): value.encode() for _, key, value in events},
        "two adds returned the same sum": len(set(sums)) == len(sums),
        "the counter is wrong": 0 <= int(content[COUNTER.encode()]) - adds["ok"] <= adds["unknown"],
    }
    wrong = [what for what, holds in checks.items() if not holds]
    return wrong or [str(found) for found in [witness.check(operations)] if found]


def campaign(root: Path, faults: int, seed: int, strategy: str) -> dict[str, Any]:
    began, run = time.monotonic(), Run(root, seed, strategy)
    injected = run.play(faults)
    operations = recorded(root)
    events = [json.loads(line) for line in (root / "events").read_text().splitlines()]
    with dengine.open(run.path) as store:
        content = dict(store)
    log = "".join(file.read_text() for file in run.path.glob("node.log*"))
    return {
        "strategy": strategy,
        "seed": seed,
        "faults": dict(sorted(injected.items())),
        "operations": len(operations),
        "revisions": len(events),
        "interrupted": sum(op.outcome == "unknown" for op in operations),
        "snapshots": log.count("is complete"),
        "seconds": round(time.monotonic() - began),
        "violations": violations(operations, events, content),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--strategy", choices=("DiskFirst", "MemFirst"), default="DiskFirst")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-shared-") as root:
        result = campaign(Path(root), options.faults, options.seed, options.strategy)
    print_result(result)
    return bool(result["violations"])


if __name__ == "__main__":
    sys.exit(main())
