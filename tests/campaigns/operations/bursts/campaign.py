"""Sends bursts to the leader of three nodes, and measures what that does to it and to others."""

import asyncio
import json
import mmap
import resource
import shutil
import ssl
import struct
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import cache
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import uvloop

import dengine
from dengine._security.ca import CertSpec, write_certificates
from dengine._server.route_table import CLIENT, HEALTH
from tests.campaigns.operations.bursts import senders, shelf, table
from tests.campaigns.operations.bursts.bystander import bystander
from tests.campaigns.operations.bursts.table import GRPC, SOCKET, Burst, Data
from tests.support.cluster import Cluster, connection_to, free_ports, request

MAX_SILENCE_S = 0.1
MAX_RENEWAL_S = 1.0
HANDSHAKES = 200  # at once; this one process is too slow for more
BURST_S = 180.0  # after this long, it counts as hanging
SETTINGS = {
    "machines": {"shelf": "shelf:Shelf"},
    "http.idle_timeout_ms": 120_000,  # so that connections outlast their slowest neighbours
    "http.idempotency_retention_ms": 600_000,  # which that timeout needs
}
DOUBLE = struct.Struct("d")
# Runs in each node, also of earlier releases. The node's tick is due every 20 ms, and sends the
# heartbeats. The file `silence` gets the most CPU time that its thread has used between two ticks.
PRELUDE = """
import mmap, os, time
from dengine._node.node import Node
longest = memoryview(mmap.mmap(os.open("silence", os.O_RDWR), 8)).cast("d")
def tick(node, tick=Node._tick, last=[0]):
    now = time.thread_time()
    longest[0], last[0] = max(longest[0], now - (last[0] or now)), now
    tick(node)
Node._tick = tick
"""


class Result(NamedTuple):
    connect_s: float  # for all connections
    seconds: float  # from then until the last response
    statuses: Counter[str]
    elections: int
    silence_s: float
    waits: dict[str, float]  # of the bystander

    def violations(self) -> Iterator[str]:
        if self.elections:
            yield f"{self.elections} elections"
        if count := self.statuses["lost"] + self.statuses["refused"]:
            yield f"{count} connections got no response"
        if self.waits["locks lost"]:
            yield "the lock was lost"
        if self.silence_s >= MAX_SILENCE_S:
            yield f"silent for {self.silence_s * 1000:.0f} ms"
        if self.waits["renewal"] > MAX_RENEWAL_S:
            yield f"a renewal took {self.waits['renewal']:.1f} s"


