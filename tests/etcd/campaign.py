"""Compares the gateway with a real etcd for as many random requests as one likes.

    python -m tests.etcd.campaign --operations 100000 --evidence tests/evidence/etcd.json
    python -m tests.etcd.campaign --from 17 --operations 1 --shrink     one seed, as few requests
    python -m tests.etcd.campaign --itself            etcd with another etcd

It decides how requests are divided into runs. Each has a seed and two empty stores, and ends with
a round of watches. It stops at the first difference. Status: 0 none, 1 a difference.
"""
from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from tests.chaos.ground import obey_signals
from tests.etcd import watches
from tests.etcd.compare import Comparison, Difference, comparing, shrunk
from tests.etcd.oracle import etcd, missing
from tests.etcd.requests import Generator, Request
from tests.etcd.tested import gateway
from tests.support.cluster import request
from tests.support.evidence import add, commit

OF_A_RUN = 2000
Start = Callable[[], AbstractContextManager[int]]


def run(seed: int, operations: int, comparison: Comparison) -> Difference | None:
    generator = Generator(seed)
    return (comparison.run(generator.sequence(operations))
            or watches.compare(comparison, generator))


def shortest(seed: int, tested: Start, difference: Difference) -> Sequence[Request]:
    """The requests that it takes to see a difference."""
    def differs(requests: Sequence[Request]) -> bool:
        with tested() as one, etcd() as other, comparing(one, other, seed) as comparison:
            return comparison.run(requests) is not None

    sequence = Generator(seed).sequence(OF_A_RUN)
    return shrunk([r for r in sequence if r.number <= difference.request.number], differs)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.etcd.campaign", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", type=int, default=OF_A_RUN,
                        help=f"in all, rounded up to runs of {OF_A_RUN:,}")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    parser.add_argument("--evidence", type=Path, help="a file that the totals are added to")
    parser.add_argument("--shrink", action="store_true", help="look for the fewest requests")
    parser.add_argument("--itself", action="store_true", help="compare etcd with another etcd")
    parser.add_argument("--port", type=int,
                        help="of a gateway that runs already, with an empty store: for one run")
    chosen = parser.parse_args()
    if chosen.port and (chosen.shrink or chosen.itself or chosen.operations > OF_A_RUN):
        parser.error("--port is for one run, since each begins with an empty store")
    if chosen.itself and chosen.evidence:
        parser.error("--itself says nothing about the gateway: it is no evidence")
    if why := missing():
        parser.error(why)
    return chosen


def start_of(chosen: argparse.Namespace) -> Start:
    """What gives the port of the tested side."""
    if chosen.port:
        return lambda: nullcontext(chosen.port)
    return etcd if chosen.itself else gateway


def main() -> int:
    chosen = arguments()
    obey_signals()
    tested = start_of(chosen)
    done, seed, counts = 0, chosen.first, Counter[str]()
    while done < chosen.operations:
        begun = time.monotonic()
        with tested() as one, etcd() as other, comparing(one, other, seed) as comparison:
            version = request(other, "GET", "/version").json["etcdserver"]
            difference = run(seed, OF_A_RUN, comparison)
        if difference:
            print(difference)
            if chosen.shrink and difference.request.number <= OF_A_RUN:
                for part in shortest(seed, tested, difference):
                    print(f"  {part.number}: {part.path} {part.message!r}")
            return 1
        operations = sum(n for name, n in comparison.counts.items() if "/" in name)
        counts += comparison.counts
        done += operations
        print(f"seed {seed}: {operations:,} requests alike, revision {comparison.oracle.revision}, "
              f"{time.monotonic() - begun:.1f} s", flush=True)
        if chosen.evidence:
            head = {"gateway": commit("dengine/etcd"), "oracle": f"etcd {version}"}
            add(chosen.evidence, head, seed, {
                "operations": operations, "differences": 0, "by": dict(comparison.counts)})
        seed += 1
    print(f"{done:,} requests: " + ", ".join(f"{n:,} {name}" for name, n in counts.most_common()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
