"""The run time of short programs, against the same script with SQLite, lmdb and diskcache.

A script opens an existing store, writes a key with fsync and exits. `dengine get --dir` has no
peer. Every run finds the store closed and its modules compiled to bytecode.
"""

import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from benchmarks.harness.program import (
    ROOT,
    Measurements,
    add_against,
    argument_parser,
    print_ratios,
    save,
    scratch,
    trees,
    warm_in_turns,
)
from benchmarks.rivals import stores
from benchmarks.rivals.names import APSW, LMDB, SQLITE

LIMIT_S = 60
WRITE = """
import os, sys, dengine
with dengine.{function}(sys.argv[1]) as db:
    db["k"] = os.urandom(128).hex()
"""
WRITE_SQL = """
import os, sys, {binding}
db = {binding}.Connection(sys.argv[1] + "/db"{options})
db.execute("pragma journal_mode = wal").fetchall()
db.execute("pragma synchronous = full")
db.execute("create table if not exists t(k primary key, v) without rowid")
db.execute("replace into t values('k', ?)", (os.urandom(256),))
db.close()
"""
WRITE_LMDB = """
import os, sys, lmdb
with lmdb.open(sys.argv[1]) as db, db.begin(write=True) as transaction:
    transaction.put(b"k", os.urandom(256))
"""
WRITE_DISKCACHE = """
import os, sys
sys.modules["django"] = None    # or diskcache imports it, which takes longer than all the rest
import diskcache
with diskcache.Cache(sys.argv[1], sqlite_synchronous=2) as db:
    db["k"] = os.urandom(256)
"""
PROGRAMS = {
    "script with open": ["-c", WRITE.format(function="open")],
    "script with connect": ["-c", WRITE.format(function="connect")],
    "dengine get --dir": ["-m", "dengine", "get", "k", "--dir"],
}
PEERS = {
    SQLITE: WRITE_SQL.format(binding="sqlite3", options=", isolation_level=None"),
    APSW: WRITE_SQL.format(binding="apsw", options=""),
    LMDB: WRITE_LMDB,
    "diskcache": WRITE_DISKCACHE,
}


def run(arguments: list[str], directory: Path, tree: Path) -> float:
    started = time.perf_counter()
    # No timeout: subprocess would poll for the exit, at intervals of up to 50 ms.
    subprocess.check_call(
        [sys.executable, *arguments, directory],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": ""},
        stdout=subprocess.DEVNULL,
    )
    elapsed = time.perf_counter() - started
    # The helper process of a shared store may outlive the program.
    subprocess.check_call(["flock", "--wait", str(LIMIT_S), directory / "lock", "true"])
    return elapsed


def main() -> None:
    parser = argument_parser(__doc__, rounds=11)
    add_against(parser)
    options = parser.parse_args()
    results: Measurements = {}
    with scratch(options) as directory:
        peers = {}
        for name, script in PEERS.items():
            if name in stores.available(fsync=True, shared=True):
                (directory / name).mkdir()
                peers[name] = partial(run, ["-c", script], directory / name, ROOT)
        for program, arguments in PROGRAMS.items():
            systems = {
                name: partial(run, arguments, directory / str(i), tree)
                for i, (name, tree) in enumerate(trees(options).items())
            }
            if program.startswith("script"):
                systems |= peers
            results[program] = warm_in_turns(program, options.rounds, systems)
    print_ratios("From the start of a process to its exit", results, lambda _: "s")
    save(options, results, stores.versions())


if __name__ == "__main__":
    main()
