"""Three nodes against others' three nodes, of the same durability, on the disk and on tmpfs.

Both sides of a row are measured in turns, A B A B, with the same keys, values and connections; the
median of the rounds' ratios is judged, their spread is printed. etcd syncs each write before it
answers, as DiskFirst does; PySyncObj answers from memory, as MemFirst does from the page cache.
HTTP is driven by wrk, gRPC by grpc.py, PySyncObj and embedded nodes by tasks inside the leader's
process. On tmpfs a sync costs nothing: what is left is what the processor does.

What limits it: all nodes and the load share this machine's cores and one disk; the side that is not
measured is idle, but not gone. Reads of ours keep the load generator as busy as it can be, so we
may be faster than it says.
"""

import math
import sys
from argparse import Namespace
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from importlib import metadata
from pathlib import Path
from statistics import median

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import client, etcd
from benchmarks.children import Children
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import (
    TMPFS,
    Device,
    Figure,
    arguments,
    comma,
    console,
    machine,
    report,
    scratch,
    table,
)
from benchmarks.goals import spread
from tests.support.cluster import Cluster, free_ports

Run = Callable[[Load], Figure]
JUDGED = {("put", 1), ("put", 64), ("put", 256), ("linearizable", 64)}      # against etcd's gRPC


@dataclass
class Row:
    """One kind of work on both sides, a figure of each for every round. `mb_s`: what the disk got
    in our rounds."""

    peer: str
    work: str
    clients: int
    place: str                          # "disk" or "tmpfs"
    ours: list[Figure] = field(default_factory=list)
    theirs: list[Figure] = field(default_factory=list)
    mb_s: float = math.nan

    @property
    def ratios(self) -> list[float]:
        return [math.nan if a.errors or b.errors else a.rate / b.rate
                for a, b in zip(self.ours, self.theirs, strict=True)]

    def cells(self) -> list[str]:
        a, b = Figure.merged(self.ours), Figure.merged(self.theirs)
        disk = "" if math.isnan(self.mb_s) else f"{self.mb_s:.1f}"
        return [f"{a.rate:,.0f}", f"{b.rate:,.0f}", spread(self.ratios),
                both_ms(a.p50_us, b.p50_us), disk]


def both_ms(*us: float) -> str:
    return " / ".join("–" if math.isnan(n) else f"{n / 1000:.3g}" for n in us)


class Bench:
    """Measures rows in one place and keeps them."""

    def __init__(self, options: Namespace, directory: Path, place: str) -> None:
        self.options = options
        self.directory = directory
        self.place = place
        self.rows: list[Row] = []

    def made(self, name: str) -> Path:
        made = self.directory / name
        made.mkdir()
        return made

    def compare(self, peer: str, ours: Run, theirs: Run, op: str, clients: int,
                their_op: str = "") -> None:
        o = self.options
        row = Row(peer, op, clients, self.place)
        device = []
        for turn in range(o.rounds):
            with console.status(f"{peer}, {op}, {clients}, {self.place}, round {turn + 1}"):
                row.theirs.append(theirs(
                    Load(their_op or op, clients, o.seconds, o.keys, o.value_bytes)))
                written = Device(self.directory)
                row.ours.append(ours(Load(op, clients, o.seconds, o.keys, o.value_bytes)))
                device.append(written.mb_s)
        row.mb_s = median(device)
        self.rows.append(row)
        console.print(peer, op, clients, self.place, *row.cells()[:3], sep="  ")


def against_etcd(b: Bench) -> None:
    place = b.made("etcd")
    keys, size = b.options.keys, b.options.value_bytes
    with Cluster(place / "dengine", 3, "DiskFirst") as cluster, etcd.etcd(place) as port:
        leader = cluster.nodes[cluster.wait_leader()].http
        client.preload(leader, Load("put", 64, 60, keys, size))
        etcd.native(port, Load("put", 256, max(2.0, keys / 2000), keys, size))

        def ours(load: Load) -> Figure:
            return client.measure(leader, load)

        def native(load: Load) -> Figure:
            return etcd.native(port, load)

        for clients in (1, 64, 256):
            b.compare("etcd, gRPC", ours, native, "put", clients)
        b.compare("etcd, gRPC", ours, native, "linearizable", 64)
        b.compare("etcd, gRPC", ours, native, "eventual", 64, their_op="serializable")
        for op, clients in (("put", 64), ("put", 256), ("linearizable", 64)):
            b.compare("etcd, JSON", ours, lambda load: etcd.gateway(port, load), op, clients)


def against_pysyncobj(b: Bench) -> None:
    place = b.made("pysyncobj")
    script = str(Path(__file__).with_name("pysyncobj_node.py"))
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    commands = {i: [sys.executable, script, str(i), *addresses] for i in range(3)}
    with Embedded(place) as ours, Children(commands, place) as theirs:
        for clients in (1, 1000):
            b.compare("PySyncObj", ours.measure, theirs.measure_again, "put", clients)


SECTIONS = {"etcd": against_etcd, "pysyncobj": against_pysyncobj}


def versions() -> Iterator[str]:
    yield f"etcd {etcd.version() or 'is not installed: its rows are left out'}"
    try:
        yield f"pysyncobj {metadata.version('pysyncobj')}"
    except metadata.PackageNotFoundError:
        yield "pysyncobj is not installed: its rows are left out"


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--only", type=comma(str), default=list(SECTIONS))
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--places", type=comma(str), default=["disk", "tmpfs"])
    options = parser.parse_args()
    if unknown := set(options.only) - set(SECTIONS):
        parser.error(f"--only {','.join(unknown)}: choose from {','.join(SECTIONS)}")
    found = list(versions())
    absent = {said.split()[0] for said in found if "not installed" in said}
    rows: list[Row] = []
    for place in options.places:
        with scratch(options, TMPFS if place == "tmpfs" else None) as directory:
            bench = Bench(options, directory, place)
            for name in options.only:
                if name not in absent:
                    SECTIONS[name](bench)
            rows += bench.rows
    shown = table(f"Three nodes, values of {options.value_bytes} B, keys of 8 B", "-peer", "-work",
                  "clients", "-on", "ours/s", "theirs/s", "ratio (spread)", "p50 ms", "disk MB/s")
    for row in sorted(rows, key=lambda row: (row.peer, row.work, row.clients)):
        shown.add_row(row.peer, row.work, str(row.clients), row.place, *row.cells())
    console.print(shown, machine(), ", ".join(found), sep="\n")
    report(options, [asdict(row) for row in rows], {
        f"etcd {row.work} {row.clients}": row.ratios for row in rows
        if row.place == "disk" and row.peer == "etcd, gRPC" and (row.work, row.clients) in JUDGED},
        ", ".join(found))


if __name__ == "__main__":
    main()
