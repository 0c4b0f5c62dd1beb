"""Three servers behind the shipped Nginx.

MemFirst with lease reads, as in the sample files, is compared with the same Nginx in front of a
fixed response, which is the most that any store could reach. DiskFirst with linearizable reads, the
defaults, is compared with etcd's JSON gateway behind the same Nginx. With TLS, both use it on every
connection, behind the file of `dengine init --secure`.

Without Nginx, the requests go to the leader, and the results are saved under other names.
"""

import json
import ssl
from argparse import Namespace
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.harness import arrivals, program, servers
from benchmarks.harness.load import HOST, Connection, Load, measure, preload
from benchmarks.harness.sample import COLUMNS, Sample, report
from benchmarks.rivals import etcd, nginx
from dengine._security.ca import CertSpec, write_certificates
from tests.support.proxies import proxy

CLIENTS, MANY_CLIENTS, RATE = 64, 256, 1000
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


@contextmanager
def targets(
    options: Namespace, strategy: str, load: Load, certs: Path | None = None
) -> Iterator[dict[str, Target]]:
    """Yield each system's port, with the keys of `load` written. With `certs`, all use TLS."""
    binary, protocol = nginx.binary(), PROTOCOLS[strategy]
    with program.scratch(options) as directory, ExitStack() as stack:
        clusters: dict[str, tuple[servers.Server, type[Connection]]] = {
            name: (servers.Dengine(directory / str(i), 3, strategy, tree), protocol)
            for i, (name, tree) in enumerate(program.trees(options).items())
        }
        if strategy == "DiskFirst" and servers.versions():
            clusters["etcd"] = etcd.Etcd(directory / "etcd"), Gateway
        backends: dict[str, tuple[list[int], type[Connection]]] = {}
        for name, (cluster, kind) in clusters.items():
            if certs:
                cluster.encrypt(certs)
            stack.enter_context(cluster)
            backends[name] = cluster.client_ports() if binary else [cluster.leader_port()], kind
        if strategy == "MemFirst" and binary:
            fixed = nginx.running(binary, directory, load.value.decode())
            backends["fixed response"] = [stack.enter_context(fixed)[0]] * 3, protocol
        found = {}
        for i, (name, (ports, kind)) in enumerate(backends.items()):
            (folder := directory / f"proxy{i}").mkdir()
            port = (
                stack.enter_context(proxy("nginx", ports * 2, folder, certs))
                if binary
                else ports[0]
            )
            found[name] = port, kind
            preload(port, kind, ((key, load.value) for key in load.keys), tls=trust(certs))
        yield found


def trust(certs: Path | None) -> ssl.SSLContext | None:
    return certs and ssl.create_default_context(cafile=certs / "ca.crt")


def rates(load: Load, clients: int, certs: Path | None = None) -> dict[str, Callable[..., Sample]]:
    return {
        f"{operation}, {clients} clients{', TLS' * bool(certs)}": partial(
            measure, load=replace(load, operation=operation, clients=clients), tls=trust(certs)
        )
        for operation in ("put", "get")
    }


def main() -> None:
    parser = program.argument_parser(
        __doc__, rounds=9, seconds=0.8, tail_seconds=2.0, keys=10_000, value_bytes=256
    )
    parser.add_argument("--only", choices=PROTOCOLS)
    parser.add_argument("--no-tls", action="store_true", help="omit the rows with TLS")
    program.add_against(parser)
    options = parser.parse_args()
    binary = program.present({"Nginx": nginx.binary()}).get("Nginx")
    route, title = ("Nginx", "Through Nginx") if binary else ("Leader", "Without Nginx")
    puts = Load("put", CLIENTS, options.seconds, options.keys, options.value_bytes)
    workloads = {
        "put, 1 client": partial(measure, load=replace(puts, clients=1)),
        f"put, {RATE:,}/s": partial(
            arrivals.measure, load=replace(puts, seconds=options.tail_seconds), rate=RATE
        ),
        **rates(puts, CLIENTS),
    }
    samples: dict[str, dict[str, list[Sample]]] = {}

    def run(strategy: str, workloads: dict[str, Callable[..., Sample]], certs: Path | None) -> None:
        with targets(options, strategy, puts, certs) as found:
            for workload, call in workloads.items():
                label = f"{route}, {strategy} {workload}"
                systems = {name: partial(call, *each) for name, each in found.items()}
                samples[label] = program.in_turns(label, options.rounds, systems)

    if options.only != "DiskFirst":
        run("MemFirst", workloads, None)
    if options.only != "MemFirst":
        run("DiskFirst", workloads | rates(puts, MANY_CLIENTS), None)
    if options.only != "MemFirst" and binary and not options.no_tls:
        with program.scratch(options) as certs:
            names = ("n1", "n2", "n3", "proxy")
            write_certificates(certs, [CertSpec(name, (HOST, "localhost")) for name in names], 1)
            run("DiskFirst", rates(puts, MANY_CLIENTS, certs), certs)
    results = report(servers.title(title), samples)
    ends = ("clients: rate", "TLS: rate")
    shown = {name: each for name, each in results.items() if name.endswith(ends)}
    program.print_ratios(title, shown, lambda _: COLUMNS["rate"])
    program.save(options, results, servers.versions())


if __name__ == "__main__":
    main()
