"""The clients that have a process of their own. Each reports that it is ready, and is started."""

import asyncio
import multiprocessing
import os
import ssl
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

import uvloop

import dengine
from dengine._server.route_table import CLIENT, ETCD
from tests.campaigns.operations.bursts import senders
from tests.campaigns.operations.bursts.table import SOCKET, Burst, text

FILLERS = 500
AHEAD = 16  # requests of a connection, so that the speed of its process does not matter
LOCKS = 1000
LARGE_READS = 200  # in flight, on the socket of the locks' holder
PAUSE_S = 0.1
COUNT = {"then": [{"count": {"prefix": "leased/"}}]}
CHEAP = {
    CLIENT: [
        Burst(CLIENT, "GET", lambda d, n: ("/kv?prefix=docs/000", None)),
        Burst(CLIENT, "POST", lambda d, n: ("/txn", COUNT)),
        Burst(CLIENT, "GET", lambda d, n: ("/kv/docs/0000", None)),
    ],
    ETCD: [Burst(ETCD, "POST", lambda d, n: ("/v3/kv/range", {"key": text("docs/0000")}))],
    SOCKET: [Burst(SOCKET, "scan", lambda d, n: ("scan", [[b"docs/000", b"", b"", None, False]]))],
}


@contextmanager
def running(client: Callable[..., Awaitable[None]], *arguments: object) -> Iterator[Connection]:
    """Yield the pipe to a process that runs `client(pipe, *arguments)`."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=main, args=(client, theirs, *arguments))
    process.start()
    theirs.close()
    try:
        ours.recv()
        yield ours
    finally:
        process.kill()
        process.join()
        ours.close()


def main(client: Callable[..., Awaitable[None]], *arguments: object) -> None:
    uvloop.run(client(*arguments))


async def started(parent: Connection) -> None:
    parent.send("ready")
    await asyncio.to_thread(parent.recv)


class Filler(asyncio.Protocol):
    """Sends a request for each response. All of those have about the size of the first."""

    def __init__(self, transport: asyncio.Transport, request: bytes, size: int) -> None:
        self.transport, self.request, self.size = transport, request, size
        self.received = self.responses = 0
        transport.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        count, self.received = divmod(self.received + len(data), self.size)
        self.responses += count
        self.transport.write(self.request * count)


async def fill(parent: Connection, port: str, where: int | Path, ca: Path | None) -> None:
    """Report how many responses there were."""
    tls = None if ca is None else ssl.create_default_context(cafile=ca)
    fillers = []
    for n in range(FILLERS):
        kind = CHEAP[port][n % len(CHEAP[port])]
        sender = await senders.connect(kind, where, tls)
        request = sender.encode(kind, *kind.request(None, n))
        assert await sender.send(request, 0) == "200"
        fillers.append(Filler(sender.transport, request, sender.received))
    await started(parent)
    for each in fillers:
        each.transport.write(each.request * AHEAD)
    await asyncio.to_thread(parent.recv)
    parent.send(sum(each.responses for each in fillers))


async def hold_locks(parent: Connection, address: str, ca: Path | None) -> None:
    """Report how many locks were lost, and the longest renewal. On a socket, also read a lot."""

    async def read() -> None:
        while True:
            with suppress(dengine.errors.UnavailableError):
                await db.txn([], [{"items": {"prefix": "docs/"}}])

    async def hold(name: str, entered: asyncio.Future[None]) -> None:
        async with db.lock(name):  # losing it ends this task
            entered.set_result(None)
            await asyncio.Future()

    db = dengine.AsyncClient(address, ca=ca) if ca else dengine.connect_async(address)
    await db.__aenter__()
    prefix, holders = os.urandom(8).hex(), []  # an earlier run's locks may not have expired yet
    for n in range(LOCKS):
        holders.append(asyncio.create_task(hold(f"{prefix}/{n}", entered := asyncio.Future())))
        await entered
    lease = await db._grant(86400, None)
    await started(parent)
    readers = [asyncio.create_task(read()) for _ in range(LARGE_READS * ("://" not in address))]
    longest = 0.0
    while not parent.poll():
        began = time.monotonic()
        with suppress(dengine.errors.UnavailableError):
            await db._renew([lease], 10)
        longest = max(longest, time.monotonic() - began)
        await asyncio.sleep(PAUSE_S)
    parent.send((sum(each.done() for each in holders), longest))
    await asyncio.wait([*readers, *holders])  # until it is killed
