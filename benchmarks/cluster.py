"""Latency and throughput of three servers: dengine over HTTP against etcd over gRPC.

Both fsync every write on a quorum. The same closed-loop generator sends all requests to the leader.
"""

from functools import partial

from benchmarks.harness import servers
from benchmarks.harness.load import Load, measure, preload
from benchmarks.harness.program import argument_parser, in_turns, save, scratch
from benchmarks.harness.sample import Sample, report

WORKLOADS = {
    "put, 1 client": ("put", 1),
    "put, 64 clients": ("put", 64),
    "linearizable get, 64 clients": ("get", 64),
}


def measure_leader(server: servers.Server, load: Load) -> Sample:
    return measure(server.leader_port(), server.protocol, load)


def main() -> None:
    options = argument_parser(
        __doc__, rounds=5, seconds=3.0, keys=10_000, value_bytes=256
    ).parse_args()
    loads = {
        name: Load(operation, clients, options.seconds, options.keys, options.value_bytes)
        for name, (operation, clients) in WORKLOADS.items()
    }
    first = next(iter(loads.values()))
    with scratch(options) as directory, servers.running(directory) as clusters:
        for server in clusters.values():
            preload(
                server.leader_port(), server.protocol, ((key, first.value) for key in first.keys)
            )
        samples = {
            name: in_turns(
                name,
                options.rounds,
                {
                    system: partial(measure_leader, server, load)
                    for system, server in clusters.items()
                },
            )
            for name, load in loads.items()
        }
    title = servers.title("Latency of three servers that fsync every write")
    save(options, report(title, samples), servers.versions())


if __name__ == "__main__":
    main()
