"""Shows that the tests would notice: runs them against planted bugs, one at a time.

    python -m tests.mutants [--only N,N] [--some 5] [--seeds 300] [--evidence FILE]

A copy of the core gets all of them (plant.py) and is built apart from the checkout; DENGINE_MUTANT
chooses one for a process. It runs the tests that the table names for what simulated
clusters cannot show, then these until a check fails. Both must pass without a bug. With evidence
of this core it goes on where it was interrupted. `--some K` is the short form: it picks K bugs at
random, with the commit as the seed, and leaves out those that were slow in the last campaign.
Exit status 1: less than 95 % are noticed, or one that is not has no explanation.
"""
from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.conftest import DEBUGGED
from tests.mutants.table import MUTANTS
from tests.support.builds import PLANTED, ROOT, build_apart
from tests.support.evidence import commit, core, load, save

ENOUGH = 0.95
RUN_S = 900.0
QUICK_S = 10.0                  # Some bugs take minutes, which CI does not have.
EVIDENCE = ROOT / "tests" / "evidence" / "mutants.json"


def python(mutant: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "DENGINE_MUTANT": str(mutant), "PYTHONHASHSEED": "0"}
    return subprocess.run([sys.executable, *arguments], cwd=PLANTED, env=env, text=True,
                          capture_output=True, timeout=RUN_S)


def simulated(mutant: int, seeds: int) -> dict[str, Any]:
    """The first seed that fails, the steps until then, and what its check said."""
    done = python(mutant, "-m", "tests.mutants.seeds", str(seeds))
    if done.returncode:
        return {"seeds": None, "steps": None, "check": f"the process ended: {done.returncode}"}
    result: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return result


def judged(mutant: int, seeds: int, tests: Sequence[str]) -> dict[str, Any]:
    began = time.monotonic()
    check = tested(mutant, tests) if tests else ""
    row = {"seeds": None, "steps": None, "check": check} if check else simulated(mutant, seeds)
    return row | {"seconds": round(time.monotonic() - began, 1)}


def is_sound(seeds: int, tests: Iterable[str]) -> bool:
    """Do these tests and seeds pass without a bug? Only then does a failure say something."""
    if check := judged(0, seeds, sorted(set(tests)))["check"]:
        print(f"the core without a planted bug fails: {check}")
    return not check


def tested(mutant: int, tests: Sequence[str]) -> str:
    """The first of them that fails."""
    done = python(mutant, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", *tests)
    # A bug may be noticed while the tests are collected: some try the core then.
    named = [line for line in done.stdout.splitlines()
             if line.startswith(("FAILED tests", "ERROR tests"))]
    if done.returncode > 1 and (mutant == 0 or not named):      # no such test, say
        raise SystemExit(f"the tests for {mutant} ended: {done.returncode}\n{done.stdout}")
    if named:
        return named[0].split(" - ")[0].split(" ", 1)[1]
    return f"the tests ended: {done.returncode}" if done.returncode else ""


def failed(rows: dict[int, dict[str, Any]]) -> Iterator[str]:
    """The tests that noticed these bugs: the short form runs no others without a bug."""
    for number, row in rows.items():
        if row["check"].startswith("tests/"):
            yield row["check"]
        elif row["seeds"] is None:              # A process has ended, and named no test.
            yield from MUTANTS[number].tests


def line(number: int, result: dict[str, Any]) -> str:
    by = result["check"] or "SURVIVES: " + (MUTANTS[number].why or "not explained")
    seeds = result["seeds"] if result["seeds"] is not None else "-"
    return f"{number:3}  {MUTANTS[number].name:66}  {seeds:>5}  {by}"


def known(file: Path | None) -> dict[int, dict[str, Any]]:
    """What the evidence of this core says was noticed: a campaign that was interrupted goes on."""
    campaigns = load(file)["campaigns"] if file else []
    return {int(n): row for c in campaigns if c["core"] == core()
            for n, row in c["mutants"].items() if row["check"]}


def drawn(count: int, file: Path = EVIDENCE) -> list[int]:
    """So many bugs that a debug build has tests for, and that are not known to be slow."""
    slow = {int(n) for c in load(file)["campaigns"] for n, row in c["mutants"].items()
            if row["seconds"] > QUICK_S}
    able = [n for n, bug in sorted(MUTANTS.items()) if n not in slow
            and (not bug.tests or any(test.startswith(DEBUGGED) for test in bug.tests))]
    return sorted(random.Random(commit(".")).sample(able, min(count, len(able))))


def keep(file: Path, rows: dict[int, dict[str, Any]]) -> None:
    others = [c for c in load(file)["campaigns"] if c["core"] != core()]
    named = {str(n): {"name": MUTANTS[n].name, "rule": MUTANTS[n].rule, **r}
             for n, r in rows.items()}
    killed = sum(bool(r["check"]) for r in rows.values())
    save(file, {"campaigns": [*others, {
        "core": core(), "commit": commit("."), "planted": len(rows), "noticed": killed,
        "mutants": named}]})


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.mutants", description=__doc__.split("\n")[0])
    parser.add_argument("--only", help="numbers, by commas")
    parser.add_argument("--some", type=int, help="so many, chosen by the commit")
    parser.add_argument("--seeds", type=int, default=300, help="tried before a bug survives")
    parser.add_argument("--evidence", type=Path, help="a file that the table is written to")
    a = parser.parse_args()
    chosen = sorted(MUTANTS)
    if a.only:
        chosen = [int(n) for n in a.only.split(",")]
    elif a.some:
        chosen = drawn(a.some)
    rows = {n: row for n, row in known(a.evidence).items() if n in MUTANTS}
    left = [n for n in chosen if n not in rows]
    build_apart(PLANTED)
    if not a.some and not is_sound(20, (test for n in left for test in MUTANTS[n].tests)):
        return 1
    print("  n  planted bug" + " " * 58 + "seeds  noticed by")
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        results = pool.map(lambda n: judged(n, a.seeds, MUTANTS[n].tests), left)
        for number in chosen:
            if number in left:
                rows[number] = next(results)
                if a.evidence:
                    keep(a.evidence, rows)
            print(line(number, rows[number]), flush=True)
    if a.some and not is_sound(max([5, *(r["seeds"] or 0 for r in rows.values())]), failed(rows)):
        return 1
    killed = sum(bool(r["check"]) for r in rows.values())
    silent = [n for n, r in rows.items() if not r["check"] and not MUTANTS[n].why]
    print(f"\n{killed} of {len(rows)} noticed")
    return 1 if killed < ENOUGH * len(rows) or silent else 0


if __name__ == "__main__":
    sys.exit(main())
