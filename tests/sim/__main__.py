"""Simulate one cluster per seed: the production core on a simulated clock, network and disks.

    python -m tests.sim --seeds 1000 [--from 1] [--workers 2] [--minutes 10]
    python -m tests.sim --seed 42 [--trace]
    python -m tests.sim --plan FILE [--trace]

Every 100th seed runs twice, and the digests of its events must be equal. plan.py derives a run from
its seed. The exit status is 1 after a violation, and 2 if a campaign of at least 1,000 seeds missed
a situation listed in cover.py.

A run has one node, or three to seven. These things happen to them:

- Processes are killed, paused, stopped or lose power.
- Links are cut in one or both directions. Frames are lost, duplicated, reordered or damaged.
- Disks fill up, tear writes, fail fsyncs, and keep or lose each unsynced sector independently.
- Snapshots are requested as for a backup, and the past is dropped.
- Clients write, read, watch, take locks and run state machine commands.
- In a quarter of the seeds, a second cluster has the same cluster ID and node IDs (neighbor.py).
- In a quarter of the seeds, the nodes stay at cluster version 1 like those of 0.9, and restart as
  either release, so that faults hit the rise to the live version.
- Some runs idle for a long time (idle.py), or delay the attempts of a write (late.py).

After every step, checks.pyx verifies one leader per term, log matching, leader completeness, equal
states, one primary, and that no step waits for an fsync. Commits and votes must rest on bytes that
are really stored, and a node that forgot a committed entry must mark its votes. At the end,
history.py checks every response against an independent replay of the log. Watchers must have missed
nothing silently, and locks must have been exclusive.

With MemFirst, a committed entry may be lost only if no voter has it, all nodes took part in the
election, it was acknowledged within `max_unflushed_ms`, and the revision jumped.

When a seed fails, `--seed` shrinks its plan. Save that as found/NAME.json to make it a regression
test. Timings come from the seed, so if you change how the simulator draws random numbers,
reintroduce the bug and find a new plan.

To add a fault, give it a weight in `KINDS` in plan.py, a method in run.py and a line in cover.py.
To add an invariant, write a method of `Checks` that raises `Violation`, and call it from
`after_step` (each step), `on_send` (each frame), `check_commit` or `check_leader`.
"""

from __future__ import annotations

import argparse
import gc
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from itertools import islice
from pathlib import Path
from typing import Any

from tests.sim.plan import Plan, plan
from tests.sim.run import replay, run, totals
from tests.sim.shrink import shrink

REPEAT_EVERY = 100  # every nth seed runs twice
MAX_FAILURES = 10  # a campaign stops after more failures than this
COVERAGE_SEEDS = 1000  # a campaign of this size must reach every expected situation


def one(seed: int) -> dict[str, Any]:
    """Run a seed and return its statistics or its error."""
    gc.disable()  # a run leaves few cycles; collect between runs
    try:
        current = run(seed)
        result = {
            "seed": seed,
            "steps": current.cluster.steps,
            "us": current.cluster.now_us,
            "clients": len(current.cluster.clients),
            "counts": totals(current),
            "digest": current.cluster.digest,
        }
        if seed % REPEAT_EVERY == 0:
            again = run(seed).cluster.digest
            if again != result["digest"]:
                result["wrong"] = f"two runs differ: {result['digest']:x} and {again:x}"
        return result
    except Exception as error:
        return {"seed": seed, "wrong": f"{type(error).__name__}: {error}"}
    finally:
        gc.collect()


def seeds_until(first: int, count: int, until: float) -> Iterator[int]:
    seed = first
    while seed < first + count and time.monotonic() < until:
        yield seed
        seed += 1


