"""Everyday calls of one caller: `connect` and `dengine.open` beside SQLite, lmdb and diskcache.

Keys have 16 bytes and are chosen uniformly, and values have 256 random bytes. SQLite is in WAL
mode. The load and the scan are per key. Only the rows "with fsync" sync each commit, as `connect`
does by default.
"""

import sqlite3
from argparse import Namespace
from contextlib import ExitStack

from benchmarks.harness import program
from benchmarks.harness.everyday import LOAD, worker

PEERS = {"connect": ["SQLite", "SQLite with mmap", "lmdb", "diskcache"], "open": ["lmdb"]}
SYNCED_KEYS = 10_000


def compare(options: Namespace, kind: str, peers: list[str], fsync: bool) -> program.Measurements:
    keys, suffix = (min(options.keys, SYNCED_KEYS), "-fsync") if fsync else (options.keys, "")
    systems = {name: (tree, kind) for name, tree in program.trees(options).items()}
    systems |= {peer: (program.ROOT, peer) for peer in peers}
    with program.scratch(options) as directory, ExitStack() as stack:
        workers = {
            name: stack.enter_context(
                worker(*each, f"{directory}/{i}{suffix}", keys, options.rounds, options.seconds)
            )
            for i, (name, each) in enumerate(systems.items())
        }
        names = [LOAD, "put"] if fsync else [*workers["dengine"]][: options.rows]
        return {
            f"{kind}: {name}{' with fsync' * fsync}": program.in_turns(
                name,
                options.rounds,
                {system: calls[name] for system, calls in workers.items() if name in calls},
            )
            for name in names
        }


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=5, seconds=0.2, keys=500_000, rows=10)
    parser.add_argument("--only", choices=PEERS)
    program.add_against(parser)
    options = parser.parse_args()
    versions = program.present({name: program.installed(name) for name in ("lmdb", "diskcache")})
    results: program.Measurements = {}
    for kind in [options.only] if options.only else PEERS:
        peers = [name for name in PEERS[kind] if name in versions or name.startswith("SQLite")]
        results |= compare(options, kind, peers, False)
        results |= compare(options, kind, ["SQLite", *versions.keys() & {"lmdb"}], True)
    program.print_ratios("Calls to a local store", results, lambda _: "s")
    program.save(options, results, versions | {"SQLite": sqlite3.sqlite_version})


if __name__ == "__main__":
    main()
