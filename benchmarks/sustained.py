"""The cost of a put over gigabytes of log, and the time to recover a long log.

One thread overwrites 20,000 keys of a MemFirst Store, which takes snapshots and compacts its log as
usual. Each row covers 5% of the run. Then a log without snapshots is reopened with a cold page
cache, and the time is compared with `cat` of the same files.
"""

import asyncio
import os
import subprocess
import time
from pathlib import Path
from statistics import median

import uvloop

import dengine
from benchmarks.harness.machine import ticks
from benchmarks.harness.program import (
    Measurements,
    argument_parser,
    console,
    in_turns,
    print_table,
    save,
    scratch,
)
from benchmarks.report.figures import amount

KEYS = [b"k%07d" % i for i in range(20_000)]
VALUE = b"v" * 256
ENTRY_BYTES = 328  # of one such put in the log
SLICES = 20
BATCH = 1000  # concurrent puts while the log for the recovery is written
COLUMNS = {"mean put": "s", "longest put": "s", "steal time": "s", "on disk": "B"}
NO_SNAPSHOTS: dict[str, object] = {
    "raft.persistence.strategy": "MemFirst",
    "raft.snapshot.entries": 1 << 40,
    "raft.snapshot.bytes": 1 << 40,
}


def write_slice(store: dengine.Store, directory: Path, puts: int) -> list[float]:
    """Return the values of COLUMNS. Steal time explains pauses that a VM's host caused."""
    longest, clock, stolen = 0.0, time.perf_counter, ticks().stolen
    started = previous = clock()
    for i in range(puts):
        store[KEYS[i % len(KEYS)]] = VALUE
        now = clock()
        longest, previous = max(longest, now - previous), now
    steal = (ticks().stolen - stolen) / os.sysconf("SC_CLK_TCK")
    # du complains if compaction deletes a file under it, but still prints the total.
    usage = subprocess.run(["du", "-sb", directory], capture_output=True, check=False).stdout
    return [(previous - started) / puts, longest, steal, int(usage.split()[0])]


def sustained(directory: Path, gib: float) -> Measurements:
    puts = max(1, int(gib * 2**30 / ENTRY_BYTES / SLICES))
    with console.status("writing"), dengine.open(directory, strategy="MemFirst") as store:
        store.update(dict.fromkeys(KEYS, VALUE))
        slices = [write_slice(store, directory, puts) for _ in range(SLICES)]
    print_table(
        "Sustained writes",
        ["log written", *COLUMNS],
        (
            [amount(n * puts * ENTRY_BYTES, "B"), *map(amount, values, COLUMNS.values())]
            for n, values in enumerate(slices, 1)
        ),
    )
    return {name: {"dengine": [values[i] for values in slices]} for i, name in enumerate(COLUMNS)}


async def write_log(directory: Path, puts: int) -> None:
    """Open the directory, wait until its log is applied, and append at least `puts` entries."""
    async with dengine.Engine.open(directory, overrides=NO_SNAPSHOTS) as engine:
        await engine.wait_leader()
        await engine.get(KEYS[0], consistency="linearizable")
        for at in range(0, puts, BATCH):
            await asyncio.gather(
                *(engine.put(KEYS[(at + i) % len(KEYS)], VALUE) for i in range(BATCH))
            )


def recovery(directory: Path, gib: float) -> Measurements:
    uvloop.run(write_log(directory, int(gib * 2**30 / ENTRY_BYTES)))

    def cold(recover: bool) -> float:
        files = sorted((directory / "log").iterdir())
        for path in files:
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        started = time.perf_counter()
        if recover:
            uvloop.run(write_log(directory, 0))
        else:
            subprocess.run(["cat", *files], stdout=subprocess.DEVNULL, check=True)
        return time.perf_counter() - started

    seconds = in_turns("recovery", 3, {"cat": lambda: cold(False), "dengine": lambda: cold(True)})
    print_table(
        f"Recovery of {gib:g} GiB of log",
        ["", "time"],
        ([name, amount(median(values), "s")] for name, values in seconds.items()),
    )
    return {"recovery": seconds}


def main() -> None:
    options = argument_parser(__doc__, gib=10.0, recover_gib=1.0).parse_args()
    with scratch(options) as directory:
        results = sustained(directory / "sustained", options.gib)
        results |= recovery(directory / "recovery", options.recover_gib)
    save(options, results)


if __name__ == "__main__":
    main()
