"""The physical floor: what a machine needs for the same work without a store, and our ratio to it.

Each floor and ours are measured in turns, A B A B. A lone put of three embedded nodes is at least a
message there and back between two processes (both with uvloop); one that is synced at least an
`fdatasync`, of three nodes on one disk three at once. A put of a Store is compared with a copy, a
checksum and the `pwrite` that its mapped log saves. An HTTP request is at least what a bare uvloop
and httptools server needs (bare.py), in plain Python: a compiled node can be faster than that.

What limits it: a sync takes what the disk takes, and in a virtual machine that is another's; a lone
message is as slow as the wake-up of a process. On two cores the generator of HTTP is busier than a
server that only answers, so of such a server the processor time of a request counts, not how many
came. A put needs other nodes: there it is how many came, on the cores that all share.
"""

import argparse
import asyncio
import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median

import uvloop

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks import client
from benchmarks.bare import Echo
from benchmarks.client import HOST, Load
from benchmarks.cluster import Embedded
from benchmarks.common import arguments, comma, console, cpu_s, machine, report, scratch, table
from benchmarks.goals import BARE_POST_NS, SPEED, spread
from dengine._core.base.crc import checksum
from tests.support.cluster import Cluster, free_ports

RECORD = 328                    # bytes of the record of a put of 256 B
PREPARED = 16 << 20             # of a file whose blocks are there, as our log's are
# (operation, connections) -> the goal that its ratio is judged by
HTTP = {("put", 1): "", ("put", 64): "http put 64", ("put", 256): "http put 256",
        ("eventual", 64): "http eventual 64"}
Measure = Callable[[float], float]      # seconds -> ns of one


@dataclass
class Row:
    """Both sides, ns of one in each round."""

    floor: str
    ours: str
    goal: str = ""
    floor_ns: list[float] = field(default_factory=list)
    ours_ns: list[float] = field(default_factory=list)
    busy: float = 0.0           # the largest part of a core that the load took

    @property
    def speeds(self) -> list[float]:
        """How fast we are, the floor being 1."""
        return [a / b for a, b in zip(self.floor_ns, self.ours_ns, strict=True)]


# ---------------------------------------------------------------- processor, system calls, disk
def repeated(call: Callable[[], object], seconds: float, batch: int = 1) -> float:
    """ns of one call, by the clock."""
    made, clock = 0, time.perf_counter_ns
    began = clock()
    while clock() - began < seconds * 1e9:
        for _ in range(batch):
            call()
        made += batch
    return (clock() - began) / made


class Log:
    """A file as long as a segment, whose blocks are written before it is measured."""

    def __init__(self, path: Path) -> None:
        self.file = os.open(path, os.O_RDWR | os.O_CREAT)
        os.pwrite(self.file, bytes(PREPARED), 0)
        os.fsync(self.file)
        self.at = 0
        self.record = os.urandom(RECORD)

    def write(self) -> None:
        """A copy with its checksum, written behind the last one."""
        copy = bytearray(self.record)
        checksum(copy)
        os.pwrite(self.file, copy, self.at)
        self.at = (self.at + RECORD) % (PREPARED - RECORD)

    def sync(self) -> None:
        os.pwrite(self.file, self.record, self.at)
        os.fdatasync(self.file)
        self.at = (self.at + RECORD) % (PREPARED - RECORD)


def syncs_at_once(logs: list[Log], seconds: float) -> float:
    """ns until all have synced once, each in a thread, as three nodes must."""
    found: list[float] = []
    threads = [threading.Thread(target=lambda log=log: found.append(repeated(log.sync, seconds)))
               for log in logs]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return max(found)


