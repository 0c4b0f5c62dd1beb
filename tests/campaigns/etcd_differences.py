"""Compare the gateway with a real etcd on any number of random requests.

    python -m tests.campaigns.etcd_differences --operations 100000

    --from 17 --operations 1 --shrink     minimize one seed
    --grpc                                gRPC instead of JSON
    --itself                              etcd against etcd

The requests are divided into runs. Each run has its own seed, starts with two empty stores and ends
with a round of watches. The campaign stops at the first difference and exits with status 1.

It needs etcd 3.4 (`apt install etcd-server`). compare.py and watches.py list the permitted
differences. Add requests to `Generator` or `INVALID` in requests.py, and try them with --itself
first. `make test-long` uses only one seed, so run the campaign after changing how requests are
evaluated.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext

from tests.campaigns.chaos.ground import obey_signals
from tests.etcd import watches
from tests.etcd.compare import Comparison, Difference, Side, comparing, shrink
from tests.etcd.grpc_side import GrpcSide
from tests.etcd.oracle import etcd, missing
from tests.etcd.requests import Generator, Request
from tests.etcd.tested import gateway

RUN_LENGTH = 2000
Start = Callable[[], AbstractContextManager[int]]


def run(seed: int, operations: int, comparison: Comparison) -> Difference | None:
    generator = Generator(seed)
    return comparison.run(generator.sequence(operations)) or watches.compare(comparison, generator)


def shortest(
    seed: int, tested: Start, side: type[Side], difference: Difference
) -> Sequence[Request]:
    """Return a minimal sequence of requests that still shows a difference."""

    def differs(requests: Sequence[Request]) -> bool:
        with tested() as one, etcd() as other, comparing(one, other, seed, side) as comparison:
            return comparison.run(requests) is not None

    sequence = Generator(seed).sequence(RUN_LENGTH)
    return shrink([r for r in sequence if r.number <= difference.request.number], differs)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.campaigns.etcd_differences",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--operations",
        type=int,
        default=RUN_LENGTH,
        help=f"total requests, rounded up to runs of {RUN_LENGTH:,}",
    )
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    parser.add_argument("--shrink", action="store_true", help="minimize a failing sequence")
    parser.add_argument("--grpc", action="store_true", help="use gRPC instead of JSON")
    parser.add_argument("--itself", action="store_true", help="compare etcd with another etcd")
    parser.add_argument(
        "--port", type=int, help="test a running gateway with an empty store (one run only)"
    )
    args = parser.parse_args()
    if args.port and (args.shrink or args.itself or args.operations > RUN_LENGTH):
        parser.error("--port allows only one run, since each run needs an empty store")
    if why := missing():
        parser.error(why)
    return args


def start_of(args: argparse.Namespace) -> Start:
    """Return a function that starts the server under test and yields its port."""
    if args.port:
        return lambda: nullcontext(args.port)
    return etcd if args.itself else gateway


def main() -> int:
    args = arguments()
    obey_signals()
    tested, side = start_of(args), GrpcSide if args.grpc else Side
    done, seed, counts = 0, args.first, Counter[str]()
    while done < args.operations:
        started = time.monotonic()
        with tested() as one, etcd() as other, comparing(one, other, seed, side) as comparison:
            difference = run(seed, RUN_LENGTH, comparison)
        if difference:
            print(difference)
            if args.shrink and difference.request.number <= RUN_LENGTH:
                for part in shortest(seed, tested, side, difference):
                    print(f"  {part.number}: {part.path} {part.message!r}")
            return 1
        operations = sum(n for name, n in comparison.counts.items() if "/" in name)
        counts += comparison.counts
        done += operations
        print(
            f"seed {seed}: {operations:,} requests match, revision {comparison.oracle.revision}, "
            f"{time.monotonic() - started:.1f} s",
            flush=True,
        )
        seed += 1
    print(f"{done:,} requests: " + ", ".join(f"{n:,} {name}" for name, n in counts.most_common()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
