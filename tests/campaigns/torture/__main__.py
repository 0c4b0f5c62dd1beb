"""Runs a durability campaign on real processes: power cuts, kill -9, damaged files, failing disks.

    python -m tests.campaigns.torture --minutes 60      seeds 1, 2, ... of each kind in rotation
    python -m tests.campaigns.torture cuts --only "MemFirst, all" --from 10 --runs 2

Failed runs are kept under logs/torture. Power cuts need root, namespaces and loop devices, and are
skipped with a notice otherwise.
Exit status: 0 without violations, 1 with violations, 2 if no fault took effect.

Faults hit three loaded nodes one at a time. The nodes have small segments and frequent snapshots,
and with DENGINE__LOG__MMAP=Never they use pwrite instead of the mapped log. After each fault, all
acknowledged writes are read back. At the end, the nodes must hold the same data and pass `dengine
check`. Only "MemFirst, all" may lose writes: those of the last `max_unflushed_ms`.

`--runs 11` runs each kind once:

- "DiskFirst, one", "DiskFirst, all", "MemFirst, one", "MemFirst, all": a power cut of one node or
  of all.
- "MemFirst, lost disk": one follower is paused, the other's disk is remounted without a reboot, and
  the leader is killed.
- "kills": kill -9 at random moments and at each failpoint.
- "repairs": damage to a stopped node's record, header, watermark, snapshot or `meta` slot.
- "only holder": damage to the only follower with the newest records while the leader is down. No
  node may lead until it returns.
- "failed sync": EIO from fsync. The node must exit with status 1 and restart as recovering.
- "stalled disk": fsync hangs. A stalled leader must be replaced within 10 s.
- "full disk": one to three disks fill up. Writes must resume within 10 s of freeing space.

To add a kind, write a `Run` whose `inject_fault` injects the fault, restarts the node and calls
`verify`. List it in `KINDS` and in `make` below.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import shutil
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict, fields
from pathlib import Path

from tests.campaigns.chaos.ground import enter_namespaces, missing, obey_signals, scratch
from tests.campaigns.chaos.net import Network
from tests.campaigns.torture import cuts, disks, kills, repairs
from tests.campaigns.torture.run import Run, Verdict
from tests.support.builds import FAILING, ROOT, build_apart

PREFIX = "dengine-torture-"
KEPT = ROOT / "logs" / "torture"
# Command-line group -> kind -> default number of faults per run.
KINDS = {
    "cuts": cuts.KINDS,
    "kills": {"kills": 25},
    "repairs": {"repairs": 10, "only holder": 5},
    "disks": {"failed sync": 10, "stalled disk": 10, "full disk": 10},
}
STRATEGIES = ("DiskFirst", "MemFirst")  # chosen by the seed, unless the kind names one
RUN_TIMEOUT_S = 900.0  # timeout of a run


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.campaigns.torture",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("what", nargs="*", default=[*KINDS], help=", ".join(KINDS))
    kinds = [kind for of in KINDS.values() for kind in of]
    parser.add_argument("--only", choices=kinds, help="run only this kind")
    parser.add_argument("--minutes", type=float, help="start no new run after this time")
    parser.add_argument("--runs", type=int, help="maximum number of runs")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    parser.add_argument("--blows", type=int, help="number of faults per run")
    parser.add_argument("--results", type=Path, help="write the verdicts to this JSON file")
    options = parser.parse_args()
    if unknown := set(options.what) - set(KINDS):
        parser.error(f"unknown group: {', '.join(sorted(unknown))}")
    options.what = [w for w in options.what if options.only is None or options.only in KINDS[w]]
    if not options.what:
        parser.error(f"{options.only} is not in the selected groups")
    if options.minutes is None:
        options.runs = options.runs or 1
    if "cuts" in options.what and (why := missing()):
        print(f"{why}: skipping power cuts, which need namespaces and mounts")
        options.what.remove("cuts")
    return options


def runs(options: argparse.Namespace) -> Iterator[tuple[int, str]]:
    """Return an endless sequence of (seed, kind)."""
    kinds = [k for what in options.what for k in KINDS[what] if options.only in (None, k)]
    return ((seed, kind) for seed in itertools.count(options.first) for kind in kinds)


def make(kind: str, seed: int, root: Path, network: Network | None) -> Run:
    if network:
        of_cuts = cuts.LostDisk if kind.endswith("lost disk") else cuts.Cuts
        return of_cuts(kind, seed, kind.partition(",")[0], root, network)
    of = {
        "kills": kills.Kills,
        "repairs": repairs.Repairs,
        "only holder": repairs.OnlyHolder,
        "failed sync": disks.FailedSync,
        "stalled disk": disks.StalledDisk,
        "full disk": disks.FullDisk,
    }
    return of[kind](kind, seed, STRATEGIES[seed % 2], root, None)


def run_seed(kind: str, seed: int, root: Path, blows: int | None) -> Verdict:
    """Execute one run. An error in the test environment makes all its faults void."""
    verdict = Verdict(kind, seed, str(root))
    network = run = None
    count = blows or next(of[kind] for of in KINDS.values() if kind in of)
    try:
        network = Network(seed, 3) if kind in cuts.KINDS else None
        run = make(kind, seed, root, network)

        async def bounded() -> Verdict:
            async with asyncio.timeout(RUN_TIMEOUT_S):
                return await run.go(count)

        verdict = asyncio.run(bounded())
    except (OSError, TimeoutError) as error:
        verdict.void += count
        verdict.by["the machine refused"] = 1
        (root / "trouble.txt").write_text(traceback.format_exc())
        print(f"    void: {type(error).__name__}: {error}", flush=True)
    finally:
        if run:
            run.close()
        if network:
            network.close()
    return verdict


def total(verdicts: list[Verdict]) -> dict[str, float]:
    """Return the maximum of each `longest*` field, and the sum of every other number."""
    totals: dict[str, float] = {"runs": len(verdicts)}
    for field in fields(Verdict):
        if field.name not in ("kind", "seed", "directory", "by", "violations"):
            combine = max if field.name.startswith("longest") else sum
            totals[field.name] = combine(getattr(v, field.name) for v in verdicts)
    totals["violations"] = sum(len(v.violations) for v in verdicts)
    return totals


def line(v: Verdict) -> str:
    state = "FAILED" if v.violations else "passed" if v.blows else "void"
    return (
        f"{v.kind:15} seed {v.seed:4d}  {state}  {v.blows:3d} faults, {v.void} void  "
        f"{v.acknowledged:6d} acknowledged  lost {v.lost}  allowed losses {v.given_up}, "
        f"{v.longest_loss_ms} ms  back in {v.longest_back_ms / 1000:.1f} s  {v.seconds:.0f} s"
    )


def table(verdicts: list[Verdict]) -> str:
    rows = []
    for kind in dict.fromkeys(v.kind for v in verdicts):
        of_kind = [v for v in verdicts if v.kind == kind]
        by = sum((Counter(v.by) for v in of_kind), Counter[str]())
        rows.append(f"  {kind}")
        rows += [f"    {name.replace('_', ' '):26s} {n}" for name, n in total(of_kind).items()]
        rows += [f"    {name:26s} {n}" for name, n in sorted(by.items())]
    return "\n".join(rows)


def campaign(options: argparse.Namespace, directory: Path, verdicts: list[Verdict]) -> None:
    begun = time.monotonic()
    for seed, kind in runs(options):
        if (
            len(verdicts) == options.runs
            if options.runs is not None
            else time.monotonic() - begun > 60 * options.minutes
        ):
            break
        root = directory / f"{kind.replace(',', '').replace(' ', '-')}-{seed}"
        root.mkdir()
        verdict = run_seed(kind, seed, root, options.blows)
        verdicts.append(verdict)
        print(line(verdict), flush=True)
        for text in verdict.violations:
            print(f"    {text}", flush=True)
        if verdict.violations:
            target = KEPT / f"{root.name}-{time.strftime('%Y%m%d-%H%M%S')}"
            target.parent.mkdir(parents=True, exist_ok=True)
            subprocess.run(
                ["cp", "-r", "--sparse=always", str(root), str(target)], check=True, timeout=120.0
            )
            print(f"    kept: {target}", flush=True)
        shutil.rmtree(root, ignore_errors=True)


def main() -> int:
    options = arguments()
    if "cuts" in options.what:
        enter_namespaces("tests.campaigns.torture")
    if "kills" in options.what:
        build_apart(FAILING)
    obey_signals()
    verdicts: list[Verdict] = []
    try:
        with scratch(PREFIX) as directory:
            campaign(options, directory, verdicts)
    except KeyboardInterrupt:
        print("interrupted")
    if options.results:
        options.results.write_text(json.dumps([asdict(v) for v in verdicts], indent=1))
    print(table(verdicts), flush=True)
    if any(v.violations for v in verdicts):
        return 1
    return 0 if any(v.blows for v in verdicts) else 2


if __name__ == "__main__":
    sys.exit(main())