# ---------------------------------------------------------------- a message there and back
class Ping(Echo):
    """Counts the answers until its time is over."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.done: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        self.count = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.began = time.perf_counter_ns()
        self.transport.write(bytes(RECORD))

    def data_received(self, data: bytes) -> None:
        self.count += 1
        spent = time.perf_counter_ns() - self.began
        if spent < self.seconds * 1e9:
            self.transport.write(data)
        else:
            self.transport.close()
            self.done.set_result(spent / self.count)


async def ping(port: int, seconds: float) -> float:
    _, protocol = await asyncio.get_running_loop().create_connection(
        lambda: Ping(seconds), HOST, port)
    return await protocol.done


@contextmanager
def bare(*options: str) -> Iterator[tuple[int, int]]:
    """Port and process id of a bare server."""
    (port,) = free_ports(1)
    command = [sys.executable, str(Path(__file__).with_name("bare.py")), f"--port={port}", *options]
    process = subprocess.Popen(command, stdout=subprocess.PIPE)
    try:
        assert process.stdout
        process.stdout.readline()               # it listens
        yield port, process.pid
    finally:
        process.kill()
        process.communicate()


# ---------------------------------------------------------------- against ours
class Bench:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options = options
        self.directory = directory
        self.rows: list[Row] = []

    def compare(self, row: Row, floor: Measure, ours: Measure) -> None:
        for turn in range(self.options.rounds):
            for measure, found in ((floor, row.floor_ns), (ours, row.ours_ns)):
                with console.status(f"{row.floor}, round {turn + 1}"):
                    found.append(measure(self.options.seconds))
        self.rows.append(row)


def stores(b: Bench) -> None:
    key, value = b"k0000000", bytes(256)
    log = Log(b.directory / "floor")
    with (
        dengine.open(b.directory / "memory", strategy="MemFirst") as memory,
        dengine.open(b.directory / "disk", strategy="DiskFirst") as disk,
    ):
        b.compare(Row(f"copy, checksum and pwrite of {RECORD} B", "Store put, MemFirst"),
                  lambda s: repeated(log.write, s, 100),
                  lambda s: repeated(lambda: memory.put(key, value), s, 100))
        b.compare(Row("fdatasync", "Store put, DiskFirst"),
                  lambda s: repeated(log.sync, s),
                  lambda s: repeated(lambda: disk.put(key, value), s))


def lone(nodes: Embedded) -> Measure:
    def measure(seconds: float) -> float:
        figure = nodes.measure(Load("put", 1, seconds, keys=1000))
        return 1e9 * figure.seconds / figure.requests

    return measure


def messages(b: Bench) -> None:
    with bare("--echo") as (port, _):
        for loop in ("own", "current"):
            with Embedded(b.directory / loop, loop=loop) as nodes:
                b.compare(Row("a message there and back", f"lone put, MemFirst, loop={loop}"),
                          lambda s: uvloop.run(ping(port, s)), lone(nodes))


def synced(b: Bench) -> None:
    logs = [Log(b.directory / f"floor{i}") for i in range(3)]
    with Embedded(b.directory / "synced", strategy="DiskFirst", loop="current") as nodes:
        b.compare(Row("three fdatasync at once", "lone put, DiskFirst, loop=current"),
                  lambda s: syncs_at_once(logs, s), lone(nodes))


def answered(port: int, pid: int, load: Load, row: Row) -> tuple[float, float]:
    """ns of a request, by the clock and of the server's processor time."""
    before = cpu_s(pid)
    figure = client.measure(port, load)
    spent = cpu_s(pid) - before
    row.busy = max(row.busy, figure.busy)
    if figure.errors:
        return math.nan, math.nan
    return 1e9 / figure.rate, 1e9 * spent / figure.requests


def http(b: Bench) -> None:
    """Our leader against the bare server, by the same generator."""
    with Cluster(b.directory / "http", 3, "MemFirst") as cluster, bare() as (port, pid):
        leader = cluster.nodes[cluster.wait_leader()]
        assert leader.process
        own = leader.http, leader.process.pid
        client.preload(leader.http, Load("put", 64, 60))
        for (op, clients), goal in HTTP.items():
            load = Load(op, clients, max(1.0, b.options.seconds))
            row = Row(f"bare server, {load.method}, {clients}", f"HTTP {op}, {clients}", goal)
            alone = int(clients > 1)            # a lone request waits for wake-ups on both sides
            b.compare(row,
                      lambda _, row=row, load=load, i=alone: answered(port, pid, load, row)[i],
                      lambda _, row=row, load=load, i=alone and load.method == "GET":
                      answered(*own, load, row)[i])


SECTIONS = {"stores": stores, "messages": messages, "synced": synced, "http": http}


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--only", type=comma(str), default=list(SECTIONS))
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=5, help="of which the median is taken")
    options = parser.parse_args()
    if unknown := set(options.only) - set(SECTIONS):
        parser.error(f"--only {','.join(unknown)}: choose from {','.join(SECTIONS)}")
    with scratch(options) as directory:
        bench = Bench(options, directory)
        for name in options.only:
            SECTIONS[name](bench)
    shown = table("The floor, and our speed if its is 1", "-floor", "µs", "-ours", "µs",
                  "speed (spread)", "load's core")
    for row in bench.rows:
        shown.add_row(row.floor, f"{median(row.floor_ns) / 1000:,.2f}", row.ours,
                      f"{median(row.ours_ns) / 1000:,.2f}", spread(row.speeds),
                      f"{row.busy:.0%}" if row.busy else "")
    console.print(shown, f"HTTP: by {client.name()}", machine(), sep="\n")
    goals = {row.goal: row.speeds for row in bench.rows if row.goal}
    for row in bench.rows:
        if row.floor == "bare server, POST, 64":
            goals[SPEED] = [BARE_POST_NS / ns for ns in row.floor_ns]
    report(options, [asdict(row) for row in bench.rows], goals)


if __name__ == "__main__":
    main()
