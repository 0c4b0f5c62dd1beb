"""How long a change takes to whoever watches it, beside etcd: three nodes, each syncs every write.

A hundred watches have a prefix each. Puts come from connections of their own at a steady pace, and
carry the time at which they were sent; the delay ends when the watch's connection has the event.
All are measured in turns: dengine over HTTP, etcd by gRPC, and both by the JSON of etcd's gateway.
What limits it: the puts are part of the delay, so it is mostly that of a commit; nodes and load
share this machine's cores and one disk.
"""

import asyncio
import json
import re
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import cast

import uvloop

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import etcd, grpc
from benchmarks.client import HOST, Connection, Load, Loop
from benchmarks.common import Figure, arguments, console, machine, report, scratch, table
from benchmarks.goals import spread
from tests.etcd.clients.gateways import Gateways
from tests.support.cluster import Cluster

WATCHES, WRITERS = 100, 25
WATCH = "/etcdserverpb.Watch/Watch"
SETTLE_S = 1.0
SENT = b"@" + b"0" * 19 + b"@"                  # in a value: when it was sent, in ns
TIME = re.compile(rb"@(\d{19})@|QD[0-9A-Za-z+/]{26}")     # the latter in base64
Side = tuple[int, type[Connection], list[bytes], Callable[[str], bytes]]


def prefix(i: int) -> str:
    return f"p{i:02}/"


class Watcher(asyncio.Protocol):
    """Of one prefix; the delays of all are in one list."""

    def __init__(self, begin: bytes, delays: list[int]) -> None:
        self.begin, self.delays, self.rest = begin, delays, b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).write(self.begin)

    def data_received(self, data: bytes) -> None:
        now = time.monotonic_ns()
        data, end = self.rest + data, 0
        for found in TIME.finditer(data):
            self.delays.append(now - int(found[1] or b64decode(found[0])[1:-1]))
            end = found.end()
        self.rest = data[max(end, len(data) - len(b64encode(SENT))):]


def paced(kind: type[Connection], gap: float) -> type[Connection]:
    """One that sends a request each `gap` seconds, not each time that it has an answer."""
    class Paced(kind):  # type: ignore[misc, valid-type]
        due = 0.0

        def send(self) -> None:
            now = asyncio.get_running_loop().time()
            self.due = max(self.due + gap, now)
            asyncio.get_running_loop().call_at(self.due, super().send)

        def prepared(self, request: bytes) -> bytes:
            now = b"@%019d@" % time.monotonic_ns()
            return bytes(super().prepared(
                request.replace(SENT, now).replace(b64encode(SENT), b64encode(now))))

    return Paced


async def run(side: Side, seconds: float, rate: int) -> tuple[Figure, int]:
    """The delays, and how many events did not come."""
    port, kind, puts, watch = side
    running, delays = asyncio.get_running_loop(), list[int]()
    watches = [await running.create_connection(
        partial(Watcher, watch(prefix(i)), delays), HOST, port) for i in range(WATCHES)]
    await asyncio.sleep(SETTLE_S)
    loop = Loop(cycle(puts), WRITERS)
    began = time.perf_counter()
    for _ in range(WRITERS):
        await running.create_connection(partial(paced(kind, WRITERS / rate), loop), HOST, port)
    running.call_later(seconds, loop.end)
    await asyncio.wait_for(loop.closed, seconds + 15)
    spent = time.perf_counter() - began
    await asyncio.sleep(SETTLE_S)
    for transport, _ in watches:
        transport.close()
    written = len(loop.latencies) - loop.errors
    return Figure.of(delays, spent, loop.errors), written - len(delays)


@contextmanager
def ours(directory: Path) -> Iterator[Side]:
    def watch(prefix: str) -> bytes:
        return f"GET /watch?prefix={prefix} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()

    def put(i: int) -> bytes:
        return (f"PUT /kv/{prefix(i)}k HTTP/1.1\r\nHost: {HOST}\r\n"
                f"Content-Length: {len(SENT)}\r\n\r\n").encode() + SENT

    with Cluster(directory / "ours", 3, "DiskFirst") as cluster:
        leader = cluster.wait_leader()
        yield cluster.nodes[leader].http, Connection, [put(i) for i in range(WATCHES)], watch


