"""Records a history of concurrent HTTP operations on a cluster, for the consistency checkers.

    python -m tests.campaigns.histories.history_client --node 1=127.0.0.1:8081 \\
        --node 2=127.0.0.1:8082 --out history.ndjson --seconds 30

Closed-loop sessions send reads of every consistency level to every node, puts of unique values,
compare-and-swap with If-Match, and deletes. A few operations are abandoned almost at once, and the
rest time out after 100 to 200 ms. An abandoned write is recorded with an unknown outcome. An
operation is retried, on a random node, only where that is safe. The recorder knows only the nodes'
addresses, and nothing about injected faults.

One core of Python limits it to about 15,000 operations per second.
"""

import argparse
import asyncio
import random
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import uvloop

from tests.campaigns.histories.history import ANY, Operation, Writer

TIMEOUT_NS = (100_000_000, 200_000_000)
ABANDON_SHARE = 0.02  # of operations are abandoned early, so that some outcomes are unknown
ABANDON_S = 0.002
SWEEP_S = 0.005  # how often timeouts are checked
PAUSE_S = (0.02, 0.05)  # after a refused connection
CONNECT_S = 1.0
STALL_S = 60.0  # the recording ends after this long without a response
PROBE_S = 10.0  # timeout for reading the initial revision
KEY_OPERATIONS = 1000  # per key, which is as many as the linearizability search can handle
KEY_CLIENTS = 10  # sessions that share a key
RETRIES = 3
POLICIES = ("linearizable", "lease", "eventual")
KINDS, WEIGHTS = ("get", "put", "cas", "delete"), (55, 25, 14, 6)
Endpoints = Mapping[int, tuple[str, int]]  # node -> host, port


@dataclass
class Totals:
    """Counts of a recording. An unexpected response is a bug in the server or in this client."""

    operations: int = 0
    seconds: float = 0.0
    outcomes: Counter[str] = field(default_factory=Counter)  # "put unknown" -> count
    unexpected: list[str] = field(default_factory=list)
    stalled: bool = False

    def of(self, outcome: str) -> int:
        return sum(n for name, n in self.outcomes.items() if name.endswith(" " + outcome))

    @property
    def unknown_fraction(self) -> float:
        return self.of("unknown") / max(1, self.operations)

    def __str__(self) -> str:
        return (
            f"{self.operations:,} operations in {self.seconds:.1f} s "
            f"({self.operations / max(self.seconds, 1e-9):,.0f}/s), {self.unknown_fraction:.2%} "
            f"unknown, {self.of('refused')} refused, {len(self.unexpected)} unexpected"
            + (", STALLED" if self.stalled else "")
        )


@dataclass
class Key:
    """A key in use. It gets a new name after KEY_OPERATIONS operations."""

    group: str
    generation: int = 0
    used: int = 0
    mod: int = 0  # the last mod_revision seen

    @property
    def name(self) -> str:
        return f"{self.group}.{self.generation}"

    def take(self) -> str:
        if self.used == KEY_OPERATIONS:
            self.generation, self.used, self.mod = self.generation + 1, 0, 0
        self.used += 1
        return self.name


# ---------------------------------------------------------------- requests and responses
CONDITIONS = {0: "If-None-Match: *\r\n", ANY: "If-Match: *\r\n"}


