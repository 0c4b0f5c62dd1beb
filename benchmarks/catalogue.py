"""An application: typed records with two indexes, on a directory and on three nodes.

It loads the records, finds those of one status, edits single ones, and deletes a tenth. Times are
per record, and every commit waits for an fsync. A directory is compared with sqlite3, and three
nodes with three of etcd, and with Redis and two replicas.
"""

import json
import os
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.cluster.writes import SYNC
from benchmarks.harness import files, program
from benchmarks.harness.load import HOST
from benchmarks.harness.servers import Dengine
from benchmarks.rivals import etcd, redis, stores
from benchmarks.rivals.names import REDIS_PY, SQLITE

KINDS = "open", "connect", "cluster"
Round = Callable[[], dict[str, float]]  # returns the seconds per record of each step


def one_round(options: Namespace, system: str, where: str, tree: Path) -> dict[str, float]:
    command = [sys.executable, "-P", files.__file__, system, where, str(options.records)]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(tree)})
    return json.loads(output.splitlines()[-1])


def on_directory(options: Namespace, kind: str, root: Path) -> dict[str, Round]:
    def in_new_directory(system: str, tree: Path) -> dict[str, float]:
        with tempfile.TemporaryDirectory(dir=root, ignore_cleanup_errors=True) as directory:
            return one_round(options, system, f"{directory}/data", tree)

    rounds: dict[str, Round] = {
        name: partial(in_new_directory, kind, tree) for name, tree in program.trees(options).items()
    }
    return rounds | {SQLITE: partial(in_new_directory, "SQLite", program.ROOT)}


def on_servers(
    options: Namespace, root: Path, versions: dict[str, str], stack: ExitStack
) -> dict[str, Round]:
    def client(system: str, where: str, tree: Path = program.ROOT) -> Round:
        return partial(one_round, options, system, where, tree)

    rounds = {}
    for i, (name, tree) in enumerate(program.trees(options).items()):
        cluster = stack.enter_context(Dengine(root / str(i), tree=tree))
        rounds[name] = client("connect", cluster.url(), tree)
    if "etcd" in versions:
        rival = stack.enter_context(etcd.Etcd(root / "etcd", 3, "--max-txn-ops=10000"))
        rounds["etcd"] = client("etcd", f"{HOST}:{rival.leader_port()}")
    if "redis-py" in versions:
        port = stack.enter_context(redis.replicated(root / "redis", *SYNC))()
        rounds[REDIS_PY] = client("Redis", f"{HOST}:{port}")
    return rounds


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=5, records=50_000)
    parser.add_argument("--only", nargs="+", choices=KINDS, default=KINDS)
    program.add_against(parser)
    options = parser.parse_args()
    binary = program.installed("etcd-sdk-python", "pyetcd") and etcd.newest()
    versions = program.present({"etcd": binary.version if binary else None}) | redis.versions()
    results: program.Measurements = {}
    for kind in options.only:
        with program.scratch(options) as root, ExitStack() as stack:
            if kind == "cluster":
                systems = on_servers(options, root, versions, stack)
            else:
                systems = on_directory(options, kind, root)
            times = program.in_turns(f"catalogue, {kind}", options.rounds, systems)
        for step in times["dengine"][0]:
            by_system = {name: [each[step] for each in rounds] for name, rounds in times.items()}
            results[f"catalogue, {kind}: {step}"] = by_system
    program.print_ratios("A catalogue of files, per record", results, lambda _: "s")
    program.save(options, results, versions | stores.versions())


if __name__ == "__main__":
    main()
