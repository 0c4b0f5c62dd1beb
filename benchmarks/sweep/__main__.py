"""Times each feature through each interface, and lists the cells that cost more than they should.

    python -m benchmarks.sweep [--only PATTERN] [--axes value_bytes,callers,keys] [--json FILE]

One axis changes at a time, from values of 100 B, one caller and 100 keys. A cell is expected to
cost what the one before it does. For values, that is what the smallest costs, plus the lowest price
per byte of the large ones. A secure port is also compared with the plain one, and each proxy with
the other. A cell that costs over twice as much is measured again, for longer. Servers have three
nodes, and nothing waits for an fsync, which would hide other costs. It takes about 20 minutes.
"""

import asyncio
import os
import re
import resource
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any, NamedTuple

import uvloop

import dengine
from benchmarks.cluster.proxied import trust
from benchmarks.harness import program
from benchmarks.harness.engine_node import Table
from benchmarks.harness.load import HOST
from benchmarks.harness.servers import Dengine
from benchmarks.report.figures import amount
from benchmarks.sweep import features, timers
from benchmarks.sweep.timers import Cell
from dengine._security.ca import CertSpec, write_certificates
from dengine.errors import Error
from tests.support.cluster import free_ports, request
from tests.support.proxies import FRONT, proxy

AXES = {
    "value_bytes": (10, 100, 1000, 10_000, 100_000, 1_000_000),
    "callers": (1, 8, 64, 256, 900),
    "keys": (100, 20_000, 2_000_000),  # last, since they stay
}
MACHINES = {"table": "benchmarks.harness.engine_node:Table"}
CLIFF = 2.0
FAILED_S = 60.0  # what a cell counts as if a call failed


class Interface(NamedTuple):
    features: Mapping[str, Any]
    timer: Callable[[Any, Cell, float], float]
    fill: Callable[[Mapping[str, str]], object]  # writes keys
    axes: tuple[str, ...] = tuple(AXES)
    like: str = ""  # the interface that is its neighbour


def local(root: Path, stack: ExitStack, run: Callable[..., Any]) -> Iterator[tuple[str, Interface]]:
    for shared in False, True:
        given: dict[str, Any] = {"strategy": "MemFirst", "shared": shared}
        first, second = (MACHINES if shared else {"table": Table()} for _ in range(2))
        store = stack.enter_context(dengine.open(root / f"store{shared}", machines=first, **given))
        timer = partial(timers.threads, store)
        yield "connect" if shared else "open", Interface(features.CALLS, timer, store.update)
        engine = dengine.Engine.open(root / f"engine{shared}", machines=second, **given)
        run(engine.__aenter__())
        stack.callback(lambda db=engine: run(db.close()))
        yield (
            "Engine" + ", shared" * shared,
            Interface(
                features.CALLS,
                lambda *cell, db=engine: run(timers.tasks(db, *cell)),
                lambda rows, db=engine: run(db.update(rows)),
            ),
        )


def served(
    root: Path, stack: ExitStack, run: Callable[..., Any], certs: Path | None
) -> Iterator[tuple[str, Interface]]:
    cluster = Dengine(root, 3, "MemFirst", settings={"machines": MACHINES})
    if certs:
        cluster.encrypt(certs, access__required=True)
    etcd_ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
    for i, node in cluster.nodes.items():
        node.config.write_text(f"{node.config.read_text()}etcd.port = {etcd_ports[i]}\n")
    leader = cluster.nodes[stack.enter_context(cluster).wait_leader()]
    login, headers, words = {}, b"", []
    if certs:
        admin = {"Authorization": f"Bearer {(leader.data / 'admin.token').read_text().strip()}"}
        rights = b'{"rights": ["read", "write", "watch"]}'
        token = request(leader.health, "PUT", "/admin/tokens/app", rights, admin).json["token"]
        (root / "token").write_text(token)
        login = {"token": root / "token", "ca": certs / "ca.crt"}
        headers = f"Authorization: Bearer {token}\r\n".encode()
        words = ["--token-file", str(root / "token"), "--ca", str(certs / "ca.crt")]
    url = f"http{'s' * bool(certs)}://{HOST}:{leader.http}"
    client = stack.enter_context(dengine.Client(url, timeout=60, **login))
    other = dengine.AsyncClient(url, timeout=60, **login)
    stack.callback(lambda: run(other.close()))

    def named(name: str, *rest: Any, like: str = "", **axes: Any) -> tuple[str, Interface]:
        interface = Interface(*rest, client.update, like=name if certs else like, **axes)
        return name + ", secure" * bool(certs), interface

    def port(number: int) -> Callable[..., float]:
        return partial(timers.connections, number, trust(certs), headers)

    yield named("Client", features.CALLS, partial(timers.threads, client))
    yield named("AsyncClient", features.CALLS, lambda *cell: run(timers.tasks(other, *cell)))
    yield named("HTTP", features.REQUESTS, port(leader.http))
    for name, other_proxy in permutations(FRONT):
        (root / name).mkdir()
        ports = [*cluster.client_ports(), *(node.health for node in cluster.nodes.values())]
        front = stack.enter_context(proxy(name, ports, root / name, certs))
        yield named(name, features.REQUESTS, port(front), like=other_proxy)
    yield named("etcd JSON", features.GATEWAY, port(etcd_ports[leader.id]))
    if not certs and program.installed("etcd-sdk-python", "pyetcd"):
        import pyetcd

        large = [("grpc.max_receive_message_length", -1)]
        grpc = stack.enter_context(pyetcd.client(HOST, etcd_ports[leader.id], grpc_options=large))
        yield named("etcd gRPC", features.GRPC, partial(timers.threads, grpc))
    timer = partial(timers.process, ["--endpoint", url, *words])
    yield named("command line", features.COMMANDS, timer, axes=("value_bytes", "keys"))