class Target(Cluster):
    """A cluster with an etcd port, a state machine, and the data that the bursts read."""

    prelude = f"exec({PRELUDE!r})"
    data: Data

    def __init__(self, root: Path, tls: bool, tree: Path | None) -> None:
        super().__init__(root, settings=SETTINGS)
        if tree is not None:
            self.prelude = f"import sys; sys.path.insert(0, {str(tree)!r}); {self.prelude}"
        self.loop = asyncio.Runner(loop_factory=uvloop.new_event_loop)
        self.connections: list[senders.Sender] = []
        self.destination: object = None  # of those
        self.ca = root / "certs" / "ca.crt" if tls else None
        if tls:
            names = [CertSpec(f"n{i}", (senders.HOST,)) for i in self.nodes]
            write_certificates(root / "certs", names, 30)
            self.encrypt(root / "certs")
        self.etcd = dict(zip(self.nodes, free_ports(len(self.nodes)), strict=True))
        for i, node in self.nodes.items():
            shutil.copy(shelf.__file__, node.directory)
            (node.directory / "silence").write_bytes(bytes(DOUBLE.size))
            with node.config.open("a") as file:
                file.write(f"etcd = {{ port = {self.etcd[i]} }}\n")

    def url(self) -> str:
        return f"http{'s' * bool(self.ca)}://{senders.HOST}:{self.nodes[self.wait_leader()].http}"

    def client(self) -> dengine.Client:
        return dengine.Client(self.url(), 60, ca=self.ca)

    def address(self, i: int, port: str) -> int | Path:
        node = self.nodes[i]
        return {CLIENT: node.http, HEALTH: node.health, SOCKET: node.data}.get(port, self.etcd[i])

    def trust(self, port: str) -> ssl.SSLContext | None:
        return None if self.ca is None else context(self.ca, port == GRPC)

    def fill(self) -> None:
        with self.client() as db, ThreadPoolExecutor(8) as pool:
            lease, *others = chain.from_iterable(pool.map(self.grant, [table.LEASES // 8] * 8))
            for at in range(0, len(table.LEASED), 1000):
                keys = table.LEASED[at : at + 1000]
                db.txn([], [{"put": {"key": key, "value": "v", "lease": lease}} for key in keys])
            db.update({"medium": table.MEDIUM, "large": table.LARGE})
        self.data = Data(lease, others, 0)
        health = self.nodes[self.wait_leader()].health
        assert request(health, "POST", "/admin/snapshot", timeout=60).status == 200  # to download

    def grant(self, count: int) -> list[int]:
        """Return new leases that nobody renews."""
        with closing(connection_to(self.nodes[self.wait_leader()].http, 60)) as connection:
            found = []
            for _ in range(count):
                connection.request("POST", "/leases", b'{"ttl": 86400}')
                found.append(json.load(connection.getresponse())["id"])
            return found

    def write_docs(self) -> None:
        """Write them again, so that the history has them."""
        with self.client() as db:
            self.data = self.data._replace(before_docs=db.put("before", "the documents"))
            for at in range(0, len(table.DOCS), 100):
                db.update(dict([*table.DOCS.items()][at : at + 100]))

    @contextmanager
    def silence_of(self, i: int) -> Iterator[memoryview]:
        with (self.nodes[i].directory / "silence").open("r+b") as file:
            yield memoryview(mmap.mmap(file.fileno(), DOUBLE.size)).cast("d")

    def term(self) -> int:
        return self.health(self.wait_leader())["term"]

    def run(self, burst: Burst) -> Result:
        """Open the connections that are missing, and then send all requests at once."""
        self.write_docs()
        leader = self.wait_leader()
        node, term = self.nodes[leader], self.term()
        where = self.address(leader, burst.port)
        self.loop.run(self.keep_connections((burst.port, where)))
        with self.silence_of(leader) as silence, bystander(node.http, self.ca) as waits:
            silence[0] = 0
            sent = self.loop.run(self.send(burst, where))
            self.wait_caught_up(leader)
        return Result(*sent, self.term() - term, silence[0], waits)

    async def keep_connections(self, destination: object) -> None:
        """Close the connections of the last burst, unless the next has the same destination."""
        if destination != self.destination:
            for each in self.connections:
                each.transport.abort()
        await asyncio.sleep(0)
        self.connections = [each for each in self.connections if not each.transport.is_closing()]
        self.destination = destination

    async def send(self, burst: Burst, where: int | Path) -> tuple[float, float, Counter[str]]:
        tls = self.trust(burst.port)
        numbers = range(burst.connections)
        handshakes = asyncio.Semaphore(HANDSHAKES)

        async def connect() -> None:
            async with handshakes:
                with suppress(OSError):
                    self.connections.append(await senders.connect(burst, where, tls))

        began = time.monotonic()
        async with asyncio.timeout(BURST_S):
            await asyncio.gather(*(connect() for _ in numbers[len(self.connections) :]))
            pairs = [
                (each, each.encode(burst, *burst.request(self.data, n)))
                for n, each in zip(numbers, self.connections, strict=False)
            ]
            started = time.monotonic()
            responses = [each.send(data, burst.until_bytes) for each, data in pairs]
            statuses = Counter(await asyncio.gather(*responses))
        statuses += Counter(refused=burst.connections - len(responses))
        return started - began, time.monotonic() - started, statuses


@cache
def context(ca: Path, is_http2: bool) -> ssl.SSLContext:
    tls = ssl.create_default_context(cafile=ca)
    if is_http2:
        tls.set_alpn_protocols(["h2"])
    return tls


@contextmanager
def target(root: Path, tls: bool, tree: Path | None = None) -> Iterator[Target]:
    """Run the checkout at `tree`, by default this one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with Target(root, tls, tree) as cluster, cluster.loop:
        try:
            cluster.fill()
            yield cluster
        finally:
            cluster.loop.run(cluster.keep_connections(None))