def encode_request(op: Operation) -> bytes:
    """Encode an operation. Puts and swaps use PUT with a raw body. Keys and values are ASCII."""
    if op.kind == "get":
        return f"GET /kv/{op.key}?consistency={op.policy} HTTP/1.1\r\nHost: h\r\n\r\n".encode()
    condition = ""
    if op.expect is not None:
        condition = CONDITIONS.get(op.expect) or f'If-Match: "{op.expect}"\r\n'
    method, body = ("DELETE", "") if op.kind == "delete" else ("PUT", op.value or "")
    return (
        f"{method} /kv/{op.key} HTTP/1.1\r\nHost: h\r\n{condition}"
        f"Content-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


def number(data: bytes, before: bytes) -> int:
    """Return the decimal number that follows `before`, or 0 if there is none."""
    at = data.find(before)
    if at < 0:
        return 0
    end = at = at + len(before)
    while data[end : end + 1].isdigit():
        end += 1
    return int(data[at:end] or 0)


def is_complete(data: bytes) -> bool:
    end = data.find(b"\r\n\r\n")
    return end >= 0 and len(data) >= end + 4 + number(data[:end], b"Content-Length: ")


def parse_response(op: Operation, data: bytes) -> bool:
    """Store the response's result in `op`. Return False if the response is unexpected."""
    status = data[9:12]
    op.outcome = "unknown"
    if status == b"200":
        op.outcome = "ok"
        op.revision = number(data, b"Dengine-Revision: ")
        if op.kind == "get":
            op.mod = number(data, b'ETag: "')
            at = data.find(b'{"value":"')
            op.value = data[at + 10 : -2].decode()
            return at > 0 and op.mod > 0
        if op.kind == "delete" and data.endswith(b'"deleted":0}'):
            op.outcome = "missing"
        return op.revision > 0 or op.outcome == "missing"
    if status == b"404" and op.kind == "get":
        op.outcome, op.revision = "missing", number(data, b"Dengine-Revision: ")
        return b'"key_not_found"' in data
    if status == b"412" and op.expect is not None:
        op.outcome, op.mod = "conflict", number(data, b'"revision":')
        return True
    if status == b"503":
        if op.kind == "get" or b'"not_proposed"' in data or b'"too_many_connections"' in data:
            op.outcome = "refused"
        return True  # a stopping node may have proposed the write
    if status == b"507":  # disk full: the write was not proposed
        op.outcome = "refused"
        return True
    return status == b"504"


# ---------------------------------------------------------------- connections and sessions
class Link(asyncio.Protocol):
    """A session's connection to one node, with at most one request in flight."""

    def __init__(self, session: "Session", node: int) -> None:
        self.session, self.node = session, node
        self.pending = b""
        self.op: Operation | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.life = self.session.recorder.life(self.node)

    def send(self, op: Operation) -> None:
        self.op = op
        op.life = self.life
        data = encode_request(op)
        op.start = time.monotonic_ns()
        self.transport.write(data)

    def data_received(self, data: bytes) -> None:
        now = time.monotonic_ns()
        if self.op is None:
            return  # the operation was abandoned
        if self.pending:
            data = self.pending + data
        if not is_complete(data):
            self.pending = data
            return
        self.pending = b""
        op, self.op = self.op, None
        op.end = now
        if b"\r\nConnection: close\r\n" in data:
            self.session.drop(self)
        self.session.on_response(op, data)

    def connection_lost(self, error: Exception | None) -> None:
        self.session.drop(self)
        op, self.op = self.op, None
        if op is not None:
            self.session.record_unknown(op)


class Session:
    """A client with one operation at a time. It takes a new process ID after an unknown outcome."""

    def __init__(self, recorder: "Recorder", process: int, keys: Sequence[Key]) -> None:
        self.recorder, self.process, self.keys = recorder, process, keys
        self.rng = random.Random(f"{recorder.seed}-{process}")
        self.links: dict[int, Link] = {}
        self.link: Link | None = None  # the connection with an operation in flight
        self.deadline = 0
        self.key = keys[0]
        self.to_retry: Operation | None = None
        self.retries = 0
        self.connecting: asyncio.Task[None] | None = None

    def start_next(self) -> None:
        """Start the next operation, or stop if the recording has finished."""
        if self.recorder.finished:
            self.stop()
            self.recorder.session_ended()
            return
        node = self.rng.choice(self.recorder.nodes)
        link = self.links.get(node)
        if link is None:
            self.connecting = asyncio.get_running_loop().create_task(self.connect(node))
        else:
            self.send(link)

    def stop(self) -> None:
        """End the recording and close the connections."""
        self.recorder.finished = True
        for link in self.links.values():
            link.op = None
            link.transport.abort()

    async def connect(self, node: int) -> None:
        loop = asyncio.get_running_loop()
        host, port = self.recorder.endpoints[node]
        try:
            async with asyncio.timeout(CONNECT_S):
                _, link = await loop.create_connection(lambda: Link(self, node), host, port)
        except OSError:  # includes TimeoutError
            loop.call_later(self.rng.uniform(*PAUSE_S), self.start_next)
            return
        self.links[node] = link
        if self.recorder.finished:
            self.start_next()
        else:
            self.send(link)

    def send(self, link: Link) -> None:
        op = self.next_operation()
        op.node = link.node
        self.link = link
        if link.transport.is_closing():  # connection_lost has not been called yet
            self.drop(link)
            self.to_retry = op
            asyncio.get_running_loop().call_soon(self.start_next)
            return
        link.send(op)
        self.deadline = op.start + self.rng.randint(*TIMEOUT_NS)
        if self.rng.random() < ABANDON_SHARE:
            asyncio.get_running_loop().call_later(self.rng.uniform(0, ABANDON_S), self.abandon, op)

    def next_operation(self) -> Operation:
        rng, previous = self.rng, self.to_retry
        self.to_retry = None
        op = Operation(process=self.process, kind="get", key="", start=0, end=0, outcome="unknown")
        if previous is not None:
            op.kind, op.key, op.policy, op.expect = (
                previous.kind,
                previous.key,
                previous.policy,
                previous.expect,
            )
        else:
            self.key = rng.choice(self.keys)
            op.key = self.key.take()
            op.kind = cast(Any, rng.choices(KINDS, WEIGHTS)[0])
            if op.kind == "get":
                op.policy = rng.choice(self.recorder.policies)
            elif op.kind == "cas":
                op.expect = rng.choices((self.key.mod, 0, ANY), (80, 12, 8))[0]
            elif op.kind == "delete" and self.key.mod and rng.random() < 0.3:
                op.expect = self.key.mod
        if op.kind in ("put", "cas"):
            op.value = self.recorder.new_value()
        return op

    def on_response(self, op: Operation, data: bytes) -> None:
        if not parse_response(op, data):
            op.outcome, op.revision, op.mod = "unknown", 0, 0
            self.recorder.totals.unexpected.append(f"{op.kind}: {data[:300]!r}")
        has_revision = op.mod or (op.kind != "get" and op.outcome == "ok")
        if has_revision and op.key == self.key.name:
            self.key.mod = 0 if op.kind == "delete" else op.mod or op.revision
        self.finish(op)

    def abandon(self, op: Operation) -> None:
        """Abort the operation's connection if the operation is still in flight."""
        link = self.link
        if link is not None and link.op is op:
            link.op = None
            self.drop(link)
            link.transport.abort()
            self.record_unknown(op)

    def record_unknown(self, op: Operation) -> None:
        op.end = time.monotonic_ns()
        op.outcome = "unknown"
        self.finish(op)

    def finish(self, op: Operation) -> None:
        self.link = None
        if op.outcome == "unknown":
            self.process = self.recorder.new_process()
        safe = op.outcome == "refused" or (op.kind == "get" and op.outcome == "unknown")
        self.retries = self.retries + 1 if safe else 0
        key_has_capacity = op.key == self.key.name and self.key.used < KEY_OPERATIONS
        if safe and self.retries <= RETRIES and key_has_capacity:
            self.key.used += 1
            self.to_retry = op
        self.recorder.add(op)
        if op.outcome == "refused":  # no leader: back off
            asyncio.get_running_loop().call_later(self.rng.uniform(*PAUSE_S), self.start_next)
        else:
            self.start_next()

    def drop(self, link: Link) -> None:
        if self.links.get(link.node) is link:
            del self.links[link.node]


class Recorder:
    """The state that all sessions share: keys, process IDs, the output and the stop condition."""

    def __init__(
        self,
        endpoints: Endpoints,
        writer: Writer,
        seed: int,
        policies: Sequence[str],
        lives: Mapping[int, int] | None,
    ) -> None:
        self.endpoints, self.writer, self.seed, self.lives = endpoints, writer, seed, lives
        self.nodes = sorted(endpoints)
        self.policies = cast(Any, list(policies))
        self.totals = Totals()
        self.finished = False
        self.values = self.links = 0
        self.operations: int | None = None
        self.last_response = time.monotonic()

    async def run(
        self, clients: int, keys: int, seconds: float | None, operations: int | None
    ) -> Totals:
        groups = -(-clients // KEY_CLIENTS)
        each = max(1, keys // groups)
        shared = [[Key(f"h{self.seed}-{g}-{k}") for k in range(each)] for g in range(groups)]
        self.operations, self.processes, self.running = operations, clients, clients
        started = self.last_response = time.monotonic()
        self.end = asyncio.get_running_loop().create_future()
        sessions = [Session(self, i, shared[i // KEY_CLIENTS]) for i in range(clients)]
        for session in sessions:
            session.start_next()
        try:
            await self.until_end(sessions, started, seconds)
        finally:
            for session in sessions:
                session.stop()
        self.totals.seconds = time.monotonic() - started
        return self.totals

    async def until_end(
        self, sessions: Sequence[Session], started: float, seconds: float | None
    ) -> None:
        while not self.end.done():
            await asyncio.wait([self.end], timeout=SWEEP_S)
            now = time.monotonic()
            self.totals.stalled = now - self.last_response > STALL_S
            if self.totals.stalled or (seconds is not None and now - started >= seconds):
                self.finished = True
            for session in sessions:
                if session.link is not None and session.deadline < now * 1e9:
                    op = session.link.op
                    if op is not None:
                        session.abandon(op)

    def life(self, node: int) -> int:
        """Return the node's incarnation. Without `lives`, each connection counts as a new one."""
        self.links += 1
        return self.links if self.lives is None else self.lives[node]

    def new_value(self) -> str:
        self.values += 1
        return f"v{self.values}"

    def new_process(self) -> int:
        self.processes += 1
        return self.processes - 1

    def add(self, op: Operation) -> None:
        self.writer.add(op)
        self.totals.operations += 1
        self.totals.outcomes[f"{op.kind} {op.outcome}"] += 1
        if op.outcome != "unknown":
            self.last_response = time.monotonic()
        if self.operations is not None and self.totals.operations >= self.operations:
            self.finished = True

    def session_ended(self) -> None:
        self.running -= 1
        if not self.running and not self.end.done():
            self.end.set_result(None)


async def current_revision(endpoints: Endpoints) -> int | None:
    """Return the store's revision from a linearizable read of a missing key, or None on timeout."""
    op = Operation(
        process=0,
        kind="get",
        key="no-such-key",
        policy="linearizable",
        start=0,
        end=0,
        outcome="unknown",
    )
    deadline = time.monotonic() + PROBE_S
    while time.monotonic() < deadline:
        for host, port in endpoints.values():
            try:
                async with asyncio.timeout(CONNECT_S):
                    reader, writer = await asyncio.open_connection(host, port)
                    writer.write(encode_request(op))
                    data = b""
                    while not is_complete(data) and (more := await reader.read(65536)):
                        data += more
                    writer.transport.abort()
            except OSError:
                continue
            if parse_response(op, data) and op.outcome == "missing":
                return op.revision
        await asyncio.sleep(PAUSE_S[1])
    return None


async def record(
    endpoints: Endpoints,
    path: Path,
    *,
    seconds: float | None = None,
    operations: int | None = None,
    clients: int = 20,
    seed: int = 1,
    keys: int = 8,
    policies: Sequence[str] = POLICIES,
    lives: Mapping[int, int] | None = None,
    alone: bool = False,
    started: Callable[[Recorder], object] = lambda _: None,
) -> Totals:
    """Record a history until `seconds` have passed or `operations` are recorded.

    `keys` is the number of keys in use at a time. Their names contain `seed`, so two recordings of
    one cluster need different seeds. `lives[node]` is the node's incarnation, read on each connect.
    Increment it before restarting the node, which allows stricter checks. Set `alone` if there are
    no other writers and no earlier writes in flight: every revision must then be in this history.
    `started` receives the recorder, whose `totals` grow and whose `finished` can be set.
    """
    if seconds is None and operations is None:
        raise ValueError("either seconds or operations is required")
    base = await current_revision(endpoints) if alone else None
    with Writer(path, base, seed=seed, clients=clients, keys=keys, nodes=sorted(endpoints)) as out:
        recorder = Recorder(endpoints, out, seed, policies, lives)
        started(recorder)
        return await recorder.run(clients, keys, seconds, operations)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    add = parser.add_argument
    add("--node", action="append", required=True, metavar="ID=HOST:PORT")
    add("--out", type=Path, required=True)
    add("--seconds", type=float)
    add("--operations", type=int)
    add("--clients", type=int, default=20)
    add("--keys", type=int, default=8)
    add("--seed", type=int, default=1)
    options = parser.parse_args()
    if options.seconds is None and options.operations is None:
        parser.error("either --seconds or --operations is required")
    endpoints = {}
    for node in options.node:
        name, _, address = node.partition("=")
        host, _, port = address.rpartition(":")
        endpoints[int(name)] = host, int(port)
    totals = uvloop.run(
        record(
            endpoints,
            options.out,
            seconds=options.seconds,
            operations=options.operations,
            clients=options.clients,
            seed=options.seed,
            keys=options.keys,
        )
    )
    print(totals)
    for text in totals.unexpected[:5]:
        print("unexpected:", text)


if __name__ == "__main__":
    main()
