"""A scan of all keys, alone and beside a writer: `connect` against lmdb and SQLite.

Every scan sees one revision, and copies each key and value into Python objects. Times are per key.
The writer is another process, which overwrites random keys of the scanned store without fsync.
"""

import os
import sys
from contextlib import ExitStack
from functools import partial

from benchmarks.harness import program
from benchmarks.harness.everyday import LOAD, PACED_RATE, SCAN, Setup, Worker, rounds_of, worker
from benchmarks.rivals import stores
from benchmarks.rivals.names import APSW, LMDB

BUSY_SCAN = f"scan beside {PACED_RATE:,} puts/s"
MIN_RATE = 0.9 * PACED_RATE


def scan_beside_puts(name: str, reader: Worker, writer: Worker) -> float:
    writer.start_puts()
    seconds = reader.measure(SCAN)
    rate = writer.stop_puts()
    if rate < MIN_RATE:
        print(f"{name}: the writer reached only {rate:.0f} puts/s in one round", file=sys.stderr)
    return seconds


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=11, seconds=0.2, keys=500_000)
    program.add_against(parser)
    options = parser.parse_args()
    installed = stores.available(fsync=False, shared=True)
    systems = {name: (tree, "dengine") for name, tree in program.trees(options).items()}
    systems |= {peer: (program.ROOT, peer) for peer in (LMDB, APSW) if peer in installed}
    with program.scratch(options) as directory, ExitStack() as stack:
        readers = {}
        busy_scans = {}
        for i, (name, (tree, system)) in enumerate(systems.items()):
            setup = Setup(system, str(directory / str(i)), options.keys, options.seconds)
            writer = stack.enter_context(worker(tree, setup))
            writer.measure(LOAD)
            readers[name] = stack.enter_context(worker(tree, setup))
            busy_scans[name] = partial(scan_beside_puts, name, readers[name], writer)
        os.sync()
        workloads = {SCAN: rounds_of(SCAN, readers), BUSY_SCAN: busy_scans}
        results = {
            f"scans: {label}": program.warm_in_turns(label, options.rounds, scans)
            for label, scans in workloads.items()
        }
    program.print_ratios("Time per key", results, lambda _: "s")
    program.save(options, results, stores.versions())


if __name__ == "__main__":
    main()
