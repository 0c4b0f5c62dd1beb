"""The gate through which all work for clients passes, on every port.

A port calls `begin` and `Work.turn` for each request, so every handler starts in its turn. A
handler then gets its data from `read`, `scan`, `evaluate` or `commit`. These do the steps of costly
work in their order:

1. Pin the revision, so that the wait changes nothing about the result.
2. Estimate the size.
3. Wait for a turn; see _core/calls/pacing.pyx. Small work never waits behind large work, and
   renewals and health checks behind neither. Within a queue, the paths take turns.
4. Check the token again.
5. Reserve memory for the response; see memory.py.
6. Log who has sent a costly request; see incidents.py. The port does that, as only it learns the
   sizes of the request and the response.

Steps 4 and 5 start a request again, by CallerChanged and NoRoom, unless it has had its effect.
Work that takes longer than one turn calls `step` between its parts.

With one queue for all work, cheap requests would use up its time, and renewals would wait until
their leases had expired. There are no quotas, which would need a table of clients and refuse
legitimate requests. The log names costly clients instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary

from dengine._core.calls.pacing import SMALL_BYTES, TINY_BYTES, Queue
from dengine._core.calls.writes import TxnResult, Write
from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._core.store import txn
from dengine._core.store.scan import Part, Scan
from dengine._server import node_api
from dengine._server.gate import incidents
from dengine._server.gate.memory import Hold
from dengine._server.lease_permissions import restricted

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.calls.history import Row
    from dengine._core.store.kv import Pin
    from dengine._model.types import Consistency

T = TypeVar("T")
# These are the garbage collector's thresholds in a process that runs a node. The first is high
# because one change may wake 10,000 watches, which all allocate objects. It is no higher because a
# collection takes up to a microsecond per object, during which a leader sends no heartbeat.
GC_THRESHOLDS = 25_000, 3, 20
ROWS = Part.ROWS  # looking up a member of an enum is slow
SMALL, LARGE = SMALL_BYTES, SMALL_BYTES + 1  # for work whose size is known only by its kind
# Lease renewals and health checks have queues of their own, whatever their size. They are
# recognized by their path, on any port.
RENEWALS = (
    "/leases/renew",
    "/v3/lease/keepalive",
    "/v3beta/lease/keepalive",
    "/etcdserverpb.Lease/LeaseKeepAlive",
)
CHECKS = ("/primary", "/replica", "/ready", "/health", "/grpc.health.v1.Health/Check")


class CallerChanged(Exception):
    """The request must be admitted again. It has had no effect."""


class Queues:
    """The queues of one node."""

    def __init__(self) -> None:
        self.small, self.renewals, self.checks = Queue(), Queue(), Queue()
        self.large = Queue(share_s=0.01)
        self.by_size = self.small, self.large
        self.by_path = dict.fromkeys(RENEWALS, (self.renewals,) * 2)
        self.by_path |= dict.fromkeys(CHECKS, (self.checks,) * 2)


class Work(Hold):
    """One request at the gate, with the memory of its response."""

    # A stream's response has begun, so it cannot be admitted again. The port ends it if its token
    # changes.
    is_stream = False
    caller = UNRESTRICTED  # as admitted
    current_caller: Callable[[], Caller]  # set whenever `caller` is restricted

    def __init__(self, path: str = "") -> None:
        queues = node_queues()
        self.path = path
        self.small, self.large = queues.by_path.get(path, queues.by_size)

    def turn(self, size: int) -> asyncio.Future[None] | None:
        """Return the turn that work on `size` bytes must wait for, if any."""
        return (self.large if size > SMALL_BYTES else self.small).turn(self.path)

    def watch_caller(self, caller: Caller, current_caller: Callable[[], Caller]) -> None:
        self.caller, self.current_caller = caller, current_caller

    def check_caller(self) -> None:
        if self.caller is UNRESTRICTED or self.is_final or self.is_stream:
            return
        if not self.caller.equals(self.current_caller()):
            raise CallerChanged


queues_by_loop: WeakKeyDictionary[asyncio.AbstractEventLoop, Queues] = WeakKeyDictionary()
work_of_task: ContextVar[Work] = ContextVar("work")
current = work_of_task.get


def node_queues() -> Queues:
    """Return the queues of the node whose ports this event loop serves."""
    loop = asyncio.get_running_loop()
    return queues_by_loop.get(loop) or queues_by_loop.setdefault(loop, Queues())


def begin(request: incidents.Request, path: str) -> Work:
    """Make this the request of the current task."""
    incidents.current.set(request)
    work_of_task.set(work := Work(path))
    return work


async def read(
    engine: LocalEngine, consistency: Consistency | None, size_of: Callable[[Pin], int]
) -> Pin:
    """Return a view of the store, from which the caller may read about `size_of(view)` bytes."""
    pin = await node_api.pin(engine, consistency)
    await admit(size_of(pin))
    return pin


async def scan(
    engine: LocalEngine, consistency: Consistency | None, scan_of: Callable[[Pin], Scan[T]]
) -> tuple[Pin, Scan[T]]:
    """Like `read`, for a range or a single key."""
    pin = await node_api.pin(engine, consistency)
    await admit((found := scan_of(pin)).size())
    return pin, found


def row(
    engine: LocalEngine, consistency: Consistency | None, key: bytes
) -> Awaitable[tuple[Pin, Scan[Row]]]:
    return scan(engine, consistency, lambda pin: pin.scan(b"", key, key + b"\0", part=ROWS))


async def evaluate(engine: LocalEngine, consistency: Consistency, command: bytes) -> TxnResult:
    """Run a read-only transaction. It reads the store as it is in its turn, which is no older."""
    await read(engine, consistency, lambda _: node_api.estimate_results(engine, command))
    current().is_final = True
    return node_api.evaluate(engine, command)


async def commit(engine: LocalEngine, caller: Caller, command: bytes) -> TxnResult:
    """Commit a transaction. It waits for a turn only afterwards, as its deadline was checked."""
    if caller is not UNRESTRICTED:
        command = await restricted(engine, caller, command)
    work = current()
    work.check_caller()
    work.reserve(node_api.estimate_results(engine, command))
    result: TxnResult = await node_api.commit(engine, Write(command, work.keep_txn))
    if (size := txn.results_size(result.results)) > TINY_BYTES:
        await admit(size)
    return result


async def admit(size: int) -> None:
    """Wait until the current request may work on about `size` bytes."""
    work = current()
    if size > TINY_BYTES and (turn := work.turn(size)) is not None:
        await turn
    if work.caller is not UNRESTRICTED:
        work.check_caller()
    # A stream reserves no memory here, because it waits for room before each of its responses.
    if size > work.uncounted and not work.is_stream:
        work.reserve(size)


async def step(size: int = LARGE) -> None:
    """Let other work run before the next part of a long one, which has about `size` bytes."""
    work = current()
    if size > TINY_BYTES:
        await (work.large if size > SMALL_BYTES else work.small).next_turn(work.path)
    else:
        await asyncio.sleep(0)
    work.check_caller()