@contextmanager
def theirs(directory: Path) -> Iterator[Side]:
    def watch(prefix: str) -> bytes:
        """A WatchRequest whose create_request has key and range_end."""
        key, end = prefix.encode(), prefix[:-1].encode() + b"0"
        range = b"\x0a" + grpc.varint(len(key)) + key + b"\x12" + grpc.varint(len(end)) + end
        said = b"\x0a" + grpc.varint(len(range)) + range
        return (grpc.PREFACE + grpc.frame(grpc.SETTINGS, 0, 0)
                + grpc.frame(grpc.HEADERS, grpc.END_HEADERS, 1, grpc.fields(WATCH))
                + grpc.frame(grpc.DATA, 0, 1, b"\0" + len(said).to_bytes(4, "big") + said))

    load = Load("put", WRITERS, 0, value_bytes=len(SENT))
    head = grpc.frame(grpc.HEADERS, grpc.END_HEADERS, 0, grpc.fields("/etcdserverpb.KV/Put"))
    puts = [head + grpc.frame(grpc.DATA, grpc.END_STREAM, 0, grpc.message(
        load, f"{prefix(i)}k".encode()).replace(load.value.encode(), SENT)) for i in range(WATCHES)]
    place = directory / "theirs"
    place.mkdir()
    with etcd.etcd(place) as port:
        yield port, grpc.Stub, puts, watch


def in_json(port: int) -> Side:
    """The gateway at this port."""
    def post(path: str, fields: object) -> bytes:
        body = json.dumps(fields)
        return (f"POST /v3/{path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}\r\n\r\n"
                f"{body}").encode()

    def watch(prefix: str) -> bytes:
        key, end = (b64encode(each.encode()).decode() for each in (prefix, prefix[:-1] + "0"))
        return post("watch", {"create_request": {"key": key, "range_end": end}})

    def put(i: int) -> bytes:
        return post("kv/put", {"key": b64encode(f"{prefix(i)}k".encode()).decode(),
                               "value": b64encode(SENT).decode()})

    return port, Connection, [put(i) for i in range(WATCHES)], watch


@contextmanager
def our_gateway(directory: Path) -> Iterator[Side]:
    with Gateways(directory / "ours", 3, "DiskFirst") as cluster:
        yield in_json(cluster.ports[cluster.wait_leader()])


@contextmanager
def their_gateway(directory: Path) -> Iterator[Side]:
    place = directory / "theirs"
    place.mkdir()
    with etcd.etcd(place) as port:
        yield in_json(port)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--rate", type=int, default=1000, help="puts a second")
    options = parser.parse_args()
    sides = {"dengine": ours, "dengine, JSON of etcd": our_gateway}
    if etcd.version():
        sides |= {f"etcd {etcd.version()}": theirs, "etcd, JSON": their_gateway}
    rounds: dict[str, list[Figure]] = {name: [] for name in sides}
    lost = dict.fromkeys(sides, 0)
    for turn in range(options.rounds):
        for name, side in sides.items():
            with (console.status(f"{name}, round {turn + 1}"), scratch(options) as directory,
                  side(directory) as opened):
                figure, missing = uvloop.run(run(opened, options.seconds, options.rate))
                rounds[name].append(figure)
                lost[name] += missing
    shown = table(f"From a put to its watch, {WATCHES} watches, {options.rate:,} puts a second",
                  "-store", "events", "lost", "p50 ms", "p99 ms")
    for name, figures in rounds.items():
        delays = (spread([getattr(f, q) / 1000 for f in figures]) for q in ("p50_us", "p99_us"))
        shown.add_row(name, f"{sum(f.requests for f in figures):,}", str(lost[name]), *delays)
    console.print(shown, machine(), sep="\n")
    mine, gateway, *other = rounds.values()
    goals = {f"{name} {q}": [getattr(b, f"{q}_us") / getattr(a, f"{q}_us")
                             for a, b in zip(*pair, strict=True)]
             for name, pair in zip(("events", "gateway"), ((mine, other[0]), (gateway, other[1])),
                                   strict=True)
             for q in ("p50", "p99")} if other else {}
    report(options, [{"store": name, "lost": lost[name], "rounds": [asdict(f) for f in figures]}
                     for name, figures in rounds.items()], goals, ", ".join([*rounds][2:]), shown)
    if missing := sum(lost[name] for name in [*rounds][:2]):
        sys.exit(f"{missing} events did not come")


if __name__ == "__main__":
    main()
