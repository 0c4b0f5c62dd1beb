"""Runs threaded programs on every class, with pauses where CPython may switch threads.

Each seed runs in a process of its own, since a race can crash it. The exit status is 1 on any
violation. A seed repeats the plan and the places of long pauses, but not the whole schedule.

    python -m tests.campaigns.threads [--seeds 56] [--minutes 15]
    python -m tests.campaigns.threads --from 481 --seeds 1            repeat one run
    python -m tests.campaigns.threads --only "Machines on Engine,"    the plans with this text

A seed chooses one of the programs in programs.py and a class, or an engine in the caller's loop or
in a cluster. In half of the runs, one or two threads close it in the middle. Some of the pauses of
switches.py outlast a Store's tick or a whole `close`.

A run fails on a wrong value, two holders of a lock, a key that does not expire, a call that hangs,
a thread that remains, a warning, or a logged error. Calls may raise only after the close has begun,
and only ClosedError, UnavailableError or LeaseLostError. The reopened store must have every
acknowledged write.

Turn a finding into a test with points.py, which makes the race repeatable. To add a program, list
it in `PROGRAMS` in programs.py.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

from tests.campaigns.threads.run import plan_of
from tests.support.cluster import ROOT, port_share
from tests.support.results import print_result


def run_seed(seed: int, ports: dict[str, str]) -> tuple[int, str]:
    """Return the number of steps that the threads completed, and the violations."""
    # The debug allocator overwrites freed memory.
    environment = os.environ | ports | {"PYTHONPATH": str(ROOT), "PYTHONMALLOC": "debug"}
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+") as errors:
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.campaigns.threads.run", str(seed), directory],
            env=environment,
            stdout=subprocess.PIPE,
            stderr=errors,
            start_new_session=True,
        )
        try:
            steps, _ = process.communicate()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # its server, after a crash
        errors.seek(0)
        if process.returncode:
            return 0, f"{plan_of(seed)}: status {process.returncode}\n{errors.read()}"
        return int(steps), ""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--from", dest="first", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=56)
    parser.add_argument("--minutes", type=float, help="run for this long instead")
    parser.add_argument("--only", default="", help="plans with this text, such as 'on Store,'")
    parser.add_argument("--workers", type=int, default=8, help="a run mostly waits")
    options = parser.parse_args()
    end = time.monotonic() + 60 * options.minutes if options.minutes else float("inf")
    candidates = count(options.first)
    turns, totals = count(), Counter(runs=0, steps=0, violations=0)

    def work(worker: int) -> Counter[str]:
        own: Counter[str] = Counter()
        while time.monotonic() < end and (options.minutes or next(turns) < options.seeds):
            seed = next(each for each in candidates if options.only in str(plan_of(each)))
            steps, violations = run_seed(seed, port_share(worker, options.workers))
            own.update(runs=1, steps=steps, violations=bool(violations))
            if violations:
                print(violations, flush=True)
        return own

    with ThreadPoolExecutor(options.workers) as threads:
        for each in threads.map(work, range(options.workers)):
            totals.update(each)
    print_result({"seeds": f"{options.first} to {next(candidates) - 1}", **totals})
    sys.exit(totals["violations"] > 0)


if __name__ == "__main__":
    main()
