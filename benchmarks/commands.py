"""State machine commands or puts on three embedded nodes: this version against release 0.3.

Release 0.3 acknowledges a command before the log records its success, and so needs one commit
instead of two. The goal for commands is 0.8 times its rate with 100 tasks.
`python -m tests.released.versions` builds it.
"""

import sys
from contextlib import ExitStack
from functools import partial
from statistics import median

from benchmarks.harness.load import Load
from benchmarks.harness.program import ROOT, argument_parser, in_turns, save, scratch
from benchmarks.harness.sample import report
from benchmarks.harness.workers import engines
from tests.released.versions import RELEASED, is_built

COMMIT = "5ba338b"


def main() -> None:
    parser = argument_parser(
        __doc__, rounds=7, seconds=1.0, tasks=100, keys=10_000, value_bytes=256
    )
    parser.add_argument("--operation", choices=["command", "put"], default="command")
    options = parser.parse_args()
    if not is_built(COMMIT):
        sys.exit("release 0.3 is not built; run `python -m tests.released.versions`")
    load = Load(
        options.operation, options.tasks, options.seconds, options.keys, options.value_bytes
    )
    name = f"{options.tasks} tasks"
    with scratch(options) as directory, ExitStack() as stack:
        samples = in_turns(
            name,
            options.rounds,
            {
                version: partial(
                    stack.enter_context(
                        engines(directory / version, "MemFirst", tree=tree)
                    ).measure,
                    load,
                )
                for version, tree in (("current", ROOT), ("0.3", RELEASED[COMMIT]))
            },
        )
    save(
        options,
        report(f"{options.operation.title()}s on three embedded nodes, no fsync", {name: samples}),
    )
    current, old = (median(sample.rate for sample in rounds) for rounds in samples.values())
    print(f"{current / old:.2f} times the rate of 0.3")


if __name__ == "__main__":
    main()