def campaign(first: int, count: int, workers: int, minutes: float | None) -> dict[str, Any]:
    """Run seeds, printing progress, and return the totals and failures."""
    began = reported = time.monotonic()
    until = began + minutes * 60 if minutes else float("inf")
    sums: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    wrong: list[dict[str, Any]] = []
    for r in results(seeds_until(first, count, until), workers):
        sums["seeds"] += 1
        if "wrong" in r:
            wrong.append(r)
            print(f"seed {r['seed']}: {r['wrong']}"[:600], flush=True)
            if len(wrong) > MAX_FAILURES:
                break
        sums["steps"] += r.get("steps", 0)
        sums["us"] += r.get("us", 0)
        sums["clients"] += r.get("clients", 0)
        counts.update(r.get("counts", {}))
        if time.monotonic() - reported > 5:
            reported = time.monotonic()
            print(
                f"{sums['seeds']} seeds, {sums['steps']:,} steps, "
                f"{sums['steps'] / (reported - began):,.0f} a second, "
                f"{sums['us'] / 1e6:,.0f} s simulated",
                file=sys.stderr,
                flush=True,
            )
    return {
        "first": first,
        "seeds": sums["seeds"],
        "steps": sums["steps"],
        "simulated_s": sums["us"] // 1_000_000,
        "requests": sums["clients"],
        "seconds": round(time.monotonic() - began, 1),
        "workers": workers,
        "violations": wrong,
        "counts": dict(sorted(counts.items())),
    }


def results(seeds: Iterator[int], workers: int) -> Iterator[dict[str, Any]]:
    """Yield results as they complete. Few seeds are queued, so a campaign stops on time."""
    with ProcessPoolExecutor(workers, initializer=gc.freeze) as pool:  # modules stay alive
        pending = {pool.submit(one, seed) for seed in islice(seeds, 4 * workers)}
        try:
            while pending:
                done, pending = wait(pending, return_when=FIRST_COMPLETED)
                pending |= {pool.submit(one, seed) for seed in islice(seeds, len(done))}
                for future in done:
                    yield future.result()  # raises if a worker died
        finally:
            pool.shutdown(cancel_futures=True)


def report(done: dict[str, Any]) -> None:
    rate = done["steps"] / max(done["seconds"], 0.001)
    print(
        f"\n{done['seeds']} seeds from {done['first']}, {done['steps']:,} steps in "
        f"{done['seconds']:.0f} s: {rate:,.0f} a second by {done['workers']} workers; "
        f"{done['simulated_s']:,} s simulated, {done['requests']:,} requests, "
        f"{len(done['violations'])} violations\n"
    )
    width = max(map(len, done["counts"]), default=0)
    for name, n in done["counts"].items():
        print(f"  {name:{width}}  {n:>14,}")


def never_met(done: dict[str, Any]) -> list[str]:
    from tests.sim.cover import EXPECTED

    return [name for name in EXPECTED if not done["counts"].get(name)]


def failed(p: Plan, trace: bool) -> int:
    """Run one plan. If it fails, shrink and save it, and return 1."""
    try:
        current = run(p)
    except Exception as error:
        print(f"{type(error).__name__}: {error}\n\n{p}\n\nshrinking:")
        short, _ = shrink(p, error, output=lambda line: print("  " + line, flush=True))
        file = Path("logs/sim", f"{p.seed}.json")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(short.dumps() + "\n")
        print()
        replay(short) if trace else print(short)
        print(f"\nto reproduce: python -m tests.sim --plan {file} --trace")
        return 1
    if trace:
        replay(p)
    print(f"seed {p.seed}: {current.cluster.steps:,} steps, digest {current.cluster.digest:016x}")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.sim", description=__doc__.split("\n")[0])
    parser.add_argument("--seeds", type=int, default=1000, help="number of seeds")
    parser.add_argument("--from", type=int, default=1, dest="first", help="first seed")
    parser.add_argument("--workers", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--minutes", type=float, help="start no new seed after this time")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--plan", type=Path, help="run only this saved plan")
    parser.add_argument("--trace", action="store_true", help="print the last 200 events")
    a = parser.parse_args()
    if a.plan:
        return failed(Plan.loads(a.plan.read_text()), a.trace)
    if a.seed is not None:
        return failed(plan(a.seed), a.trace)
    done = campaign(a.first, a.seeds, a.workers, a.minutes)
    report(done)
    if done["violations"]:
        seed = done["violations"][0]["seed"]
        print(f"\nto shrink and trace it: python -m tests.sim --seed {seed} --trace")
        return 1
    missing = never_met(done) if done["seeds"] >= COVERAGE_SEEDS else []
    for name in missing:
        print(f"never reached: {name}")
    return 2 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
