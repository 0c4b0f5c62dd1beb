"""Three nodes embedded in Python processes: dengine's Engine against PySyncObj.

Neither waits for an fsync: MemFirst acknowledges from the page cache, and PySyncObj from memory.
The load runs in the leader's process. PySyncObj sets a key of a replicated dict in both workloads.
"""

from contextlib import ExitStack
from functools import partial

from benchmarks.harness.load import HOST, Load
from benchmarks.harness.program import argument_parser, in_turns, installed, present, save, scratch
from benchmarks.harness.sample import report
from benchmarks.harness.workers import Workers, engines
from tests.support.cluster import free_ports

WORKLOADS = {"command, 1 task": ("command", 1), "put, 1,000 tasks": ("put", 1000)}


def main() -> None:
    options = argument_parser(
        __doc__, rounds=5, seconds=2.0, keys=10_000, value_bytes=256
    ).parse_args()
    title, samples = "Three embedded nodes, no fsync", {}
    versions = present({"PySyncObj": installed("pysyncobj")})
    with scratch(options) as directory, ExitStack() as stack:
        clusters = {"dengine": stack.enter_context(engines(directory, "MemFirst"))}
        if versions:
            title += f" (PySyncObj {versions['PySyncObj']})"
            addresses = [f"{HOST}:{port}" for port in free_ports(3)]
            clusters["PySyncObj"] = stack.enter_context(
                Workers(
                    "benchmarks.rivals.pysyncobj_node", {i: [str(i), *addresses] for i in range(3)}
                )
            )
        for name, (operation, tasks) in WORKLOADS.items():
            load = Load(operation, tasks, options.seconds, options.keys, options.value_bytes)
            samples[name] = in_turns(
                name,
                options.rounds,
                {system: partial(workers.measure, load) for system, workers in clusters.items()},
            )
    save(options, report(title, samples), versions)


if __name__ == "__main__":
    main()
