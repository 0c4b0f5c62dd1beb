"""Records and checks long histories of real clusters under kill -9.

    python -m tests.campaigns.histories.campaign --histories 10 --operations 1000000 --seed 1

Each run has three nodes, alternates between MemFirst and DiskFirst, and repeatedly kills and
restarts nodes. The witness checks the whole history, and the search checks a sample of keys. A run
with too few operations or no kills is void. Failed runs are kept under logs/histories. The exit
status is 1 for violations, and 2 if no run passed.
"""

import argparse
import asyncio
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event

import uvloop

from tests.campaigns.histories.history import Operation, read_with_offsets
from tests.campaigns.histories.history_client import Totals, record
from tests.campaigns.histories.search import by_key, search
from tests.campaigns.histories.witness import check_file
from tests.support.cluster import ROOT, Cluster
from tests.support.results import print_result

NODES = 3
CLIENTS, KEYS = 20, 8
SEARCHED = 5000  # keys searched per history; each has at most 1,000 operations
CALM_S, DOWN_S = (1.0, 5.0), (0.1, 1.5)
VICTIMS, WEIGHTS = ("any", "leader", "two", "all"), (45, 35, 10, 10)
ENOUGH = 0.9  # fraction of the requested operations that a run needs
ENDINGS = (signal.SIGINT, signal.SIGTERM)
KEPT = ROOT / "logs" / "histories"


@dataclass
class Run:
    """One history and its verdict."""

    seed: int
    wanted: int
    strategy: str = ""
    operations: int = 0
    unknown: int = 0
    refused: int = 0
    kills: dict[str, int] = field(default_factory=dict)
    searched: int = 0  # keys
    seconds: float = 0.0
    checked_seconds: float = 0.0
    violations: list[str] = field(default_factory=list)

    @property
    def void(self) -> bool:
        few = self.operations < ENOUGH * self.wanted or not self.kills
        return few and not self.violations

    def __str__(self) -> str:
        state = "FAILED" if self.violations else "void" if self.void else "passed"
        return (
            f"seed {self.seed} {state}: {self.strategy}, {self.operations:,} operations in "
            f"{self.seconds:.0f} s, {self.unknown / max(1, self.operations):.2%} unknown, "
            f"{sum(self.kills.values())} kills, checked in "
            f"{self.checked_seconds:.0f} s with {self.searched} keys searched"
        )


# ---------------------------------------------------------------- one run
def kill_and_restart(
    cluster: Cluster, lives: dict[int, int], rng: random.Random, end: Event
) -> Counter[str]:
    """Kill and restart nodes until `end` is set. All nodes are running on return."""
    kills: Counter[str] = Counter()
    while not end.wait(rng.uniform(*CALM_S)):
        kind = rng.choices(VICTIMS, WEIGHTS)[0]
        nodes = sorted(cluster.nodes)
        if kind == "leader":
            victims = [cluster.wait_leader()]
        else:
            victims = rng.sample(nodes, {"any": 1, "two": 2, "all": NODES}[kind])
        cluster.kill(*victims)
        kills[kind] += 1
        for i in victims:
            lives[i] += 1  # before the node's next process starts
        end.wait(rng.uniform(*DOWN_S))
        cluster.restart(*victims)
        cluster.wait_leader()
    return kills


def interrupt_on_signals() -> None:
    """Raise KeyboardInterrupt on SIGINT and SIGTERM. Background jobs ignore SIGINT by default."""

    def interrupt(number: int, frame: object) -> None:
        raise KeyboardInterrupt

    for number in ENDINGS:
        signal.signal(number, interrupt)


async def drive(
    cluster: Cluster, path: Path, operations: int, seed: int
) -> tuple[Totals, Counter[str]]:
    task = asyncio.current_task()
    assert task is not None
    for number in ENDINGS:  # raising in a callback would only close a connection
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    lives = dict.fromkeys(cluster.nodes, 1)
    end = Event()
    endpoints = {i: ("127.0.0.1", node.http) for i, node in cluster.nodes.items()}
    faults = asyncio.create_task(
        asyncio.to_thread(kill_and_restart, cluster, lives, random.Random(f"faults {seed}"), end)
    )
    try:
        totals = await record(
            endpoints,
            path,
            operations=operations,
            clients=CLIENTS,
            keys=KEYS,
            seed=seed,
            lives=lives,
            alone=True,
        )
    finally:
        end.set()
        kills = await faults
    return totals, kills


