"""Everyday calls of one caller: `connect` and `dengine.open` beside SQLite, lmdb and diskcache.

Keys have 16 bytes and are chosen uniformly, and values have 256 random bytes. The load is per
key. Only the rows "with fsync" sync each commit, as dengine does by default. `dengine.open` locks
out other processes, so its peers do not provide for them either.
"""

import os
from argparse import Namespace
from contextlib import ExitStack

from benchmarks.harness import program
from benchmarks.harness.everyday import HOT, LOAD, Setup, rounds_of, worker
from benchmarks.rivals import stores
from benchmarks.rivals.names import APSW, SQLITE

KINDS = ("connect", "open")
CALLS = (
    "get",
    HOT,
    "get_many of 20",
    "range of 10",
    "put",
    "add",
    "transact on 2 keys",
    "free lock",
)
SYNCED_KEYS = 10_000
SYNCED_ROUNDS = 3  # times as many, since the time of an fsync varies far more than that of a read


def compare(options: Namespace, kind: str, fsync: bool) -> program.Measurements:
    shared = kind == "connect"
    keys = min(options.keys, SYNCED_KEYS) if fsync else options.keys
    rounds = options.rounds * SYNCED_ROUNDS if fsync else options.rounds
    suffix = " with fsync" if fsync else ""
    systems = {name: (tree, "dengine") for name, tree in program.trees(options).items()}
    systems |= {peer: (program.ROOT, peer) for peer in stores.available(fsync=fsync, shared=shared)}
    if APSW in systems and not shared and not fsync:
        del systems[SQLITE]  # the slower binding, which takes long to load
    with program.scratch(options) as directory, ExitStack() as stack:
        workers = {}
        for i, (name, (tree, system)) in enumerate(systems.items()):
            where = str(directory / str(i))
            setup = Setup(system, where, keys, options.seconds, options.rounds, fsync, shared)
            workers[name] = stack.enter_context(worker(tree, setup))
        results = {LOAD: program.in_turns(LOAD, options.rounds, rounds_of(LOAD, workers))}
        os.sync()
        for call in ["put"] if fsync else CALLS:
            results[call] = program.warm_in_turns(call, rounds, rounds_of(call, workers))
    return {f"{kind}: {call}{suffix}": each for call, each in results.items()}


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=11, seconds=0.1, keys=500_000)
    parser.add_argument("--only", choices=KINDS)
    program.add_against(parser)
    options = parser.parse_args()
    results: program.Measurements = {}
    # The large stores come last: freeing their memory can stall a virtual machine's fsyncs.
    for fsync in (True, False):
        for kind in [options.only] if options.only else KINDS:
            results |= compare(options, kind, fsync)
    program.print_ratios("Calls to a local store", results, lambda _: "s")
    program.save(options, results, stores.versions())


if __name__ == "__main__":
    main()
