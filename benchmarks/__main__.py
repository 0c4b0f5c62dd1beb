"""Runs benchmarks one after the other, keeps their figures, and makes the report.

    python -m benchmarks quick          a minute: the figures that move first
    python -m benchmarks all            ten minutes: all tables and plots
    python -m benchmarks peers          twenty minutes: every goal and table of docs/internals/benchmarks.md
    python -m benchmarks all --only floor,calls

Each writes build/bench/NAME.json, and the report has what was written last; `quick` has a folder of
its own in there. A benchmark that fails is named at the end, and the exit status is 1; a goal that
is missed is no failure.
"""

import argparse
import shlex
import subprocess
import sys
import time
from pathlib import Path

from benchmarks import page
from benchmarks.common import ROOT, comma, console
from benchmarks.goals import rows

OUT = ROOT / "build" / "bench"
# Name -> its program, and the arguments in each plan that has it.
PARTS: dict[str, tuple[str, dict[str, str]]] = {
    "calls": ("calls", {"quick": "--rounds 3 --seconds 0.1 --no-count", "all": "", "peers": ""}),
    "core": ("core", {"quick": "--rounds 3 --batches 50", "all": "", "peers": ""}),
    "floor": ("floor", {"quick": "--rounds 1 --seconds 0.3 --only stores,messages",
                        "all": "--rounds 3 --seconds 0.7", "peers": "--rounds 3 --seconds 1"}),
    "embedded": ("cluster --mode embedded", {
        "quick": "--rounds 1 --seconds 1 --clients 1,100 --starts 1",
        "all": "--seconds 1 --starts 3",
        "peers": "--seconds 1.5 --op put,linearizable --clients 100,1000"}),
    "http": ("cluster --mode http", {"quick": "--rounds 1 --seconds 1 --clients 1,64",
                                     "all": "--rounds 1 --seconds 1"}),
    "peers": ("peers", {"all": "--rounds 3 --seconds 0.8 --places disk",
                        "peers": "--rounds 3 --seconds 1"}),
    "store": ("store", {"quick": "--rounds 1 --seconds 0.1 --places disk --peers lmdb",
                        "all": "--rounds 3 --seconds 0.2 --places disk",
                        "peers": "--rounds 3 --seconds 0.3"}),
    "trees": ("trees", {"all": "--rounds 3 --seconds 0.5", "peers": "--rounds 5 --seconds 1.5"}),
    "footprint": ("footprint", {"all": "", "peers": ""}),
    "pressure": ("pressure", {"all": "--rounds 1"}),
    "steps": ("steps", {"all": "--rounds 1", "peers": ""}),
    "way": ("way", {"all": "", "peers": "--rounds 3 --seconds 1"}),
    "scaling": ("scaling", {"all": "--rounds 2 --seconds 0.5", "peers": "--seconds 0.5"}),
    "open_loop": ("open_loop", {"quick": "--rounds 1 --seconds 5", "all": "--rounds 1",
                                "peers": ""}),
    "busy_disk": ("busy_disk", {"all": "--rounds 1", "peers": ""}),
    "durability": ("durability", {"all": "--rounds 2 --seconds 1"}),
    "forwarded": ("forwarded", {"all": "--rounds 2 --seconds 1"}),
    "overload": ("overload", {"all": "--rounds 1 --seconds 1"}),
    "snapshots": ("snapshots", {"all": "--keys 1000000"}),
    "sustained": ("sustained", {"all": "--gib 1 --recover-gib 0.25"}),
    "install": ("install", {"all": "--gib 0.1 --slices 3"}),
    "failover": ("failover", {"all": "--trials 3"}),
    "idle": ("idle", {"all": "--seconds 5"}),
    "memory": ("memory", {"all": ""}),
    "features": ("features", {"quick": "--rounds 3 --times 500", "all": "", "peers": ""}),
    "crowds": ("crowds", {"all": "--seconds 5", "peers": "--rounds 3"}),
    "machines": ("machines", {"all": "--rounds 3 --seconds 0.7", "peers": "--rounds 3"}),
    "events": ("events", {"all": "--rounds 2 --seconds 3", "peers": "--rounds 3 --seconds 3"}),
}
PLANS = ("quick", "all", "peers")


def chosen(plan: str, only: list[str], out: Path) -> dict[str, list[str]]:
    """The command of each benchmark."""
    return {name: [sys.executable, "-m", *shlex.split(f"benchmarks.{program} {plans[plan]}"),
                   "--json", str(out / f"{name}.json")]
            for name, (program, plans) in PARTS.items()
            if plan in plans and (not only or name in only)}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("plan", choices=PLANS)
    parser.add_argument("--only", type=comma(str), default=[], help="of " + ",".join(PARTS))
    options = parser.parse_args()
    out = OUT / "quick" if options.plan == "quick" else OUT
    commands = chosen(options.plan, options.only, out)
    if unknown := set(options.only) - set(commands):
        parser.error(f"--only {','.join(unknown)}: choose from {','.join(commands)}")
    out.mkdir(parents=True, exist_ok=True)
    if options.plan == "peers" and "trees" in commands:     # a goal needs it; it is built once
        subprocess.run([sys.executable, "-m", "tests.released.versions"], cwd=ROOT, check=False)
    failed, began = [], time.monotonic()
    for i, (name, command) in enumerate(commands.items()):
        console.rule(f"{name}, {i + 1} of {len(commands)}, {time.monotonic() - began:.0f} s")
        if subprocess.run(command, cwd=ROOT, check=False).returncode:
            failed.append(f"{name} failed")
    contents, wrong = page.read(sorted(out.glob("*.json")))
    wrong += failed
    report = out / "index.html"
    report.write_text("\n".join(page.page(contents, wrong)) + "\n")
    console.rule(f"goals, {time.monotonic() - began:.0f} s")
    for work, goal, figure, same, verdict in rows(page.measured(contents)):
        console.print(f"{verdict:12} {work}: {figure and f'{figure}; '}"
                      f"{same and f'at the published speed {same}; '}{goal}", soft_wrap=True)
    console.print(*wrong, f"report: {report}", sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
