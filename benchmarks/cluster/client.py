"""Everyday calls of one Client to three servers, beside three etcd nodes and one Redis, with fsync.

The client's URL names a follower first, and etcd's client is given the leader. Keys have 16 bytes
and are chosen uniformly, and values have 256 random bytes. The load and the scan are per key.

Reads are linearizable. A lease read is compared with a serializable read at etcd's leader, which
asks no quorum either. Redis has no replica here, and only gets and puts; see writes.py.
"""

import os
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import program
from benchmarks.harness.everyday import BATCH, HOT, LOAD, Setup, Worker, rounds_of, worker
from benchmarks.harness.load import HOST
from benchmarks.harness.servers import Dengine
from benchmarks.rivals import etcd, redis
from benchmarks.rivals.names import GLIDE, REDIS_PY

REDIS_CLIENTS = {"redis-py": REDIS_PY, "valkey-glide-sync": GLIDE}


def main() -> None:
    parser = program.argument_parser(__doc__, rounds=11, seconds=0.15, keys=500_000)
    program.add_against(parser)
    options = parser.parse_args()
    binary = program.installed("etcd-sdk-python", "pyetcd") and etcd.newest()
    versions = program.present({"etcd": binary.version if binary else None}) | redis.versions()
    with program.scratch(options) as directory, ExitStack() as stack:

        def client(system: str, address: str, tree: Path = program.ROOT) -> Worker:
            setup = Setup(system, address, options.keys, options.seconds, options.rounds)
            return stack.enter_context(worker(tree, setup))

        workers = {}
        for i, (name, tree) in enumerate(program.trees(options).items()):
            cluster = stack.enter_context(Dengine(directory / str(i), tree=tree))
            workers[name] = client("dengine", cluster.url(), tree)
        if "etcd" in versions:
            rival = stack.enter_context(etcd.Etcd(directory / "etcd", 3, f"--max-txn-ops={BATCH}"))
            workers["etcd"] = client("etcd", f"{HOST}:{rival.leader_port()}")
        for package, name in REDIS_CLIENTS.items():
            if package in versions:
                server = redis.running(directory / package, "--appendfsync", "always")
                port, _ = stack.enter_context(server)
                workers[name] = client(name, f"{HOST}:{port}")
        times = {LOAD: program.in_turns(LOAD, options.rounds, rounds_of(LOAD, workers))}
        os.sync()
        for call in workers["dengine"].calls:
            if call not in (LOAD, HOT):
                times[call] = program.warm_in_turns(call, options.rounds, rounds_of(call, workers))
    results = {f"Client: {call}": each for call, each in times.items()}
    program.print_ratios("Calls to three servers", results, lambda _: "s")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
