"""Requests at a fixed arrival rate, shared equally by eight callers.

Plain HTTP reads and writes single keys. Half of the Python clients' requests are the CALLS instead.
No request waits for an earlier one, and its latency counts from when it was due.
"""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from dengine import AsyncClient, Client, errors
from tests.campaigns.chaos.http import Connection, Response
from tests.campaigns.histories.history import Operation
from tests.campaigns.operations.sick.deployment import Address, url

KEYS = [f"{prefix}/{n}" for prefix in ("watched", "a", "b", "c") for n in range(5)]
WATCHED, QUIET = b"watched/", b"quiet/"
PATIENCE_S = 15.0  # of plain HTTP; longer than a proxy retries
IDLE_S = 5.0  # a connection is dropped after this, well before a proxy closes it
THREADS = 300  # of each blocking client: all its requests of more than 4 s
Send = Callable[["Request"], Awaitable[None]]


def increment(key: str, tx: Any) -> int:
    tx.put(key, str(count := int(tx.get(key, b"0")) + 1))
    return count


async def increment_async(key: str, tx: Any) -> int:
    tx.put(key, str(count := int(await tx.get(key, b"0")) + 1))
    return count


def transact(client: Any, op: Operation) -> Any:
    """Increment a key that nobody else uses, so the result must be 1."""
    function = increment_async if isinstance(client, AsyncClient) else increment
    return client.transact(partial(function, f"once/{op.process}"))


def items(client: Any, op: Operation) -> Any:
    found = client.items(op.key[:-1])
    return found if isinstance(client, AsyncClient) else list(found)


# Each returns a result or an awaitable. The reads cover the siblings of the operation's key.
CALLS: dict[str, Callable[[Any, Operation], Any]] = {
    "get_many": lambda client, op: client.get_many(siblings(op.key)),
    "items": items,
    "add": lambda client, op: client.add("counter"),
    "transact": transact,
}


def siblings(key: str) -> list[str]:
    return [each for each in KEYS if each[:-1] == key[:-1]]


class StatusError(Exception):
    """An HTTP error. `code` is from a node's response, and empty if the proxy wrote its own."""

    def __init__(self, response: Response) -> None:
        self.status = response.status
        is_json = "json" in response.headers.get("content-type", "")
        self.code = json.loads(response.body).get("code", "") if is_json else ""
        super().__init__(f"{self.status} {self.code or 'from the proxy'}")


@dataclass(slots=True)
class Request:
    caller: str
    due: float  # on the monotonic clock, like all times of this campaign
    op: Operation
    error: Exception | None = None
    call: str = ""  # one of CALLS, for which `op` has only the key, the times and the outcome
    result: Any = None  # of that call

    @property
    def ended(self) -> float:
        return self.op.end / 1e9

    @property
    def seconds(self) -> float:
        return self.ended - self.due


