"""Three nodes that are 1 ms or 20 ms apart, with TLS, against etcd and the floor. It needs root.

One asyncio client is beside the leader. The floor is one round trip between nodes for each call.
"""

import asyncio
import os
import shutil
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from pathlib import Path

import uvloop

from benchmarks.harness import program, servers
from benchmarks.harness.delay import FAR, NEAR, delayed_network
from benchmarks.harness.load import HOST
from benchmarks.report.sections import DISTANCE
from benchmarks.rivals import etcd
from dengine import AsyncClient
from dengine._security.ca import CertSpec, write_certificates
from tests.support.cluster import free_ports

UNSHARE = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
ROUND_TRIPS_MS = (1, 20)
WORKLOADS = {"get": 1, "put": 1, "get, 1,000 tasks": 1000, "put, 1,000 tasks": 1000}
KEY, VALUE = b"k", os.urandom(256)
Call = Callable[[], Awaitable[object]]


class DistantDengine(servers.Dengine):
    def __init__(self, directory: Path, certs: Path) -> None:
        super().__init__(directory)
        self.certs = certs
        self.encrypt(certs)
        for node in self.nodes.values():
            text = node.config.read_text().replace(f'_address = "{HOST}', f'_address = "{NEAR}')
            node.config.write_text(text.replace(f' address = "{HOST}', f' address = "{FAR}'))

    async def calls(self, stack: AsyncExitStack) -> dict[str, Call]:
        client = AsyncClient(f"https://{HOST}:{self.leader_port()}", 30, ca=self.certs / "ca.crt")
        await stack.enter_async_context(client)
        return {"get": partial(client.get, KEY), "put": partial(client.put, KEY, VALUE)}


class DistantEtcd(etcd.Etcd):
    def __init__(self, directory: Path, certs: Path) -> None:
        super().__init__(directory)
        self.certs = certs
        self.tls_ports = dict(enumerate(free_ports(3), 1))
        self.peer_urls = {i: f"https://{FAR}:{port}" for i, port in enumerate(free_ports(3), 1)}

    def start(self, *nodes: int) -> None:
        for i in nodes:
            clients = f"http://{HOST}:{self.ports[i]},https://{HOST}:{self.tls_ports[i]}"
            self.arguments = (
                f"--listen-client-urls={clients}",
                f"--listen-peer-urls={self.peer_urls[i].replace(FAR, NEAR)}",
                f"--peer-trusted-ca-file={self.certs}/ca.crt",
                *(f"--{side}cert-file={self.certs}/n{i}.crt" for side in ("", "peer-")),
                *(f"--{side}key-file={self.certs}/n{i}.key" for side in ("", "peer-")),
            )
            super().start(i)

    async def calls(self, stack: AsyncExitStack) -> dict[str, Call]:
        """The messages are encoded in advance, which is the cheapest way to use grpcio."""
        import grpc

        channel = grpc.aio.secure_channel(
            f"{HOST}:{self.tls_ports[self.wait_leader()]}",
            grpc.ssl_channel_credentials((self.certs / "ca.crt").read_bytes()),
            [("grpc.enable_http_proxy", 0)],
        )
        await stack.enter_async_context(channel)
        key, value = b"\x0a\x01" + KEY, b"\x12\x80\x02" + VALUE
        return {
            "get": partial(channel.unary_unary("/etcdserverpb.KV/Range"), key),
            "put": partial(channel.unary_unary("/etcdserverpb.KV/Put"), key + value),
        }


async def rate(call: Call, tasks: int, seconds: float) -> float:
    began = time.perf_counter()

    async def repeat() -> int:
        done = 0
        while not done or time.perf_counter() - began < seconds:
            await call()
            done += 1
        return done

    counts = await asyncio.gather(*(repeat() for _ in range(tasks)))
    return sum(counts) / (time.perf_counter() - began)


def measure(options: Namespace, stack: ExitStack, with_etcd: bool) -> program.Measurements:
    def figure(call: Call, tasks: int) -> float:
        found = runner.run(rate(call, tasks, options.seconds))
        return found if tasks > 1 else 1 / found

    round_trip = stack.enter_context(delayed_network())
    directory = stack.enter_context(program.scratch(options))
    write_certificates(directory, [CertSpec(f"n{i}", (HOST, FAR)) for i in (1, 2, 3)], 30)
    kinds = {"dengine": DistantDengine} | ({"etcd": DistantEtcd} if with_etcd else {})
    clusters = {n: stack.enter_context(kind(directory / n, directory)) for n, kind in kinds.items()}
    runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
    clients = AsyncExitStack()
    stack.callback(lambda: runner.run(clients.aclose()))
    calls = {name: runner.run(cluster.calls(clients)) for name, cluster in clusters.items()}
    for each in calls.values():
        runner.run(rate(each["put"], 1, 0))
    results = {}
    for ms in ROUND_TRIPS_MS:
        round_trip.value = seconds = ms / 1000
        for label, tasks in WORKLOADS.items():
            name, method = f"{DISTANCE.prefix}{ms} ms: {label}", label.partition(",")[0]
            systems = {n: partial(figure, each[method], tasks) for n, each in calls.items()}
            results[name] = program.warm_in_turns(name, options.rounds, systems)
            results[name]["floor"] = [tasks / seconds if tasks > 1 else seconds] * options.rounds
    return results


def has_namespaces() -> bool:
    return (
        all(map(shutil.which, ("ip", "unshare")))
        and os.access("/dev/net/tun", os.W_OK)
        and subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode == 0
    )


def main() -> None:
    options = program.argument_parser(__doc__, rounds=9, seconds=0.4).parse_args()
    if os.getpid() != 1:
        if has_namespaces():
            os.execvp("unshare", [*UNSHARE, sys.executable, *sys.orig_argv[1:]])
        print("SKIPPED distance: its network namespace needs root, ip and /dev/net/tun")
        program.save(options, {})
        return
    versions = servers.versions() if program.installed("grpcio", "grpc") else {}
    with ExitStack() as stack:
        results = measure(options, stack, "etcd" in versions)
    program.print_ratios(DISTANCE.title, results, lambda name: "/s" if "tasks" in name else "s")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()