def expected(axis: str, row: Mapping[int, float], size: int) -> float:
    """Return what the other cells of its row suggest for a cell."""
    sizes = AXES[axis]
    if axis != "value_bytes":
        return row[sizes[max(0, sizes.index(size) - 1)]]
    return min(row[sizes[0]], row[sizes[1]]) + size * min(row[n] / n for n in sizes[-3:])


class Sweep:
    def __init__(self, options: Namespace) -> None:
        self.options = options
        self.times: dict[tuple[str, str, str], dict[int, float]] = {}  # interface, feature, axis
        self.filled: dict[object, int] = {}  # how many keys each store has

    def measure(self, interface: Interface, feature: str, cell: Cell, seconds: float) -> float:
        for first in range(self.filled.get(interface.fill, 0), cell.keys, 100_000):
            self.filled[interface.fill] = last = min(first + 100_000, cell.keys)
            interface.fill({f"k/{n:07}": cell.value for n in range(first, last)})
        interface.fill(dict.fromkeys(features.KEYS, cell.value))
        seconds *= 1 + cell.callers // 100  # or starting them would dominate
        try:
            return interface.timer(interface.features[feature], cell, seconds)
        except (Error, RuntimeError, TimeoutError) as error:
            print(f"{feature}, {cell} failed: {error!r}")
            return FAILED_S

    def excess(self, name: str, like: str, feature: str, axis: str, size: int) -> float:
        row = self.times[name, feature, axis]
        neighbour = self.times.get((like, feature, axis), row)
        return row[size] / min(expected(axis, row, size), neighbour[size])

    def run(self, interfaces: Mapping[str, Interface]) -> Iterator[tuple[float, str, str]]:
        """Yield the worst cliff of each row: its excess, its name and its time."""
        rows = [
            (name, feature, axis)
            for axis in self.options.axes
            for name, interface in interfaces.items()
            for feature in interface.features
            if axis in interface.axes and re.search(self.options.only, f"{name}: {feature}")
        ]
        for axis in self.options.axes:
            for size in AXES[axis]:
                for name, feature, _ in (row for row in rows if row[2] == axis):
                    cell, seconds = Cell(**{axis: size}), self.options.seconds
                    took = self.measure(interfaces[name], feature, cell, seconds)
                    self.times.setdefault((name, feature, axis), {})[size] = took
            for name, feature, _ in (row for row in rows if row[2] == axis):
                row = self.times[name, feature, axis]
                for size in row:
                    where = name, interfaces[name].like, feature, axis, size
                    if self.excess(*where) > CLIFF and (axis != "keys" or size == max(row)):
                        cell, seconds = Cell(**{axis: size}), 5 * self.options.seconds
                        row[size] = self.measure(interfaces[name], feature, cell, seconds)
                like = interfaces[name].like
                excess, size = max((self.excess(name, like, feature, axis, n), n) for n in row)
                if excess > CLIFF:
                    yield excess, f"{name}: {feature}, {axis}={size:,}", amount(row[size], "s")
                print(f"{name}: {feature}, {axis}:", *(amount(t, "s") for t in row.values()))


def main() -> None:
    parser = program.argument_parser(__doc__, seconds=0.04)
    parser.add_argument("--only", default="", help="a pattern for 'INTERFACE: FEATURE'")
    parser.add_argument("--axes", type=program.comma_separated(str), default=list(AXES))
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.chdir(program.ROOT)  # where a helper finds the state machine
    sweep = Sweep(options)
    with program.scratch(options) as root, ExitStack() as stack:
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        run = runner.get_loop().run_until_complete
        names = ("n1", "n2", "n3", "proxy")
        write_certificates(root / "certs", [CertSpec(n, (HOST, "localhost")) for n in names], 1)
        interfaces = {
            **dict(local(root, stack, run)),
            **dict(served(root / "plain", stack, run, None)),
            **dict(served(root / "secure", stack, run, root / "certs")),
        }
        cliffs = sorted(sweep.run(interfaces), reverse=True)
    rows = ([cell, time, f"{excess:.1f}x"] for excess, cell, time in cliffs)
    program.print_table("Cliffs", ["", "per call", "of its neighbour"], rows)
    cells = {
        f"{name}: {feature}, {axis}={size}": {"dengine": [seconds]}
        for (name, feature, axis), row in sweep.times.items()
        for size, seconds in row.items()
    }
    program.save(options, cells)


if __name__ == "__main__":
    main()
