"""The cost of durability: puts on three embedded nodes with DiskFirst and with MemFirst.

The two clusters are measured in turns. The fsyncs are the leader's. All nodes share one disk, which
makes DiskFirst slower than it would be on three machines.
"""

from functools import partial
from statistics import median

from benchmarks.harness.load import Load
from benchmarks.harness.program import (
    Measurements,
    argument_parser,
    comma_separated,
    in_turns,
    print_table,
    save,
    scratch,
)
from benchmarks.harness.workers import engines
from benchmarks.report.figures import amount


def main() -> None:
    parser = argument_parser(__doc__, rounds=5, seconds=3.0)
    parser.add_argument(
        "--clients",
        type=comma_separated(int),
        default=[1, 64, 100, 1000],
        help="numbers of concurrent tasks; default: 1,64,100,1000",
    )
    options = parser.parse_args()
    results: Measurements = {}
    rows = []
    with (
        scratch(options) as directory,
        engines(directory / "memory", "MemFirst") as mem_first,
        engines(directory / "disk", "DiskFirst") as disk_first,
    ):
        for tasks in options.clients:
            load, name = Load("put", tasks, options.seconds), f"concurrency {tasks:,}"
            responses = in_turns(
                name,
                options.rounds,
                {
                    "MemFirst": partial(mem_first.request, load),
                    "DiskFirst": partial(disk_first.request, load),
                },
            )
            for strategy, rounds in responses.items():
                rates = [response["sample"]["rate"] for response in rounds]
                syncs = [response["syncs_per_write"] for response in rounds]
                results.setdefault(f"{name}: rate", {})[strategy] = rates
                results.setdefault(f"{name}: fsyncs per put", {})[strategy] = syncs
                rows.append(
                    [f"{name}: {strategy}", amount(median(rates), "/s"), f"{median(syncs):.4f}"]
                )
    print_table("Three embedded nodes, 256-byte values", ["", "puts", "fsyncs per put"], rows)
    save(options, results)


if __name__ == "__main__":
    main()
