"""Runs a short script on one directory again and again, and sometimes kills it.

    python -m tests.campaigns.operations.scripts [--runs 300] [--kib 4096]

Each run takes a lock, overwrites some data and adds a key with a TTL. No key may expire early or
outlive its TTL, nor may the lock of a killed run, and the log must stay within the manual's bound.
The exit status is 1 otherwise.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.results import print_result

TTL_S = 3
SLACK_S = 0.25  # keys expire at ticks
LOG_BOUND = (2 * 256 + 128) << 20
SCRIPT = """
import json, os, sys, time, dengine
directory, run, shared, killed, kib, ttl = json.loads(sys.argv[1])
began = time.monotonic()
with dengine.open(directory, shared=shared) as store:
    seen = {"keys": [int(key[4:]) for key in store.keys("run/")], "began": began,
            "locked": store.count("job/") > 0, "read": time.monotonic()}
    with store.lock("job", ttl=ttl, timeout=10 * ttl):
        store.update((f"page/{i}", os.urandom(1024)) for i in range(kib))
        before = time.monotonic()
        store.put(f"run/{run}", "", ttl=ttl)
        print(json.dumps(seen | {"put": [before, time.monotonic()]}), flush=True)
        if killed:
            os.kill(os.getpid(), 9)
"""


def size_of(directory: Path) -> int:
    du = subprocess.run(["du", "-sb", directory], capture_output=True, check=False)
    return int(du.stdout.split()[0])


def campaign(directory: Path, runs: int, kib: int) -> dict[str, object]:
    draw, puts, violations = random.Random(1), [], []
    largest = kills = 0
    killed = False
    for run in range(runs):
        was_killed, killed = killed, draw.random() < 0.1
        kills += killed
        done = subprocess.run(
            [
                sys.executable,
                "-c",
                SCRIPT,
                json.dumps([str(directory), run, draw.random() < 0.3, killed, kib, TTL_S]),
            ],
            stdout=subprocess.PIPE,
            timeout=120,
            check=False,
        )
        assert done.returncode == (-signal.SIGKILL if killed else 0), done
        seen = json.loads(done.stdout)
        for earlier, (before, after) in enumerate(puts):
            if earlier in seen["keys"] and seen["began"] > after + TTL_S + SLACK_S:
                violations.append(f"run {run}: key {earlier} outlived its TTL")
            if earlier not in seen["keys"] and seen["read"] < before + TTL_S - 0.005:
                violations.append(f"run {run}: key {earlier} expired early")
        if seen["locked"] and (not was_killed or seen["began"] > puts[-1][1] + TTL_S + SLACK_S):
            violations.append(f"run {run}: the lock outlived its holder's TTL")
        puts.append(seen["put"])
        largest = max(largest, size_of(directory / "log"))
    if largest > LOG_BOUND:
        violations.append("the log exceeded its bound")
    return {
        "short scripts": runs,
        "killed": kills,
        "written MiB": runs * kib >> 10,
        "largest log MiB": largest >> 20,
        "directory MiB": size_of(directory) >> 20,
        "violations": violations,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.scripts", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--runs", type=int, default=300)
    parser.add_argument("--kib", type=int, default=4096, help="what each run overwrites")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-scripts-") as directory:
        result = campaign(Path(directory), a.runs, a.kib)
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
