"""What a quiet Store costs the disk: its size with one key, and the bytes written for each sync.

One thread makes 50 puts of 256 bytes a second in MemFirst. The bytes are those that the kernel
charges to the process when it dirties a folio (write_bytes in /proc/self/io), so they include the
marks and the zeros of the next segment. A large folio would multiply them, and how large folios are
depends on how they came into the page cache: so the store is also measured after a flood of puts,
and after a restart that has to read its files from the disk.
"""

import os
import re
import sys
import time
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.common import arguments, console, machine, report, scratch, table
from dengine._core.node import status

RATE = 50
FLOOD = 500_000         # puts: the log then has segments of the largest size
VALUE = bytes(256)


def written() -> int:
    return int(re.findall(r"^write_bytes: (\d+)", Path("/proc/self/io").read_text(), re.M)[0])


def syncs(store: dengine.Store) -> int:
    return int(status.report(store.driver)["counters"]["syncs"])


def trickle(store: dengine.Store, seconds: float) -> float:
    """Returns the KiB written for each sync."""
    time.sleep(1)                           # what was written before reaches the disk
    store["first"] = VALUE
    bytes_before, syncs_before = written(), syncs(store)
    for i in range(round(RATE * seconds)):
        store[b"k%d" % i] = VALUE
        time.sleep(1 / RATE)
    return (written() - bytes_before) / max(1, syncs(store) - syncs_before) / 1024


def evict(directory: Path) -> None:
    for path in directory.rglob("*.seg"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each measurement")
    options = parser.parse_args()
    per_sync = {}
    with scratch(options) as directory:
        with dengine.open(directory / "db", strategy="MemFirst") as store:
            store["k"] = "v"
            size = sum(path.stat().st_blocks for path in directory.rglob("*")) / 2
            per_sync["a new store"] = trickle(store, options.seconds)
            for i in range(FLOOD):
                store[b"k%d" % (i % 10_000)] = VALUE
            per_sync["after a flood"] = trickle(store, options.seconds)
        evict(directory)
        with dengine.open(directory / "db", strategy="MemFirst") as store:
            per_sync["after a restart"] = trickle(store, options.seconds)
    shown = table("A quiet Store on its disk", "-what", "KiB")
    shown.add_row("size with one key", f"{size:,.0f}")
    for when, kib in per_sync.items():
        shown.add_row(f"written per sync, {when}", f"{kib:,.1f}")
    console.print(shown, machine(), sep="\n")
    report(options, [{"size_kib": size, "kib_per_sync": per_sync}],
           {"empty store": [size], "bytes per sync": [max(per_sync.values())]}, shown=shown)


if __name__ == "__main__":
    main()
