"""`dengine import` and `dengine export` on one server, against a client's batches from Python.

Keys have 16 bytes and values 100. Each round writes to a new server that fsyncs every batch. Times
include the start of the program. The goals are half the rate of the batches for an import, and
under 150 MB of anonymous memory in either command.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.harness.machine import anonymous_bytes
from benchmarks.harness.program import ROOT, argument_parser, in_turns, print_table, save, scratch
from benchmarks.report.figures import amount
from tests.support.cluster import Cluster

SAMPLE_S = 0.02
Cost = tuple[float, float, int]  # seconds, CPU seconds and the peak of anonymous memory
BATCHES = """
import os, sys, dengine
keys, size = int(sys.argv[1]), 3000     # larger batches are slower
with dengine.connect(os.environ["DENGINE_ENDPOINT"]) as db:
    for start in range(0, keys, size):
        with db.batch() as batch:
            for i in range(start, min(start + size, keys)):
                batch[b"k%015d" % i] = b"%0100d" % i
"""


def run(arguments: Sequence[str], endpoint: str, output: Path) -> Cost:
    started, before, peak = time.perf_counter(), os.times(), 0
    environment = os.environ | {"DENGINE_ENDPOINT": endpoint}
    with (
        output.open("wb") as file,
        subprocess.Popen(
            [sys.executable, *arguments], cwd=ROOT, env=environment, stdout=file
        ) as process,
    ):
        while process.poll() is None:
            with suppress(OSError, LookupError, ValueError):  # it has just exited
                peak = max(peak, anonymous_bytes(process.pid))
            time.sleep(SAMPLE_S)
    if process.returncode:
        raise RuntimeError(f"{arguments} failed")
    return time.perf_counter() - started, sum(os.times()[2:4]) - sum(before[2:4]), peak


def measure(directory: Path, programs: dict[str, Sequence[str]]) -> dict[str, Cost]:
    """Run the programs one after another, against a new server."""
    with Cluster(directory / "server", 1, "DiskFirst") as server:
        endpoint = f"http://127.0.0.1:{server.nodes[1].http}"
        costs = {name: run(each, endpoint, directory / "out") for name, each in programs.items()}
    shutil.rmtree(directory / "server")
    return costs


def main() -> None:
    options = argument_parser(__doc__, rounds=3, keys=1_000_000).parse_args()
    with scratch(options) as directory:
        systems = {
            "batches": partial(measure, directory, {"batches": ["-c", BATCHES, str(options.keys)]})
        }
        for kind, ttl in ("", b""), (" with TTLs", b',"ttl":3600'):
            path = directory / f"keys{kind}.jsonl"
            with path.open("wb") as file:
                line = b'{"key":"k%015d","value":"%0100d"' + ttl + b"}\n"
                file.writelines(line % (i, i) for i in range(options.keys))
            programs: dict[str, Sequence[str]] = {
                f"import{kind}": ["-m", "dengine", "import", str(path)],
                f"export{kind}": ["-m", "dengine", "export"],
            }
            systems[f"import{kind}"] = partial(measure, directory, programs)
        results = in_turns("transfer", options.rounds, systems)
    costs = {
        name: [each[name] for each in rounds] for rounds in results.values() for name in rounds[0]
    }
    rates = {name: [options.keys / cost[0] for cost in rounds] for name, rounds in costs.items()}
    print_table(
        f"{options.keys:,} keys",
        ["", "keys", "against batches", "CPU time", "memory"],
        (
            [
                name,
                amount(median(rates[name]), "/s"),
                f"{median(rates[name]) / median(rates['batches']):.2f}x",
                amount(median(cost[1] for cost in rounds), "s"),
                amount(max(cost[2] for cost in rounds), "B"),
            ]
            for name, rounds in costs.items()
        ),
    )
    save(options, {name: {"dengine": rounds} for name, rounds in rates.items()})


if __name__ == "__main__":
    main()
