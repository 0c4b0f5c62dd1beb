"""Latency and throughput of three servers: dengine over HTTP against etcd over gRPC.

Both fsync every write on a quorum. The same generator sends all requests to the leader.
"""

from functools import partial

from benchmarks.harness import arrivals, servers
from benchmarks.harness.load import Load, measure, preload
from benchmarks.harness.program import argument_parser, in_turns, save, scratch
from benchmarks.harness.sample import Sample, report

WORKLOADS = {  # the operation, the connections, and the arrival rate or 0 for a closed loop
    "put, 1 client": ("put", 1, 0),
    "put, 1,000/s": ("put", 64, 1000),
    "put, 64 clients": ("put", 64, 0),
    "linearizable get, 64 clients": ("get", 64, 0),
}


def measure_leader(server: servers.Server, load: Load, rate: int) -> Sample:
    if rate:
        return arrivals.measure(server.leader_port(), server.protocol, load, rate)
    return measure(server.leader_port(), server.protocol, load)


def main() -> None:
    options = argument_parser(
        __doc__, rounds=9, seconds=0.8, tail_seconds=3.0, keys=10_000, value_bytes=256
    ).parse_args()
    loads = {}
    for name, (operation, clients, rate) in WORKLOADS.items():
        seconds = options.tail_seconds if rate else options.seconds
        loads[name] = Load(operation, clients, seconds, options.keys, options.value_bytes)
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
                    system: partial(measure_leader, server, load, WORKLOADS[name][2])
                    for system, server in clusters.items()
                },
            )
            for name, load in loads.items()
        }
    title = servers.title("Latency of three servers that fsync every write")
    save(options, report(title, samples), servers.versions())


if __name__ == "__main__":
    main()
