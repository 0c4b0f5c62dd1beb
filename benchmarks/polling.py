"""What the brief polling of a shared store costs when it cannot help. Use it with --against.

The callers read and write in turns, through the socket and without fsync. CPU time is that of the
callers and the helper together, per second.
"""

import os
import subprocess
import sys
import time
from argparse import Namespace
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.harness import program

# Prints its number of calls for each line of input, which has the seconds and the pause per call.
CALLER = """
import sys, time, dengine
db = dengine.open(sys.argv[1], shared=True, strategy="MemFirst")
print(0, flush=True)
for seconds, pause in (map(float, line.split()) for line in sys.stdin):
    calls, began = 0, time.perf_counter()
    while (now := time.perf_counter() - began) < seconds:
        db.put("k", "v") if calls % 2 else db.item("k")
        calls += 1
        if pause:
            time.sleep(max(0, calls * pause - now))
    print(calls, flush=True)
"""
# The number of callers and of busy loops, the cores, and the pause per call.
CASES = {
    "CPU time, idle": (1, 0, None, 1.0),
    "CPU time, 1,000 calls a second": (1, 0, None, 0.001),
    "1 caller": (1, 0, None, 0),
    "2 callers": (2, 0, None, 0),
    "16 callers": (16, 0, None, 0),
    "1 caller, one core": (1, 0, 1, 0),
    "1 caller, two busy loops": (1, 2, None, 0),
}
Process = subprocess.Popen[str]


def cpu_seconds(pids: list[int]) -> float:
    threads = (each for pid in pids for each in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(each.read_text().split()[0]) for each in threads) / 1e9


def measure(callers: list[Process], helper: int, seconds: float, pause: float) -> float:
    pids = [helper, *(each.pid for each in callers)]
    used, began = cpu_seconds(pids), time.perf_counter()
    for each in callers:
        print(seconds, pause, file=each.stdin, flush=True)
    calls = sum(int(each.stdout.readline()) for each in callers if each.stdout)
    return (cpu_seconds(pids) - used if pause else calls) / (time.perf_counter() - began)


def compare(options: Namespace, name: str) -> dict[str, list[float]]:
    count, loops, cores, pause = CASES[name]
    allowed, systems = os.sched_getaffinity(0), {}
    with program.scratch(options) as directory, ExitStack() as stack:
        os.sched_setaffinity(0, sorted(allowed)[:cores])
        stack.callback(os.sched_setaffinity, 0, allowed)
        for i, (system, tree) in enumerate(program.trees(options).items()):
            command = [sys.executable, "-c", CALLER, f"{directory}/{i}"]
            start = partial(subprocess.Popen, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            callers = [
                stack.enter_context(start(command, cwd=tree, text=True)) for _ in range(count)
            ]
            assert all(each.stdout and each.stdout.readline() for each in callers)
            helper = int((directory / str(i) / "lock").read_text())
            systems[system] = partial(measure, callers, helper, options.seconds, pause)
        for _ in range(loops):
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while 1: pass"]))
            stack.callback(loop.kill)
        return program.in_turns(name, options.rounds, systems)


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=7, seconds=0.5)
    program.add_against(parser)
    options = parser.parse_args()
    results = {name: compare(options, name) for name in CASES}
    program.print_ratios("A shared store", results, lambda name: "s" if "CPU" in name else "/s")
    program.save(options, results)


if __name__ == "__main__":
    main()
