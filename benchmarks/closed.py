"""What TLS and tokens cost: puts and reads over HTTP, by wrk, of three nodes with closed doors.

Four clusters are measured in turns: open, with TLS between the nodes only, with TLS on all ports,
and with TLS and a token in each request. Beside the rate stands the processor time that the three
nodes took for a request, which other programs on the machine change less.
"""

import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks.client import HOST, Load, lua, measured
from benchmarks.common import Figure, arguments, console, cpu_s, machine, report, scratch, table
from dengine._security.ca import CertSpec, write_certificates
from tests.support.cluster import Cluster, request

WAYS = ("open", "TLS between the nodes", "TLS on all ports", "TLS and a token")
JSON = '["Content-Type"] = "application/json"'
WORK = {"put, 64 connections": ("put", 64), "read, 64 connections": ("lease", 64),
        "put, 1 connection": ("put", 1), "read, 1 connection": ("lease", 1)}


class Side:
    """One cluster, and how it is asked."""

    def __init__(self, root: Path, way: str, certs: Path) -> None:
        self.way = way
        self.scheme = "https" if way in WAYS[2:] else "http"
        self.token = ""
        self.cluster = Cluster(root)
        if way != "open":
            self.cluster.encrypt(certs, mixed=self.scheme == "http",
                                 access__required=way == WAYS[3])

    def begin(self) -> None:
        node = self.cluster.nodes[1]
        if self.way == WAYS[3]:
            own = (node.data / "admin.token").read_text().strip()
            made = request(node.health, "PUT", "/admin/tokens/web", b'{"rights":["read","write"]}',
                           {"Authorization": f"Bearer {own}"})
            self.token = made.json["token"]

    def measure(self, load: Load) -> tuple[Figure, float]:
        """And the microseconds of processor time that the nodes took for a request."""
        port = self.cluster.nodes[self.cluster.wait_leader()].http
        script = lua(load)
        if self.token:
            script = script.replace(JSON, f'{JSON}, ["Authorization"] = "Bearer {self.token}"')
        with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
            file.write(script)
            file.flush()
            before = sum(self.cpu())
            figure = measured(["wrk", "-t1", f"-c{load.clients}", f"-d{round(load.seconds)}s",
                               "--timeout", "10s", "-s", file.name,
                               f"{self.scheme}://{HOST}:{port}"], load)
            spent = sum(self.cpu()) - before
        if figure.errors:
            raise RuntimeError(f"{self.way}: {figure.errors} requests failed")
        return figure, 1e6 * spent / figure.requests

    def cpu(self) -> Iterator[float]:
        for node in self.cluster.nodes.values():
            assert node.process is not None
            yield cpu_s(node.process.pid)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of a measured loop")
    options = parser.parse_args()
    if shutil.which("wrk") is None:
        sys.exit("wrk is missing: apt install wrk")
    found: dict[tuple[str, str], list[tuple[Figure, float]]] = {}
    with scratch(options) as directory, ExitStack() as held:
        write_certificates(directory / "certs", [CertSpec(f"n{i}", (HOST,)) for i in (1, 2, 3)], 30)
        sides = [Side(directory / str(i), way, directory / "certs") for i, way in enumerate(WAYS)]
        for side in sides:
            held.enter_context(side.cluster)
            side.begin()
        for _ in range(options.rounds):
            for work, (op, clients) in WORK.items():
                load = Load(op, clients, options.seconds, 1000)
                for side in sides:
                    found.setdefault((work, side.way), []).append(side.measure(load))
    shown = table("What TLS and tokens cost", "-work", "-cluster", "requests/s", "to open",
                  "p50 µs", "CPU µs")
    for (work, way), rounds in found.items():
        ratio = median(figure.rate / other.rate for (figure, _), (other, _) in
                       zip(rounds, found[work, "open"], strict=True))
        figure = Figure.merged([figure for figure, _ in rounds])
        shown.add_row(work, way, f"{figure.rate:,.0f}", f"{ratio:.2f}x", f"{figure.p50_us:,.0f}",
                      f"{median(spent for _, spent in rounds):.0f}")
    console.print(shown, machine(), sep="\n")
    report(options, [], shown=shown)


if __name__ == "__main__":
    main()
