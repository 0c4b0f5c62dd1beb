"""Resident memory of one server, empty and with 256-byte values: dengine, etcd and Redis.

Every round starts new processes, because allocators rarely return memory.
"""

import time
from argparse import Namespace
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from statistics import median

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, preload
from benchmarks.harness.machine import resident_bytes
from benchmarks.harness.program import (
    add_against,
    argument_parser,
    in_turns,
    present,
    print_table,
    save,
    scratch,
    trees,
)
from benchmarks.report.figures import amount
from benchmarks.rivals import redis

SETTLE_S = 1.0
VALUE = bytes(range(256))


def fill(port: int, protocol: type[Connection], pid: int, keys: int) -> list[int]:
    """Return the server's resident bytes when empty, with a tenth of the keys, and with all."""
    sizes = []
    for start, end in pairwise((0, 0, keys // 10, keys)):
        if end:
            preload(port, protocol, ((f"{i:08d}", VALUE) for i in range(start, end)))
        time.sleep(SETTLE_S)
        sizes.append(resident_bytes(pid))
    return sizes


def measure_server(kind: Callable[..., servers.Server], options: Namespace) -> list[int]:
    with scratch(options) as directory, kind(directory / "node", 1) as server:
        return fill(server.leader_port(), server.protocol, server.pid(1), options.keys)


def measure_redis(options: Namespace) -> list[int]:
    with scratch(options) as directory, redis.running(directory) as (port, pid):
        return fill(port, redis.RedisConnection, pid, options.keys)


def main() -> None:
    parser = argument_parser(__doc__, rounds=1, keys=1_000_000)
    add_against(parser)
    options = parser.parse_args()
    kinds = servers.available() | {
        name: partial(servers.Dengine, tree=tree) for name, tree in trees(options).items()
    }
    systems = {name: partial(measure_server, kind, options) for name, kind in kinds.items()}
    versions = servers.versions() | present({"Redis": redis.version()})
    if "Redis" in versions:
        systems["Redis"] = partial(measure_redis, options)
    results = in_turns("memory", options.rounds, systems)
    columns = {
        name: {system: [float(sizes[i]) for sizes in rounds] for system, rounds in results.items()}
        for i, name in enumerate(
            (
                "memory, empty",
                f"memory, {options.keys // 10:,} keys",
                f"memory, {options.keys:,} keys",
            )
        )
    }
    print_table(
        "Resident memory of one server",
        ["", *columns],
        (
            [
                f"{system} {versions.get(system, '')}",
                *(amount(median(column[system]), "B") for column in columns.values()),
            ]
            for system in systems
        ),
    )
    save(options, columns, versions)


if __name__ == "__main__":
    main()
