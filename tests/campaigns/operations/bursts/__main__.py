"""Sends each route its costliest ordinary request from 1,000 connections at once.

    python -m tests.campaigns.operations.bursts [--only TEXT] [--tls yes|no] [--tree TREE]

Meanwhile another client holds a lock, reads and writes. It is a violation if the cluster holds an
election, that client loses its lock or waits more than a second for a renewal, or the leader
computes for 100 ms without a heartbeat. The waits need an idle machine.
"""

import argparse
import re
import sys
import tempfile
from pathlib import Path

from tests.campaigns.operations.bursts.campaign import Result, target
from tests.campaigns.operations.bursts.table import SOCKET, bursts

WAITS = ("get", "put", "range", "renewal")
COLUMNS = ("connect", "burst", "silence", *WAITS)


def row(name: str, result: Result) -> str:
    times = [result.connect_s, result.seconds, result.silence_s, *map(result.waits.get, WAITS)]
    statuses = " ".join(f"{status}:{count}" for status, count in sorted(result.statuses.items()))
    cells = "".join(f"{each * 1000:8.0f}" for each in times)
    return f"{name:52}{result.elections:3}{cells}  {statuses}"


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--only", default="", help="a regular expression for the bursts' names")
    parser.add_argument("--tls", choices=["no", "yes"])
    parser.add_argument("--tree", type=Path, help="another built checkout, to run in its place")
    options = parser.parse_args()
    print(f"{'times in ms':46}elections" + "".join(f"{x:>8}" for x in COLUMNS))
    tree = options.tree and options.tree.resolve()
    violations = []
    for tls in (False, True) if options.tls is None else (options.tls == "yes",):
        with tempfile.TemporaryDirectory() as root, target(Path(root), tls, tree) as cluster:
            for burst in bursts():
                name = "TLS " * tls + burst.title
                if re.search(options.only, name) and not (tls and burst.port == SOCKET):
                    print(row(name, result := cluster.run(burst)), flush=True)
                    violations += [f"{name}: {each}" for each in result.violations()]
    print(*violations, f"violations {len(violations)}", sep="\n")
    return bool(violations)


if __name__ == "__main__":
    sys.exit(main())
