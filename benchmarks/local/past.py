"""The time and memory of `--at`, `history` and `undo` on a closed directory.

    python -m benchmarks.local.past [KEYS ...]

The store has a snapshot of KEYS values of 100 bytes, and a log that overwrites each once, in
batches of 1,000. `single` has a tenth of those writes as single puts instead. Each command is a
whole process, and they take turns. `open` loads the same snapshot and log.
"""

import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import dengine

ROUNDS = 3
BATCH = 1000
OPEN = "import sys, dengine; dengine.open(sys.argv[1], readonly=True, at=eval(sys.argv[2])).close()"
WAIT = "import sys, dengine; dengine.open(sys.argv[1], lock_timeout=120).close()"  # for undo's node
# Ends without a clean close, which might write a snapshot that `open` would load instead.
FILL = "import os, sys; from benchmarks.local.past import fill; fill(*sys.argv[1:]); os._exit(0)"


def fill(directory: str, keys: str, batch: str) -> None:
    rng, size = random.Random(1), int(batch)
    names = [b"record/%09d" % n for n in range(int(keys))]
    db = dengine.open(directory, strategy="MemFirst")
    db.update((name, rng.randbytes(50).hex()) for name in names)
    since = db.put("mark", "before")
    db.snapshot()
    rng.shuffle(names)
    changes = len(names) if size > 1 else len(names) // 10
    for at in range(0, changes, size):
        db.update({name: rng.randbytes(50).hex() for name in names[at : at + size]})
    print(since, db.put("mark", "after"), changes, flush=True)
    globals()["kept"] = db


def measure(*arguments: object) -> tuple[float, float]:
    """Return the seconds of a Python process, and its peak memory in MiB."""
    began = time.perf_counter()
    null = subprocess.DEVNULL
    with subprocess.Popen(
        [sys.executable, *map(str, arguments)], stdout=null, stderr=null
    ) as child:
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = status
    assert status == 0, arguments
    return time.perf_counter() - began, usage.ru_maxrss / 1024


def compare(root: Path, keys: int, batch: int) -> None:
    store, copy = root / "store", root / "copy"
    printed = subprocess.check_output([sys.executable, "-c", FILL, store, str(keys), str(batch)])
    since, until, changes = map(int, printed.split())
    interval = "record/", "--since", since, "--until", until, "--dir", copy
    commands = {
        "open": ("-c", OPEN, copy, None),
        "at": ("-c", OPEN, copy, until),
        "history": ("-m", "dengine", "history", *interval),
        "history --json": ("-m", "dengine", "history", "--json", *interval),
        "undo": ("-m", "dengine", "undo", "--yes", *interval),
    }
    rounds = []
    for _ in range(ROUNDS):
        shutil.copytree(store, copy)
        rounds.append([measure(*command) for command in commands.values()])
        measure("-c", WAIT, copy)  # not here, since a child's peak memory begins with its parent's
        shutil.rmtree(copy)
    print(f"{keys:,} keys, {changes:,} changes, {'in batches' if batch > 1 else 'single'}")
    for name, results in zip(commands, zip(*rounds, strict=True), strict=True):
        seconds, memory = map(median, zip(*results, strict=True))
        print(f"  {name:<15}{seconds:7.2f} s {changes / seconds:12,.0f}/s {memory:7.0f} MiB")


def main() -> None:
    for keys in [*map(int, sys.argv[1:])] or [300_000, 3_000_000]:
        for batch in BATCH, 1:
            with tempfile.TemporaryDirectory() as root:
                compare(Path(root), keys, batch)


if __name__ == "__main__":
    main()
