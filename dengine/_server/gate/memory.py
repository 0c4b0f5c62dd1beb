"""The bound on the memory that a node holds for responses, over all its ports.

A request that can be repeated reserves memory for its response. If other responses have half of
the bound, it frees what it has built, waits for its turn and starts again. Streams cannot do that:
they use the other half too, and pause before their next message while the bound is reached. Either
limit can be exceeded by one response, so every response is served eventually. Small responses never
wait; the limits on connections and calls bound them.

A transaction reserves an estimate before it is proposed, since its maximum would allow only four at
a time. If its results are larger while the bound is reached, it is applied and loses them, like a
retry. Temporary copies during encoding are not counted.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary

from dengine._core.calls.pacing import BUFFERED_BYTES
from dengine._core.store.txn import results_size
from dengine._model.outcomes import failure

if TYPE_CHECKING:
    from dengine._core.calls.writes import TxnResult
    from dengine._model.node_status import CoreStatus

MAX_BYTES = 256 << 20
CHECK_S = 0.01  # between checks for room, while anything waits for it
WAKES = 256  # streams resumed per check
# A pin may keep this many bytes of replaced values even if memory is full.
FEW_OLD_BYTES = 1 << 20
T = TypeVar("T")


class ResponseMemory:
    """The account of one node."""

    def __init__(self) -> None:
        self.held = 0  # bytes, in all holds
        self.buffered: Callable[[], int] = int  # further bytes, which gRPC streams count themselves
        self.requests: OrderedDict[asyncio.Future[None], tuple[Hold, int]] = OrderedDict()
        self.streams: dict[asyncio.Future[None], int] = {}  # paused, with the bytes they hold
        self.objects: WeakValueDictionary[int, Hold] = WeakValueDictionary()
        self.scheduled = False
        self.pins = Pins()

    @property
    def used(self) -> int:
        return self.held + self.buffered()

    def is_full(self) -> bool:
        return self.held + self.buffered() >= MAX_BYTES

    def is_scarce(self) -> bool:
        """Return whether requests must wait, so that a stream that is not read holds them up."""
        return self.held + self.buffered() >= MAX_BYTES // 2

    def share(self, address: int, size: int) -> Hold:
        """Return the one hold for an object that several responses may send."""
        hold = self.objects.setdefault(address, Hold())
        hold.set(size)
        return hold

    async def room(self, own: int = 0) -> None:
        """Wait until a stream that holds `own` bytes may produce its next message."""
        while self.used - own >= MAX_BYTES:
            await self.wait_in(self.streams, own)

    async def wait_in(self, queue: dict[asyncio.Future[None], T], entry: T) -> None:
        waiter = asyncio.get_running_loop().create_future()
        queue[waiter] = entry
        self.schedule()
        try:
            await waiter
        finally:
            queue.pop(waiter, None)

    def schedule(self) -> None:
        if not self.scheduled and (self.requests or self.streams):
            self.scheduled = True
            asyncio.get_running_loop().call_later(CHECK_S, self.check)

    def check(self) -> None:
        """Resume the requests and streams that there is room for, oldest first."""
        self.scheduled = False
        while self.requests and self.used < MAX_BYTES // 2:
            waiter, (hold, size) = self.requests.popitem(last=False)
            if not waiter.done():
                hold.set(size)
                waiter.set_result(None)
        excess = self.used - MAX_BYTES
        for waiter in islice((each for each, own in self.streams.items() if own > excess), WAKES):
            if not waiter.done():
                waiter.set_result(None)
        self.schedule()


class Pins:
    """The responses that keep a pin for as long as their clients take to read.

    Each pin can come to hold a whole old copy of the store. Only the newest one's share still
    grows, so it is enough to limit their total whenever one is added.
    """

    def __init__(self) -> None:
        self.status: Callable[[], CoreStatus] | None = None  # the node's, once it serves
        # For each open response, this holds the bytes replaced and stored when it began. The key is
        # the function that ends the response.
        self.open: dict[Callable[[], object], tuple[int, int]] = {}

    def add(self, end: Callable[[], object]) -> None:
        """End the oldest responses if they hold more than one copy of the store and MAX_BYTES."""
        status = self.status() if self.status else None
        later, size = replaced_and_stored(status) if status else (0, 0)
        self.open[end] = later, size
        room = MAX_BYTES + max(stored for _, stored in self.open.values())
        for each, (replaced, stored) in [*reversed(self.open.items())]:
            room -= min(max(later - replaced, 0), stored)
            later = replaced
            if room < 0:
                self.discard(each)
                each()

    def discard(self, end: Callable[[], object]) -> None:
        self.open.pop(end, None)

    def holds_up_writes(self, end: Callable[[], object]) -> bool:
        """Return whether the node's memory is full, and ending this response may free some."""
        status = self.status() if self.status else None
        if not status or not status["memory_full"]:
            return False
        replaced_now, _ = replaced_and_stored(status)
        replaced_before, _ = self.open[end]
        return replaced_now - replaced_before > FEW_OLD_BYTES


