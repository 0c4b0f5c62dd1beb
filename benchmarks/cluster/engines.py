"""Three nodes embedded in Python processes: dengine's Engine against PySyncObj.

Neither waits for an fsync: MemFirst acknowledges from the page cache, and PySyncObj from memory.
The load runs in the leader's process. Each command sets a key of a replicated dict.
"""

from contextlib import ExitStack
from functools import partial

from benchmarks.harness.load import HOST, Load
from benchmarks.harness.program import argument_parser, in_turns, installed, present, save, scratch
from benchmarks.harness.sample import report
from benchmarks.harness.workers import Workers, engines
from benchmarks.rivals.names import PYSYNCOBJ, PYSYNCOBJ_UNBATCHED
from tests.support.cluster import free_ports

WORKLOADS = {"command, 1 task": ("command", 1), "command, 1,000 tasks": ("command", 1000)}


def main() -> None:
    options = argument_parser(
        __doc__, rounds=9, seconds=0.7, keys=10_000, value_bytes=256
    ).parse_args()
    title, samples = "Three embedded nodes, no fsync", {}
    versions = present({"PySyncObj": installed("pysyncobj")})
    with scratch(options) as directory, ExitStack() as stack:
        clusters = {"dengine": stack.enter_context(engines(directory, "MemFirst"))}
        if versions:
            title += f" (PySyncObj {versions['PySyncObj']})"
            for name, mode in ((PYSYNCOBJ, "batched"), (PYSYNCOBJ_UNBATCHED, "unbatched")):
                addresses = [f"{HOST}:{port}" for port in free_ports(3)]
                arguments = {i: [mode, str(i), *addresses] for i in range(3)}
                workers = Workers("benchmarks.rivals.pysyncobj_node", arguments)
                clusters[name] = stack.enter_context(workers)
        for name, (operation, tasks) in WORKLOADS.items():
            load = Load(operation, tasks, options.seconds, options.keys, options.value_bytes)
            systems = {system: partial(each.measure, load) for system, each in clusters.items()}
            if tasks > 1:  # batching is then faster, and PySyncObj is unstable without it
                systems.pop(PYSYNCOBJ_UNBATCHED, None)
            samples[name] = in_turns(name, options.rounds, systems)
    save(options, report(title, samples), versions)


if __name__ == "__main__":
    main()
