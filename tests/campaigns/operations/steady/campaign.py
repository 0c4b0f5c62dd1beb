"""Fills one port of a leader with cheap requests, and measures what is left for all others."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import dengine
from dengine._server.route_table import CLIENT, ETCD, HEALTH
from tests.campaigns.operations.bursts import senders, table
from tests.campaigns.operations.bursts.campaign import Target
from tests.campaigns.operations.bursts.table import GRPC, SOCKET, Burst, Data, text
from tests.campaigns.operations.steady import processes

CONNECTIONS = 8  # of one kind
WATCHERS = 800
SETTING = "x" * 2000  # the watched value
LEASES = 1000  # in one renewal
PAUSE_S = 0.1  # between the calls that go on all the while
TIMEOUT_S = 10.0  # after which a call counts as failed
MAX_WAITS_S = {"renewal": 1.0, "health check": 1.0, "new connection": 2.0, "watch event": 2.0}
MIN_BUSY = 0.4  # of a core; the other processes share the cores with the leader
Call = Callable[[], Awaitable[bool]]  # returns whether it succeeded


def keepalives(data: Data, _: int) -> tuple[str, bytes]:
    documents = (json.dumps({"ID": id}) for id in data.leases[:LEASES])
    return "/v3/lease/keepalive", "".join(documents).encode()


CHECK = Burst(HEALTH, "GET /ready", lambda d, n: ("/ready", None))
NO_REPLICA = "GET /replica", "503"  # the right response of a leader
CLOSE = "Connection: close\r\n"
# By the port that is filled.
RENEWALS = {
    CLIENT: Burst(
        CLIENT, "POST, 1,000 renewals", lambda d, n: ("/leases/renew", {"ids": d.leases[:LEASES]})
    ),
    ETCD: Burst(ETCD, "POST, 1,000 renewals", keepalives),
    SOCKET: Burst(SOCKET, "1,000 renewals", lambda d, n: ("renew", [d.leases[:LEASES]])),
}
NEW_CONNECTIONS = {
    CLIENT: Burst(CLIENT, "GET, new connection", lambda d, n: ("/limits", None), headers=CLOSE),
    ETCD: Burst(ETCD, "GET, new connection", lambda d, n: ("/version", None), headers=CLOSE),
    SOCKET: Burst(SOCKET, "new connection", lambda d, n: ("role", []), until_bytes=1),
}
WATCH_SETTING = {"create_request": {"key": text("setting")}}
WATCHES = {
    CLIENT: Burst(CLIENT, "GET, watch events", lambda d, n: ("/watch?key=setting", None)),
    ETCD: Burst(ETCD, "POST, watch events", lambda d, n: ("/v3/watch", WATCH_SETTING)),
    SOCKET: Burst(
        SOCKET, "watch events", lambda d, n: ("watch", [b"setting", None, None, None, None, False])
    ),
}
BESIDE = {HEALTH: CLIENT, GRPC: ETCD}  # ports that are measured while another one is filled


def kinds(port: str) -> list[Burst]:
    """Return the kinds of request to send while `port` is filled."""
    rows = [each for each in table.bursts() if BESIDE.get(each.port, each.port) == port]
    return [*rows, RENEWALS[port], NEW_CONNECTIONS[port], WATCHES[port]]


class Result(NamedTuple):
    rates: dict[str, float]  # by kind
    waits: dict[str, float]  # the longest, of the calls that go on all the while
    failed: Counter[str]  # calls of either sort, locks and elections
    busy: float  # the leader's share of a core

    def failures(self) -> Iterator[str]:
        yield from (f"failed: {count} x {name}" for name, count in (+self.failed).items())

    def delays(self) -> Iterator[str]:
        if self.busy < MIN_BUSY:
            yield f"the leader was only {self.busy:.0%} busy, so this shows nothing"
        for name, limit in MAX_WAITS_S.items():
            if self.waits[name] > limit:
                yield f"a {name} took {self.waits[name]:.1f} s"


class Watcher(senders.Sender):
    """It only counts bytes."""

    def read(self, data: bytes) -> None:
        if self.received + len(data) >= self.wanted:
            self.status = "200"
            self.finish()

    def expect(self, wanted: int, request: bytes = b"") -> asyncio.Future[str]:
        self.wanted = wanted
        return self.send(request, 0)


class Load:
    """The clients of one run, apart from those in `processes`."""

    def __init__(self, cluster: Target, port: str) -> None:
        self.cluster, self.port = cluster, port
        self.leader = cluster.wait_leader()
        self.waits = dict.fromkeys(MAX_WAITS_S, 0.0)
        self.failed = Counter[str]()
        self.changing = asyncio.Lock()

    async def connect(self, kind: Burst) -> senders.Sender:
        where = self.cluster.address(self.leader, kind.port)
        return await senders.connect(kind, where, self.cluster.trust(kind.port))

    @asynccontextmanager
    async def caller(self, kind: Burst, n: int = 0) -> AsyncIterator[Call]:
        """Yield a function that makes one request. It connects again if it has to."""
        sender, request = None, kind.request(self.cluster.data, n)
        encoded = b""

        async def call() -> bool:
            nonlocal sender, encoded
            if sender is None or sender.transport.is_closing():
                sender = await self.connect(kind)
            if not encoded or kind.port == GRPC:
                encoded = sender.encode(kind, *request)
            status = await sender.send(encoded, kind.until_bytes)
            if kind is CHECK:
                return status == "200"
            return status not in ("lost", "503", "504") or (kind.name, status) == NO_REPLICA

        try:
            yield call
        finally:
            if sender is not None:
                sender.transport.abort()

    @asynccontextmanager
    async def watchers(self) -> AsyncIterator[Call]:
        """Yield a function that changes their key, and waits until all have the event."""
        kind, watchers = WATCHES[self.port], []

        async def change() -> bool:
            async with self.changing:
                events = [each.expect(len(SETTING)) for each in watchers]
                await db.put("setting", SETTING)
                return set(await asyncio.gather(*events)) == {"200"}

        async with dengine.AsyncClient(self.cluster.url(), TIMEOUT_S, ca=self.cluster.ca) as db:
            try:
                for _ in range(WATCHERS):
                    sender = await self.connect(kind)
                    watchers.append(watcher := Watcher())
                    watcher.connection_made(sender.transport)
                    sender.transport.set_protocol(watcher)
                    await watcher.expect(1, sender.encode(kind, *kind.request(None, 0)))
                yield change
            finally:
                for each in watchers:
                    each.transport.abort()

    async def attempt(self, name: str, call: Call) -> float:
        """Return how long the call took."""
        began = time.monotonic()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self.failed[name] += not await call()
        except (OSError, dengine.errors.UnavailableError):  # includes TimeoutError
            self.failed[name] += 1
        return time.monotonic() - began

    async def keep_calling(self, name: str, call: Call, pause_s: float) -> None:
        while True:
            self.waits[name] = max(self.waits[name], await self.attempt(name, call))
            await asyncio.sleep(pause_s)

    async def rate(self, name: str, calls: list[Call], seconds: float) -> float:
        """Repeat each call for that long, and return how many ended in a second."""

        async def repeat(call: Call) -> float:
            count = 0
            while not count or time.monotonic() < began + seconds:
                await self.attempt(name, call)
                count += 1
            return count / (time.monotonic() - began)

        began = time.monotonic()
        return sum(await asyncio.gather(*map(repeat, calls)))

    async def measure(self, kind: Burst, change: Call, seconds: float) -> float:
        if kind is WATCHES[self.port]:
            return WATCHERS * await self.rate(kind.title, [change], seconds)
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            calls = [await enter(self.caller(kind, n)) for n in range(CONNECTIONS)]
            return await self.rate(kind.title, calls, seconds)

    async def run(self, chosen: list[Burst], seconds: float, fill: Callable[[], None]) -> dict:
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            change = await enter(self.watchers())
            calls = [
                ("renewal", await enter(self.caller(RENEWALS[self.port])), PAUSE_S),
                ("health check", await enter(self.caller(CHECK)), PAUSE_S),
                ("new connection", await enter(self.caller(NEW_CONNECTIONS[self.port])), PAUSE_S),
                ("watch event", change, 10 * PAUSE_S),
            ]
            fill()
            group = await enter(asyncio.TaskGroup())
            for each in calls:
                stack.callback(group.create_task(self.keep_calling(*each)).cancel)
            return {each.title: await self.measure(each, change, seconds) for each in chosen}


def cpu_seconds(pid: int) -> float:
    """Of its main thread."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def run(cluster: Target, port: str, chosen: list[Burst], seconds: float) -> Result:
    cluster.write_docs()
    load, term = Load(cluster, port), cluster.term()
    node = cluster.nodes[load.leader]
    address = str(node.data) if port == SOCKET else cluster.url()
    start = []
    with (
        processes.running(processes.hold_locks, address, cluster.ca) as holder,
        processes.running(
            processes.fill, port, cluster.address(load.leader, port), cluster.ca
        ) as filler,
        cluster.silence_of(load.leader) as silence,
    ):

        def fill() -> None:
            for each in (holder, filler):
                each.send("start")
            silence[0] = 0
            start.extend((time.monotonic(), cpu_seconds(node.process.pid)))

        rates = cluster.loop.run(load.run(chosen, seconds, fill))
        began, used = start
        filler.send("stop")
        rates[f"{port} cheap requests"] = filler.recv() / (elapsed := time.monotonic() - began)
        busy = (cpu_seconds(node.process.pid) - used) / elapsed
        load.waits["heartbeat"] = silence[0]
        holder.send("stop")
        load.failed["lock"], renewal_s = holder.recv()
        load.waits["renewal"] = max(load.waits["renewal"], renewal_s)
    load.failed["leader, by an election"] = cluster.term() - term
    return Result(rates, load.waits, load.failed, busy)