def replaced_and_stored(status: CoreStatus) -> tuple[int, int]:
    """Whatever was written to the log and is not stored counts as replaced."""
    return status["counters"]["log_bytes_written"] - status["data_bytes"], status["data_bytes"]


accounts: WeakKeyDictionary[asyncio.AbstractEventLoop, ResponseMemory] = WeakKeyDictionary()


def response_memory() -> ResponseMemory:
    """Return the account of the node whose ports this event loop serves."""
    loop = asyncio.get_running_loop()
    return accounts.get(loop) or accounts.setdefault(loop, ResponseMemory())


class NoRoom(Exception):
    """The request must be repeated once it has `size` bytes; see `Hold.run`."""

    def __init__(self, size: int) -> None:
        self.size = size


class Hold:
    """The memory of one response. It is released with the last reference at the latest."""

    size = 0
    uncounted = BUFFERED_BYTES  # a response up to this size is not counted
    is_final = False  # the request has had its effect, and cannot be repeated
    deadline = 0.0  # in the loop's time; set by the first `wait`
    memory: ResponseMemory  # set while `size` is not 0

    def release(self) -> None:
        if self.size:
            self.memory.held -= self.size
            self.size = 0

    __del__ = release

    def set(self, size: int) -> None:
        """Count memory that is in use, whether or not there is room for it."""
        self.release()
        if size > self.uncounted:
            self.memory = response_memory()
            self.size = size
            self.memory.held += size

    def reserve(self, size: int) -> None:
        """Hold at least `size` bytes. Raise NoRoom if the request must wait for them."""
        if size > self.uncounted and size > self.size:
            memory = response_memory()
            if not self.is_final and (
                memory.used - self.size >= MAX_BYTES // 2 or (memory.requests and not self.size)
            ):
                raise NoRoom(size)
            self.set(size)

    async def run(self, request: Callable[[], Awaitable[T]], timeout_s: float) -> T:
        """Run a request that reserves memory. Raise OverloadedError if it waits too long."""
        while True:
            try:
                return await request()
            except NoRoom as error:
                size = error.size
            await self.wait(size, timeout_s)

    async def wait(self, size: int, timeout_s: float) -> None:
        """Wait for the memory that NoRoom asked for. The timeout is for all waits together."""
        self.release()
        memory = response_memory()
        self.deadline = self.deadline or asyncio.get_running_loop().time() + timeout_s
        try:
            async with asyncio.timeout_at(self.deadline):
                await memory.wait_in(memory.requests, (self, size))
        except TimeoutError:
            raise failure(
                "TOO_BUSY",
                what="this node has too many responses that their clients have not read yet",
            ) from None

    def keep(self, results: list[T] | None) -> list[T] | None:
        """Count the results of a write that has just been applied. Drop them, as for a retry, if
        they have outgrown their reservation and the bound is reached."""
        size = results_size(results)
        self.is_final = True
        if size <= self.uncounted:
            return results
        if size > self.size + self.uncounted and response_memory().is_full():
            return None
        self.reserve(size)
        return results

    def keep_txn(self, found: TxnResult) -> TxnResult:
        return found if self.keep(found.results) is not None else found._replace(results=None)


def require_room() -> None:
    """Make the current request wait if the bound is reached. For responses of unknown size."""
    if response_memory().is_full():
        raise NoRoom(0)
