"""What thousands of watches over HTTP, and thousands of leases, cost the node that has them.

All watches follow one key, which changes once a second. The leases belong to ten clients, and each
renews all of its own with one request. Memory is that of the node's process, its part of a core is
processor time by the clock.
What limits it: the connections of the watches end in the same machine, whose kernel works for both
ends; a node is charged for its own part only.
"""

import asyncio
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks.common import arguments, console, cpu_s, machine, report, scratch, table
from benchmarks.goals import spread
from benchmarks.idle import resident_mib
from dengine import AsyncClient
from tests.support.cluster import Cluster

HOST = "127.0.0.1"
AT_ONCE = 200           # connections that are opened together
CLIENTS = 10
TTL_S = 10


class Reader(asyncio.Protocol):
    """Counts what it is told, and keeps nothing."""

    told = 0

    def data_received(self, data: bytes) -> None:
        self.told += data.count(b"data: ")


def busy(pid: int, before: float, began: float) -> float:
    """Percent of a core since then."""
    return 100 * (cpu_s(pid) - before) / (time.monotonic() - began)


async def watches(port: int, pid: int, count: int, seconds: int) -> dict[str, float]:
    loop = asyncio.get_running_loop()
    request = f"GET /watch?key=k HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()
    opened = []
    while len(opened) < count:
        opened += await asyncio.gather(*(loop.create_connection(Reader, HOST, port)
                                         for _ in range(min(AT_ONCE, count - len(opened)))))
        for transport, _ in opened[-AT_ONCE:]:
            transport.write(request)
    async with AsyncClient(f"http://{HOST}:{port}") as client:
        await client.put("k", "0")              # the first, by which all have begun
        await asyncio.sleep(2)
        before, began = cpu_s(pid), time.monotonic()
        for i in range(seconds):
            await client.put("k", str(i))
            await asyncio.sleep(began + i + 1 - time.monotonic())
        percent = busy(pid, before, began)
    told = min(reader.told for _, reader in opened)
    for transport, _ in opened:
        transport.close()
    if told < seconds:
        raise RuntimeError(f"a watch was told {told} of {seconds} changes")
    return {"watches": count, "cpu_percent": percent, "resident_mb": resident_mib(pid) * 1.048576}


async def leases(port: int, pid: int, count: int, seconds: int) -> dict[str, float]:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(f"http://{HOST}:{port}"))
                   for _ in range(CLIENTS)]

        async def hold(client: AsyncClient) -> None:
            for _ in range(count // CLIENTS):
                await stack.enter_async_context(client.lease(TTL_S))

        await asyncio.gather(*map(hold, clients))
        await asyncio.sleep(TTL_S / 2)          # the renewals have found their rhythm
        before, began = cpu_s(pid), time.monotonic()
        await asyncio.sleep(seconds)
        return {"leases": count, "cpu_percent": busy(pid, before, began),
                "resident_mb": resident_mib(pid) * 1.048576}


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--watches", type=int, default=10_000)
    parser.add_argument("--leases", type=int, default=10_000)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    figures = []
    for kind, count in ((watches, options.watches), (leases, options.leases)) * options.rounds:
        with scratch(options) as directory, Cluster(directory / "nodes", 1, settings={
                "watch.max_connections": options.watches}) as cluster:
            cluster.wait_leader()
            node = cluster.nodes[1]
            assert node.process is not None
            with console.status(f"{count:,} {kind.__name__}"):
                figures.append(asyncio.run(
                    kind(node.http, node.process.pid, count, options.seconds)))
    crowd, held = ({name: [figure[name] for figure in figures[i::2]] for name in figures[i]}
                   for i in range(2))
    shown = table("What a crowd costs its node", "-crowd", "CPU %", "resident MB")
    for said, figure in ((f"{options.watches:,} watches, one change a second", crowd),
                         (f"{options.leases:,} leases of {TTL_S} s", held)):
        shown.add_row(said, spread(figure["cpu_percent"]), spread(figure["resident_mb"]))
    console.print(shown, machine(), sep="\n")
    report(options, figures, {"crowd memory": crowd["resident_mb"],
                              "crowd": crowd["cpu_percent"], "leases": held["cpu_percent"]},
           shown=shown)


if __name__ == "__main__":
    main()