def run(seed: int, operations: int, directory: Path) -> Run:
    strategy = ("MemFirst", "DiskFirst")[seed % 2]
    verdict = Run(seed, operations, strategy)
    path = directory / "history.ndjson"
    began = time.monotonic()
    try:
        with Cluster(directory / "nodes", NODES, strategy) as cluster:
            try:
                totals, kills = uvloop.run(drive(cluster, path, operations, seed))
            finally:
                interrupt_on_signals()
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    except Exception as error:  # a node that fails to restart is a violation too
        verdict.violations.append(f"the run ended early: {error!r}")
        return verdict
    verdict.seconds = round(time.monotonic() - began, 1)
    verdict.unknown, verdict.refused = totals.of("unknown"), totals.of("refused")
    verdict.kills = dict(sorted(kills.items()))
    verdict.violations += [f"unexpected response: {text}" for text in totals.unexpected[:5]]
    check_history(path, verdict)
    return verdict


def check_history(path: Path, verdict: Run) -> None:
    began = time.monotonic()
    verdict.operations, violation = check_file(path)
    if violation:
        verdict.violations.append(str(violation))
    for key, operations in sampled(path, verdict.seed).items():
        found = search(operations)
        verdict.searched += 1
        if not found.good:
            verdict.violations.append(f"key {key}: {found}")
    verdict.checked_seconds = round(time.monotonic() - began, 1)


def sampled(path: Path, seed: int) -> dict[str, list[Operation]]:
    keys = sorted({op.key for _, op in read_with_offsets(path)})
    chosen = set(random.Random(f"keys {seed}").sample(keys, min(SEARCHED, len(keys))))
    return by_key(op for _, op in read_with_offsets(path) if op.key in chosen)


# ---------------------------------------------------------------- the campaign
def summed(runs: list[Run]) -> dict[str, float]:
    """Return the totals of the runs. Operations of void runs are not counted."""
    counted = [r for r in runs if not r.void]
    operations = sum(r.operations for r in counted)
    return {
        "histories": len(counted),
        "void": len(runs) - len(counted),
        "operations": operations,
        "unknown_fraction": round(sum(r.unknown for r in counted) / max(1, operations), 5),
        "kills": sum(sum(r.kills.values()) for r in counted),
        "keys_searched": sum(r.searched for r in counted),
        "violations": sum(len(r.violations) for r in counted),
    }


def keep(directory: Path, seed: int) -> Path:
    """Move a run's history, logs and data to logs/histories."""
    kept = KEPT / str(seed)
    shutil.rmtree(kept, ignore_errors=True)
    kept.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(directory, kept)
    return kept


def main() -> None:
    interrupt_on_signals()
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    add = parser.add_argument
    add("--histories", type=int, default=1)
    add("--operations", type=int, default=1_000_000, help="operations per history")
    add("--seed", type=int, default=1, help="seed of history 0, incremented for each further one")
    add("--from", type=int, default=0, dest="first", help="number of the first history to run")
    add("--dir", type=Path, help="parent of the temporary directories")
    options = parser.parse_args()
    runs = []
    failed = passed = 0
    for number in range(options.first, options.histories):
        seed = options.seed + number
        with tempfile.TemporaryDirectory(
            prefix="dengine-histories-", dir=options.dir, ignore_cleanup_errors=True
        ) as parent:
            directory = Path(parent) / "run"
            directory.mkdir()
            verdict = run(seed, options.operations, directory)
            runs.append(verdict)
            print(verdict, flush=True)
            passed += not (verdict.violations or verdict.void)
            if verdict.violations:
                failed += 1
                print(*verdict.violations, f"kept: {keep(directory, seed)}", sep="\n", flush=True)
    print_result(summed(runs))
    if failed:
        sys.exit(f"{failed} of the histories have violations")
    sys.exit(0 if passed else 2)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("interrupted; --from continues with a later history")
