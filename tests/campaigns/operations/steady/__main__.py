"""Sends every kind of request to a leader that cheap requests keep busy.

    python -m tests.campaigns.operations.steady [--only TEXT] [--tls yes|no] [--seconds 1]
        [--tree TREE] [--against TREE]

On each port, 500 connections fill the node. Each kind is then sent from 8 connections, and its rate
measured. All the while, clients hold 1,000 locks, watch a key, connect and check the node's health.

It is a violation if the cluster holds an election, a lock is lost, a health check fails, a
connection is dropped, or one of those clients waits too long. With `--against`, such as
build/released/0.10, so is less than half of that release's rate. The waits need an idle machine.
"""

import argparse
import re
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from dengine._server.route_table import CLIENT, ETCD
from tests.campaigns.operations.bursts.campaign import target
from tests.campaigns.operations.bursts.table import SOCKET
from tests.campaigns.operations.steady.campaign import Result, kinds, run

MIN_RATIO = 0.5


def report(title: str, ours: Result, theirs: Result | None) -> list[str]:
    """Print the results of one port, and return its violations."""
    violations = [*ours.failures(), *ours.delays()]
    for name, rate in ours.rates.items():
        row = f"{title}{name:56}{rate:9,.0f}/s"
        if theirs is not None:
            ratio = rate / max(theirs.rates[name], 1e-9)
            row += f"{theirs.rates[name]:9,.0f}/s{ratio:7.2f}x"
            violations += [f"{name} has {ratio:.2f} of the other's rate"] * (ratio < MIN_RATIO)
        print(row)
    for whose, result in (("", ours), ("the other's ", theirs)):
        if result is not None:
            waits = ", ".join(f"{name} {s * 1000:.0f}" for name, s in result.waits.items())
            print(f"{title}{whose}leader was {result.busy:.0%} busy; longest waits in ms: {waits}")
    return [f"{title}{each}" for each in violations]


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--only", default="", help="a regular expression for the kinds' names")
    parser.add_argument("--tls", choices=["no", "yes"])
    parser.add_argument("--seconds", type=float, default=1.0, help="for each kind")
    parser.add_argument("--tree", type=Path, help="another built checkout, to run in its place")
    parser.add_argument("--against", type=Path, help="another built checkout, to compare rates")
    options = parser.parse_args()
    trees = [options.tree, options.against] if options.against else [options.tree]
    violations = []
    for tls in (False, True) if options.tls is None else (options.tls == "yes",):
        with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
            clusters = [
                stack.enter_context(target(Path(root, str(i)), tls, tree and tree.resolve()))
                for i, tree in enumerate(trees)
            ]
            for port in (CLIENT, ETCD) if tls else (CLIENT, ETCD, SOCKET):
                if chosen := [each for each in kinds(port) if re.search(options.only, each.title)]:
                    ours, *theirs = (run(each, port, chosen, options.seconds) for each in clusters)
                    violations += report("TLS " * tls, ours, next(iter(theirs), None))
                    sys.stdout.flush()
    print(*violations, f"violations {len(violations)}", sep="\n")
    return bool(violations)


if __name__ == "__main__":
    sys.exit(main())
