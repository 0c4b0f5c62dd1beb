"""Everyday calls of one Client to three servers, beside three etcd nodes and one Redis, with fsync.

The client's URL names a follower first, and etcd's client is given the leader. Keys have 16 bytes
and are chosen uniformly, and values have 256 random bytes. The load and the scan are per key.
"""

from contextlib import ExitStack

from benchmarks.harness import program
from benchmarks.harness.everyday import BATCH, worker
from benchmarks.harness.load import HOST
from benchmarks.harness.servers import Dengine
from benchmarks.rivals import etcd, redis


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=5, seconds=0.3, keys=500_000)
    program.add_against(parser)
    options = parser.parse_args()
    binary = program.installed("etcd-sdk-python") and etcd.newest()
    peers = program.present(
        {
            "etcd": binary.version if binary else None,
            "Redis": program.installed("redis") and redis.version(),
        }
    )
    sizes = options.keys, options.rounds, options.seconds
    with program.scratch(options) as directory, ExitStack() as stack:
        systems = {}
        for i, (name, tree) in enumerate(program.trees(options).items()):
            cluster = stack.enter_context(Dengine(directory / str(i), tree=tree))
            ports = sorted(
                (n.http for n in cluster.nodes.values()), key=cluster.leader_port().__eq__
            )
            url = ",".join(f"{HOST}:{port}" for port in ports)
            systems[name] = stack.enter_context(worker(tree, "client", url, *sizes))
        if "etcd" in peers:
            rival = stack.enter_context(etcd.Etcd(directory / "etcd", 3, f"--max-txn-ops={BATCH}"))
            address = f"{HOST}:{rival.leader_port()}"
            systems["etcd"] = stack.enter_context(worker(program.ROOT, "etcd", address, *sizes))
        if "Redis" in peers:
            server = redis.running(directory / "redis", "--appendfsync", "always")
            url = f"redis://{HOST}:{stack.enter_context(server)[0]}"
            systems["Redis"] = stack.enter_context(worker(program.ROOT, "Redis", url, *sizes))
        results = {
            f"Client: {name}": program.in_turns(
                name,
                options.rounds,
                {system: calls[name] for system, calls in systems.items() if name in calls},
            )
            for name in systems["dengine"]
        }
    program.print_ratios("Calls to three servers", results, lambda _: "s")
    program.save(options, results, peers)


if __name__ == "__main__":
    main()
