"""Mutation testing: checks that the tests detect deliberate bugs, one at a time.

    python -m tests.campaigns.mutants [--only N,N] [--some 5] [--seeds 300] [--resume]

All mutants are patched into a copy of the source tree (plant.py), which is built outside the
checkout. DENGINE_MUTANT activates one per process. For each mutant, the tests listed in table.py
run first, then simulator seeds until a check fails. Both must pass without a mutant. `--resume`
skips the mutants that the last run of all mutants has killed, if the sources are the same.

If all chosen mutants are in Python modules, the copy gets the checkout's compiled modules, and the
simulator does not run.

`--some K` is the short form. It picks K mutants at random, seeded by the commit, and skips those
that are slow according to timings.json, which a run of all mutants updates.

The exit status is 1 if fewer than 95% are killed, a survivor has no explanation, or a run hangs.

A run that hangs is killed after 15 minutes, with its nodes, and the campaign continues. A patch
that does not apply fails it too.

The seeds run without the core's invariants, which would often stop the node first, and so hide a
broken check of the simulator. DENGINE_INVARIANTS=1 keeps them on, as for the named tests.

To add a mutant, write a hunk in patches/ that uses `MUTANT(n)`, add it to table.py, and run `make
mutants ONLY=n`. To see which invariant or assertion catches a mutant of the core:

    python -m tests.campaigns.mutants.plant COPY    # a copy of the checkout
    cd COPY
    DENGINE_BUILD=debug DENGINE_TESTS=1 python setup.py --quiet build_ext --inplace
    DENGINE_INVARIANTS=1 DENGINE_MUTANT=6 python -m tests.campaigns.mutants.seeds 20
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.campaigns.mutants.plant import python_mutants
from tests.campaigns.mutants.table import MUTANTS
from tests.conftest import DEBUGGED
from tests.support.builds import PLANTED, PLANTED_PYTHON, ROOT, build_apart, source_files
from tests.support.cluster import port_share

MIN_KILL_RATE = 0.95
TIMEOUT_S = 900.0
QUICK_S = 10.0  # Some mutants take minutes, which is too slow for CI.
TIMINGS = ROOT / "tests/campaigns/mutants/timings.json"  # seconds, by the mutant's number
PROGRESS = ROOT / "build" / "mutants.json"  # for --resume
WORKERS = len(os.sched_getaffinity(0))
# A test that failed because another process took its port would count as a kill.
UNUSED_PORTS = [port_share(worker, WORKERS) for worker in range(WORKERS)]


def python(tree: Path, mutant: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run Python, and kill the nodes that it leaves behind. Raise TimeoutExpired if it hangs."""
    ports = UNUSED_PORTS.pop()
    env = {**os.environ, **ports, "DENGINE_MUTANT": str(mutant), "PYTHONHASHSEED": "0"}
    env["PYTHONPATH"] = str(tree)  # or a test's subprocess in another folder imports the checkout
    if "pytest" in arguments:  # a test that expects an InvariantError would kill every mutant
        env["DENGINE_INVARIANTS"] = "1"
    with subprocess.Popen(
        [sys.executable, *arguments],
        cwd=tree,
        env=env,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            output, _ = process.communicate(timeout=TIMEOUT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            UNUSED_PORTS.append(ports)
    return subprocess.CompletedProcess(process.args, process.returncode, output)


def simulate(tree: Path, mutant: int, seeds: int) -> dict[str, Any]:
    """Run the simulator. Return the first failing seed, the steps until then and the error."""
    proc = python(tree, mutant, "-m", "tests.campaigns.mutants.seeds", str(seeds))
    if proc.returncode:
        return {"seeds": None, "steps": None, "check": f"simulator exited with {proc.returncode}"}
    result: dict[str, Any] = json.loads(proc.stdout.splitlines()[-1])
    return result


def run_mutant(tree: Path, mutant: int, seeds: int, tests: Sequence[str]) -> dict[str, Any]:
    began = time.monotonic()
    row: dict[str, Any] = {"seeds": None, "steps": None, "check": ""}
    try:
        check = run_tests(tree, mutant, tests) if tests else ""
        row |= {"check": check} if check else simulate(tree, mutant, seeds)
    except subprocess.TimeoutExpired:  # not a kill, since the machine may just be slow
        row["hang"] = f"HANGS: no result within {TIMEOUT_S:g} s"
    return row | {"seconds": round(time.monotonic() - began, 1)}


def baseline_passes(tree: Path, seeds: int, tests: Iterable[str]) -> bool:
    """Return whether the tests and seeds pass without a mutant, so that failures are meaningful."""
    row = run_mutant(tree, 0, seeds, sorted(set(tests)))
    if check := row.get("hang", row["check"]):
        print(f"the baseline without a mutant fails: {check}")
    return not check


def run_tests(tree: Path, mutant: int, tests: Sequence[str]) -> str:
    """Run the tests. Return the id of the first that fails, or "" if all pass."""
    proc = python(tree, mutant, "-m", "pytest", "-q", "-x", "--tier=all", *tests)
    # A mutant may already fail during collection, since some test modules run the core on import.
    named = [
        line
        for line in proc.stdout.splitlines()
        if line.startswith(("FAILED tests", "ERROR tests"))
    ]
    if proc.returncode > 1 and (mutant == 0 or not named):  # for example, an unknown test
        raise SystemExit(f"pytest for mutant {mutant} exited with {proc.returncode}\n{proc.stdout}")
    if named:
        return named[0].split(" - ")[0].split(" ", 1)[1]
    return f"pytest exited with {proc.returncode}" if proc.returncode else ""


def killing_tests(rows: dict[int, dict[str, Any]]) -> Iterator[str]:
    """Yield the tests that killed these mutants. The short form uses only these as its baseline."""
    for number, row in rows.items():
        if row["check"].startswith("tests/"):
            yield row["check"]
        elif row["seeds"] is None:  # The process crashed without naming a test.
            yield from MUTANTS[number].tests


def format_row(number: int, result: dict[str, Any]) -> str:
    by = result["check"] or "SURVIVES: " + (MUTANTS[number].why or "not explained")
    seeds = result["seeds"] if result["seeds"] is not None else "-"
    return f"{number:3}  {MUTANTS[number].name:76}  {seeds:>5}  {result.get('hang', by)}"


def pick(count: int) -> list[int]:
    """Pick `count` mutants that can be tested in a debug build and are not known to be slow."""
    slow = {int(n) for n, seconds in json.loads(TIMINGS.read_text()).items() if seconds > QUICK_S}
    eligible = [
        n
        for n, mutant in sorted(MUTANTS.items())
        if n not in slow
        and (not mutant.tests or any(test.startswith(DEBUGGED) for test in mutant.tests))
    ]
    # Outside a repository the output is empty, which is a seed too.
    commit = subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True).stdout
    return sorted(random.Random(commit).sample(eligible, min(count, len(eligible))))


def digest_of_sources() -> str:
    """Return a hash of the package and of its compiler options."""
    files = [
        (file.relative_to(ROOT).as_posix(), hashlib.sha256(file.read_bytes()).hexdigest())
        for file in (*source_files(ROOT), ROOT / "setup.py")
    ]
    return hashlib.sha256(repr(files).encode()).hexdigest()


def load_kills(sources: str) -> dict[int, dict[str, Any]]:
    """Return the mutants that the last run has killed, if it had these sources."""
    saved = json.loads(PROGRESS.read_text()) if PROGRESS.exists() else {}
    if saved.get("sources") != sources:
        return {}
    return {int(n): row for n, row in saved["mutants"].items() if row["check"]}


def save_progress(sources: str, rows: dict[int, dict[str, Any]]) -> None:
    """Replace the file atomically, because the run may be interrupted."""
    PROGRESS.parent.mkdir(exist_ok=True)
    new = PROGRESS.with_suffix(".new")
    new.write_text(json.dumps({"sources": sources, "mutants": rows}, indent=1))
    new.replace(PROGRESS)


def save_timings(rows: dict[int, dict[str, Any]]) -> None:
    seconds = {n: rows[n]["seconds"] for n in sorted(rows)}
    TIMINGS.write_text(json.dumps(seconds, indent=1) + "\n")


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.mutants", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--only", help="comma-separated mutant numbers")
    parser.add_argument("--some", type=int, help="number of mutants to pick, seeded by the commit")
    parser.add_argument("--seeds", type=int, default=300, help="simulator seeds to try per mutant")
    parser.add_argument("--resume", action="store_true", help="reuse the kills of the last run")
    a = parser.parse_args()
    chosen = sorted(MUTANTS)
    if a.only:
        chosen = [int(n) for n in a.only.split(",")]
    elif a.some:
        chosen = pick(a.some)
    runs_all = not (a.only or a.some)
    sources = digest_of_sources()  # now, so that a later edit does not get this run's results
    recorded = load_kills(sources) if a.resume else {}
    rows = {n: row for n, row in recorded.items() if n in chosen}
    left = [n for n in chosen if n not in rows]
    tree, seeds = (PLANTED_PYTHON, 0) if {*left} <= python_mutants() else (PLANTED, a.seeds)
    build_apart(tree)
    tests = (test for n in left for test in MUTANTS[n].tests)
    if not a.some and not baseline_passes(tree, 20 if seeds else 0, tests):
        return 1
    print(f"  n  {'mutant':76}  seeds  killed by")
    with ThreadPoolExecutor(WORKERS) as pool:
        results = pool.map(lambda n: run_mutant(tree, n, seeds, MUTANTS[n].tests), left)
        for number, row in zip(left, results, strict=True):
            rows[number] = row
            if runs_all:
                save_progress(sources, rows)
            print(format_row(number, row), flush=True)
    if runs_all:
        save_timings(rows)
    seeds_used = max([5, *(r["seeds"] or 0 for r in rows.values())])
    if a.some and not baseline_passes(tree, seeds_used, killing_tests(rows)):
        return 1
    killed = sum(bool(r["check"]) for r in rows.values())
    unexplained = [n for n, r in rows.items() if not r["check"] and not MUTANTS[n].why]
    print(f"\n{killed} of {len(rows)} killed")
    if a.resume:
        print(f"{len(rows) - len(left)} of these did not run: their results are from {PROGRESS}")
    hangs = any("hang" in row for row in rows.values())
    return 1 if killed < MIN_KILL_RATE * len(rows) or unexplained or hangs else 0


if __name__ == "__main__":
    sys.exit(main())
