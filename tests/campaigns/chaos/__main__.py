"""Runs a chaos campaign on real processes. Each run is generated from a seed.

    python -m tests.campaigns.chaos --minutes 10          seeds 1, 2, ...
    python -m tests.campaigns.chaos --seed 42             one run
    python -m tests.campaigns.chaos --from 100 --runs 50

Everything runs in private namespaces and one temporary directory, which disappear with this
process. Failed and void (inconclusive) runs are kept under logs/chaos.
Exit status: 0 without violations, 1 with violations, 2 if all runs were void.

A run has three to five servers, each in its own network and mount namespaces and on its own ext4
image. That needs root, iproute2, nftables and loop devices. Without them, it only pauses and kills
nodes on loopback. With DENGINE__LOG__MMAP=Never, all nodes use pwrite, instead of one in three.

Faults come in storms of two to four: full, partial and one-way partitions, packet loss, resets,
pauses, kill -9, power cuts, wall clock jumps, leadership transfers and member replacement. The
first fault acts alone for a while, because a stale read can be seen only while writes still
succeed. A power cut shuts down the file system and restarts the node with another boot ID. With
MemFirst, only a minority is ever without power or recovering. A seed repeats the faults, but not
the timing.

Meanwhile 10 to 16 clients send requests to all nodes, and others watch keys and contend for a lock.
A run passes if:

- the history is valid, and every node ends with all acknowledged writes;
- health checks every 5 ms never show two primaries or a falling term, and respond within 3 s;
- no node exits by itself, and all exit with status 0 at the end;
- every node accepts a write within 15 s of the last fault, and all converge within another 15 s.

A run is void if it proved too little: under 1,500 completed operations, under three quarters of its
faults confirmed, no overlapping faults, a failed tool, or a deadline missed while the machine
itself stalled. A safety violation counts even then.

To add a fault, give it a weight in `LINK_KINDS` or `NODE_KINDS` in plan.py, and choose its targets
in `plan.links` or `plan.victims`. Implement it in `Faults.links` or `Faults.strike`, with evidence
that it took effect. Checks of health responses go in `Watch.take`.
"""

import argparse
import asyncio
import json
import shutil
import subprocess
import sys
import time
import traceback
from dataclasses import asdict
from pathlib import Path

from tests.campaigns.chaos import plan as plans
from tests.campaigns.chaos import report
from tests.campaigns.chaos.ground import enter_namespaces, missing, obey_signals, scratch
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.run import MIN_OPERATIONS, Run, Verdict
from tests.support.cluster import ROOT

PREFIX = "dengine-chaos-"
SECONDS = 24.0  # duration of the faults in a run
RUN_TIMEOUT_S = 240.0  # timeout of a run, excluding its faults
KEPT = ROOT / "logs" / "chaos"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.campaigns.chaos",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=float, help="start no new run after this time")
    parser.add_argument("--runs", type=int, help="maximum number of runs")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="duration of a run's faults")
    parser.add_argument(
        "--operations",
        type=int,
        default=MIN_OPERATIONS,
        help="a run with fewer completed operations is void",
    )
    parser.add_argument("--results", type=Path, help="write the verdicts to this JSON file")
    parser.add_argument("--loopback", action="store_true", help="use only faults that need no root")
    parser.add_argument("--keep", action="store_true", help="also keep runs that passed")
    parser.add_argument("--show", action="store_true", help="print the plan and exit")
    options = parser.parse_args()
    if options.seed is not None:
        options.first, options.runs = options.seed, options.runs or 1
    elif options.minutes is None:
        options.runs = options.runs or 1
    return options


def run_seed(seed: int, root: Path, options: argparse.Namespace) -> Verdict:
    """Execute the run for `seed`. An error in the test environment makes it void."""
    plan = plans.make(seed, options.seconds, easy=options.loopback)
    network = run = None
    verdict = Verdict(seed, plan.nodes, plan.strategy, str(root))
    try:
        network = None if options.loopback else Network(seed, plan.nodes)
        run = Run(plan, root, network, options.operations)
        verdict = run.verdict

        async def bounded() -> None:
            async with asyncio.timeout(RUN_TIMEOUT_S + 3 * plan.seconds):
                await run.go()

        asyncio.run(bounded())
    except Exception as error:
        verdict.void += [f"{type(error).__name__}: {error}", *verdict.late]
        verdict.late = []
        (root / "trouble.txt").write_text(traceback.format_exc())
    finally:
        if run:
            run.close()
        if network:
            network.close()
    return verdict


def keep(root: Path, verdict: Verdict) -> Path:
    """Copy a run's directory, including disk images, to logs/chaos."""
    target = KEPT / f"seed-{verdict.seed}-{time.strftime('%Y%m%d-%H%M%S')}"
    target.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(
        ["cp", "-r", "--sparse=always", str(root), str(target)], check=True, timeout=120.0
    )
    (target / "verdict.json").write_text(json.dumps(asdict(verdict), indent=1))
    return target


def campaign(options: argparse.Namespace, directory: Path, verdicts: list[Verdict]) -> None:
    begun, seed = time.monotonic(), options.first
    while options.runs is None or len(verdicts) < options.runs:
        if options.minutes is not None and time.monotonic() - begun > 60 * options.minutes:
            break
        root = directory / f"run-{seed}"
        root.mkdir()
        verdict = run_seed(seed, root, options)
        verdicts.append(verdict)
        print(report.line(verdict), flush=True)
        for text in [*verdict.violations, *verdict.void]:
            print(f"    {text}", flush=True)
        if verdict.violations or verdict.void or options.keep:
            print(f"    kept: {keep(root, verdict)}", flush=True)
        shutil.rmtree(root, ignore_errors=True)
        seed += 1


def main() -> int:
    options = arguments()
    if options.show:
        plan = plans.make(options.first, options.seconds, easy=options.loopback)
        print(json.dumps(asdict(plan), indent=1))
        return 0
    why = "" if options.loopback else missing()
    if why:
        print(f"{why}: no namespaces or mounts, so only pauses and kill -9 on loopback are used")
        options.loopback = True
    if not options.loopback:
        enter_namespaces("tests.campaigns.chaos")
    obey_signals()
    verdicts: list[Verdict] = []
    try:
        with scratch(PREFIX) as directory:
            campaign(options, directory, verdicts)
    except KeyboardInterrupt:
        print("interrupted")
    if options.results:
        options.results.write_text(json.dumps([asdict(v) for v in verdicts], indent=1))
    print(report.table(verdicts), flush=True)
    if any(v.violations for v in verdicts):
        return 1
    return 0 if any(not v.void for v in verdicts) else 2


if __name__ == "__main__":
    sys.exit(main())