class PlainHttp:
    """A caller that keeps connections open and never retries."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.idle: list[tuple[float, Connection]] = []

    async def request(self, method: str, key: str, body: bytes = b"") -> Response:
        """Return a successful response. Raise StatusError or OSError."""
        if self.idle and time.monotonic() - self.idle[-1][0] > IDLE_S:
            self.close()
        connection = self.idle.pop()[1] if self.idle else Connection(*self.address)
        response = await connection.request(method, f"/kv/{key}", body, within_s=PATIENCE_S)
        self.idle.append((time.monotonic(), connection))
        if response.status != 200:
            raise StatusError(response)
        return response

    async def send(self, request: Request) -> None:
        op = request.op
        response = await self.request(op.kind.upper(), op.key, (op.value or "").encode())
        op.revision = int(response.headers["dengine-revision"])
        if op.kind == "get":
            op.value = json.loads(response.body)["value"]
            op.mod = int(response.headers["etag"].strip('"'))

    def close(self) -> None:
        while self.idle:
            self.idle.pop()[1].close()


class Traffic:
    """The requests of one cell. `nodes` are URLs, in the order in which the clients try them."""

    def __init__(self, nodes: list[str], proxies: dict[str, Address], rate: int) -> None:
        self.nodes, self.proxies, self.rate = nodes, proxies, rate
        self.requests: list[Request] = []
        self.other_writes: list[Operation] = []
        self.lag = 0.0  # how late a request was started at worst: a stall of the machine

    def create(self, keys: list[str]) -> None:
        with Client(self.nodes) as client:
            for key in keys:
                op = Operation(
                    process=0,
                    kind="put",
                    key=key,
                    value=f"first {key}",
                    outcome="ok",
                    start=time.monotonic_ns(),
                    end=0,
                )
                op.revision = client.put(key, f"first {key}")
                op.end = time.monotonic_ns()
                self.other_writes.append(op)

    def history(self) -> list[Operation]:
        return [*self.other_writes, *(request.op for request in self.requests if not request.call)]

    async def run(self, stopping: threading.Event) -> None:
        """Send requests until `stopping` is set, and then wait for their responses."""
        async with AsyncExitStack() as stack:
            callers = list((await self.open_callers(stack)).items())
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            rng, begun = Random(1), time.monotonic()
            while not stopping.is_set():
                n = len(self.requests)
                due = begun + n / self.rate
                if (early := due - time.monotonic()) > 0:
                    await asyncio.sleep(early)
                self.lag = max(self.lag, time.monotonic() - due)
                op = Operation(
                    process=n + 1,
                    kind="get",
                    policy="lease",
                    key=rng.choice(KEYS),
                    outcome="ok",
                    start=0,
                    end=0,
                )
                caller, send = callers[n % len(callers)]
                self.requests.append(request := Request(caller, due, op))
                if "Client" in caller and rng.random() < 0.5:
                    request.call = rng.choice([*CALLS])
                elif rng.random() < 0.5:
                    op.kind, op.policy, op.value = "put", "", f"value {n}"
                tasks.create_task(perform(request, send))

    async def open_callers(self, stack: AsyncExitStack) -> dict[str, Send]:
        callers: dict[str, Send] = {}
        for name, address in self.proxies.items():
            http = PlainHttp(address)
            stack.callback(http.close)
            callers[f"HTTP, {name}"] = http.send
        ways = {"direct": self.nodes} | {name: [url(at)] for name, at in self.proxies.items()}
        for way, urls in ways.items():
            callers[f"Client, {way}"] = partial(
                asyncio.get_running_loop().run_in_executor,
                stack.enter_context(started_threads()),
                send_blocking,
                stack.enter_context(Client(urls)),
            )
            callers[f"AsyncClient, {way}"] = partial(
                send_async, await stack.enter_async_context(AsyncClient(urls))
            )
        return callers


def started_threads() -> ThreadPoolExecutor:
    """Start all threads in advance, since each start would hold up the event loop."""
    pool, done = ThreadPoolExecutor(THREADS), threading.Event()
    for _ in range(THREADS):
        pool.submit(done.wait)
    done.set()
    return pool


async def perform(request: Request, send: Send) -> None:
    op = request.op
    op.start = time.monotonic_ns()
    try:
        await send(request)
    except (errors.Error, StatusError, OSError) as error:
        request.error = error.with_traceback(None)
        op.outcome = "refused" if isinstance(error, errors.NotProposedError) else "unknown"
    op.end = time.monotonic_ns()


def send_blocking(client: Client, request: Request) -> None:
    record(request, start(client, request))


async def send_async(client: AsyncClient, request: Request) -> None:
    record(request, await start(client, request))


def start(client: Client | AsyncClient, request: Request) -> Any:
    op = request.op
    if request.call:
        return CALLS[request.call](client, op)
    return client.entry(op.key) if op.kind == "get" else client.put(op.key, op.value)


def record(request: Request, result: Any) -> None:
    op = request.op
    if request.call:
        request.result = result
    elif result is None:
        raise errors.Error(f"the key {op.key} is missing, although it was never deleted")
    elif isinstance(result, int):
        op.revision = result
    else:
        op.value, op.mod, op.revision = result.value.decode(), result.mod_revision, result.revision
