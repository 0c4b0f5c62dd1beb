"""Three servers behind the shipped Nginx.

MemFirst with lease reads, as in the sample files, is compared with the same Nginx in front of a
fixed response, which is the most that any store could reach. DiskFirst with linearizable reads, the
defaults, is compared with etcd's JSON gateway behind the same Nginx.

Without Nginx, the requests go to the leader, and the results are saved under other names.
"""

import json
from base64 import b64encode
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from benchmarks.harness import arrivals, program, servers
from benchmarks.harness.load import HOST, Connection, Load, measure, preload
from benchmarks.harness.sample import COLUMNS, Sample, report
from benchmarks.rivals import etcd, nginx
from tests.support.proxies import proxy

CLIENTS, RATE = 64, 1000
Target = tuple[int, type[Connection]]


class LeaseReads(Connection):
    """Reads as the shipped configuration does: from the leader's lease."""

    @staticmethod
    def encode_get(key: str) -> bytes:
        return f"GET /kv/{key}?consistency=lease HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()


PROTOCOLS = {"MemFirst": LeaseReads, "DiskFirst": Connection}


class Gateway(Connection):
    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        return post("put", key=key.encode(), value=value)

    @staticmethod
    def encode_get(key: str) -> bytes:
        return post("range", key=key.encode())


def post(method: str, **fields: bytes) -> bytes:
    body = json.dumps({name: b64encode(value).decode() for name, value in fields.items()})
    head = f"POST /v3/kv/{method} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}"
    return f"{head}\r\n\r\n{body}".encode()


def main() -> None:
    parser = program.argument_parser(
        __doc__, rounds=9, seconds=0.8, tail_seconds=2.0, keys=10_000, value_bytes=256
    )
    parser.add_argument("--only", choices=PROTOCOLS)
    program.add_against(parser)
    options = parser.parse_args()
    binary = program.present({"Nginx": nginx.binary()}).get("Nginx")
    route, title = ("Nginx", "Through Nginx") if binary else ("Leader", "Without Nginx")
    sizes = options.seconds, options.keys, options.value_bytes
    one, puts, gets = (
        Load("put", 1, *sizes),
        Load("put", CLIENTS, *sizes),
        Load("get", CLIENTS, *sizes),
    )
    workloads = {
        "put, 1 client": partial(measure, load=one),
        f"put, {RATE:,}/s": partial(
            arrivals.measure, load=replace(puts, seconds=options.tail_seconds), rate=RATE
        ),
        f"put, {CLIENTS} clients": partial(measure, load=puts),
        f"get, {CLIENTS} clients": partial(measure, load=gets),
    }
    samples: dict[str, dict[str, list[Sample]]] = {}
    for strategy in [options.only] if options.only else PROTOCOLS:
        protocol = PROTOCOLS[strategy]
        with program.scratch(options) as directory, ExitStack() as stack:
            backends: dict[str, tuple[list[int], type[Connection]]] = {}
            for i, (name, tree) in enumerate(program.trees(options).items()):
                cluster = stack.enter_context(
                    servers.Dengine(directory / str(i), 3, strategy, tree)
                )
                ports = [node.http for node in cluster.nodes.values()]
                backends[name] = ports if binary else [cluster.leader_port()], protocol
            if strategy == "MemFirst" and binary:
                fixed = nginx.running(binary, directory, puts.value.decode())
                backends["fixed response"] = [stack.enter_context(fixed)[0]] * 3, protocol
            elif strategy == "DiskFirst" and servers.versions():
                peer = stack.enter_context(etcd.Etcd(directory / "etcd"))
                backends["etcd"] = (
                    [*peer.ports.values()] if binary else [peer.leader_port()],
                    Gateway,
                )
            targets: dict[str, Target] = {}
            for i, (name, (ports, kind)) in enumerate(backends.items()):
                (folder := directory / f"proxy{i}").mkdir()
                port = (
                    stack.enter_context(proxy("nginx", ports * 2, folder)) if binary else ports[0]
                )
                targets[name] = port, kind
                preload(*targets[name], ((key, puts.value) for key in puts.keys))
            for workload, run in workloads.items():
                label = f"{route}, {strategy} {workload}"
                systems = {name: partial(run, *each) for name, each in targets.items()}
                samples[label] = program.in_turns(label, options.rounds, systems)
    results = report(servers.title(title), samples)
    rates = {name: each for name, each in results.items() if name.endswith("clients: rate")}
    program.print_ratios(title, rates, lambda _: COLUMNS["rate"])
    program.save(options, results, servers.versions())


if __name__ == "__main__":
    main()
