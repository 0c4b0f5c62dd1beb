"""The calls of attached processes, other than writes and reads of the current revision."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Raw

import dengine
from dengine._api.transact import RevisionGoneError
from dengine._core.calls import leases
from dengine._core.calls.pacing import SMALL_BYTES
from dengine._core.node import status
from dengine._core.shared.past import pin_at
from dengine._core.shared.reads import pinned_page, range_size
from dengine._core.store.scan import Part
from dengine._embedded.ranges import Range
from dengine._embedded.watches import EngineWatch
from dengine._model.arguments import CONSISTENCIES
from dengine._model.types import MAX_PAGE_ITEMS, Event
from dengine._server import gate, node_api
from dengine._server.gate.backlog import Backlog
from dengine._server.transports import has_unacked_bytes
from dengine._shared.handshake import OPTIONAL_PIN
from dengine.errors import Error, NotProposedError, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.shared.server import Connection
    from dengine._core.store.kv import Pin
    from dengine._machines.async_runner import AsyncRunner
    from dengine._model.node_status import CoreStatus
    from dengine._model.types import Consistency
    from dengine._node.node import Node

EVENTS_PER_STEP = 100  # events that a watch sends before other work gets to run
STREAM = object()  # the result of a call that sends its own messages
_until_exit: list[int] = []  # connections whose end tells a process that this one has exited


class Handle:
    """One Store or Engine in an attached process."""

    def __init__(self, id: bytes) -> None:
        self.id = id
        self.connections = 0
        self.pins: dict[int, Pin] = {}


@dataclass
class ServerState:
    """What the connections of one node share."""

    node: Node
    engine: LocalEngine
    runner: AsyncRunner | None
    on_last_close: Callable[[], object] | None  # None for `dengine serve`, which outlives its users
    handles: dict[bytes, Handle] = field(default_factory=dict)
    watches: set[WatchStream] = field(default_factory=set)
    transports: set[asyncio.Transport] = field(default_factory=set)
    served: int = 0  # connections so far, without those that only came to leave


class Call(NamedTuple):
    id: int
    consistency: Consistency
    timeout: float
    session: bytes


class Calls:
    """Serves the calls on one connection. The method `do_NAME` serves the call NAME."""

    def __init__(self, server: ServerState, connection: Connection, handle: Handle) -> None:
        self.server = server
        self.connection = connection
        self.handle = handle
        self.node = server.node
        self.engine = server.engine
        self.transport = connection.transport
        self.backlog = Backlog(self.transport, connection.resume)
        self.tasks: set[asyncio.Future[object]] = set()
        # A call that streams its responses sets these two callbacks.
        self.on_resume: Callable[[], object] = lambda: None
        self.on_close: Callable[[], object] = lambda: None
        # This holds the reason for each refused method, by machine and method.
        self.refused: dict[str, dict[str, str]] = {}
        handle.connections += 1
        server.served += 1

    def start(
        self,
        id: int,
        name: str,
        args: tuple[object, ...],
        policy: int,
        timeout: float,
        session: bytes,
    ) -> None:
        try:
            result = getattr(self, f"do_{name}")(
                Call(id, CONSISTENCIES[policy], timeout, session), *args
            )
        except Exception as error:
            self.connection.respond(id, error)
            return
        if asyncio.iscoroutine(result) or asyncio.isfuture(result):
            task = asyncio.ensure_future(result)
            self.tasks.add(task)
            task.add_done_callback(partial(self.finish, id))
        elif result is not STREAM:
            self.connection.respond(id, result)

    def finish(self, id: int, task: asyncio.Future[object]) -> None:
        self.tasks.discard(task)
        if not task.cancelled() and (result := task.exception() or task.result()) is not STREAM:
            try:
                self.connection.respond(id, result)
            except (TypeError, ValueError, OverflowError) as error:
                self.connection.respond(id, RequestError(f"the result is not plain data: {error}"))

    def resume(self) -> None:
        self.on_resume()

    def close(self) -> None:
        self.on_close()
        # The callbacks are dropped, because their stream refers back to this object.
        self.on_close = self.on_resume = lambda: None
        self.backlog.close()
        for task in self.tasks:
            task.cancel()
        self.server.transports.discard(self.transport)
        self.handle.connections -= 1
        if not self.handle.connections and self.server.handles.get(self.handle.id) is self.handle:
            del self.server.handles[self.handle.id]

    def do_leave(self, _: Call) -> bool:
        """Close the handle. Return whether this process exits now; it waits for its first user."""
        self.server.handles.pop(self.handle.id, None)
        self.server.served -= 1
        if self.server.handles or not self.server.served or self.server.on_last_close is None:
            return False
        _until_exit.append(os.dup(self.transport.get_extra_info("socket").fileno()))
        self.server.on_last_close()
        return True

    # -------------------------------------------------------------------------------------- reads
    def read_pin(
        self,
        call: Call,
        id: int,
        revision: int,
        read: Callable[[Pin], object],
        size: Callable[[Pin], int],
    ) -> object:
        """Read about `size` bytes from a pin. Rebuild it first if this process does not have it."""
        pins = self.handle.pins

        async def read_later(pin: Pin | None) -> object:
            if pin is None:
                await node_api.pin(self.engine, "linearizable", call.timeout)
                if (pin := pin_at(self.node.driver, revision, bool(id & OPTIONAL_PIN))) is None:
                    why = "has moved on" if id & OPTIONAL_PIN else "was restarted"
                    raise RevisionGoneError(
                        f"the node {why} during a read of revision "
                        f"{revision}, which it no longer has; read again"
                    )
                pins[id] = pin
            if (turn := gate.Work().turn(size(pin))) is not None:
                await turn
            await self.backlog.memory.room()
            # The response is sent at once, so that its memory is counted.
            self.connection.respond(call.id, read(pin))
            return STREAM

        if (pin := pins.get(id)) is None or pin.revision != revision:
            return read_later(None)
        is_late = size(pin) > SMALL_BYTES and not self.backlog.take_turn()
        return read_later(pin) if is_late or self.backlog.memory.is_full() else read(pin)

    def do_pinned_entry(self, call: Call, id: int, revision: int, key: bytes) -> object:
        def size(pin: Pin) -> int:
            return pin.scan(b"", key, key + b"\0").size()

        return self.read_pin(call, id, revision, lambda pin: pin.entry(key), size)

    def do_count(self, call: Call, id: int, revision: int, of: list[Any]) -> object:
        size = partial(range_size, of=of, part=Part.KEYS, limit=MAX_PAGE_ITEMS)
        return self.read_pin(call, id, revision, Range(*of).count, size)

    def do_count_without_locks(self, call: Call, id: int, revision: int, of: list[Any]) -> object:
        def read(pin: Pin) -> int:
            return Range(*of)._replace(skip_locks=True).count(pin)

        size = partial(range_size, of=of, part=Part.KEYS, limit=MAX_PAGE_ITEMS)
        return self.read_pin(call, id, revision, read, size)

    def do_page(
        self,
        call: Call,
        id: int,
        revision: int,
        of: list[Any],
        part: int,
        limit: int,
        max_bytes: int,
    ) -> object:
        def read(pin: Pin) -> object:
            return pinned_page(self.node.driver, pin, id, of, part, limit, max_bytes)

        size = partial(range_size, of=of, part=part, limit=limit)
        return self.read_pin(call, id, revision, read, size)

    # ------------------------------------------------------------------ leases, locks and machines
    def do_renew(self, call: Call, ids: list[int]) -> Awaitable[list[int]]:
        return leases.renew(self.engine, ids, timeout=call.timeout)

    async def do_machine(
        self, call: Call, machine: str, name: str, args: list[object], named: dict[str, object]
    ) -> object:
        if self.server.runner is None:
            raise RequestError("this store has no machines")
        if self.refused and (reason := self.refused.get(machine, {}).get(name)):
            # If this call is a retry, the caller turns the error into an unknown outcome.
            raise NotProposedError(reason)
        result = await self.server.runner.call(
            machine,
            name,
            args,
            named,
            call.consistency,
            call.session,
            call.timeout,
            in_session=True,
        )
        return Raw(dengine._values.offsets.packed(result))

    def do_refuse_methods(self, _: Call, machine: str, reasons: dict[str, str]) -> bool:
        """Note the methods for which the caller has newer code than this node."""
        self.refused[machine] = reasons
        return True

    async def do_machine_state(self, _: Call) -> tuple[bytes, int, list[int]]:
        """Return what a process needs to try its own state machines before it restarts this one."""
        assert self.server.runner is not None
        runner = self.server.runner.runner
        return await self.server.runner.in_loop(runner.dump), runner.node, runner.peers()

    # ------------------------------------------------------------------------------------ streams
    async def do_watch(
        self,
        call: Call,
        key: bytes | None,
        prefix: bytes | None,
        start: bytes | None,
        end: bytes | None,
        since: int | None,
        previous: bool,
    ) -> object:
        watch = EngineWatch(self.engine, key, prefix, start, end, since, previous)
        self.on_close()
        self.on_close = watch.close
        await watch.begin()
        is_behind = key is None and watch.revision < node_api.revision(self.engine)
        stream = WatchStream(self.connection, call.id, watch, self.server.watches, is_behind)
        self.on_resume = stream.send_events
        self.on_close = stream.close
        return STREAM

    def do_leadership(self, call: Call) -> object:
        def send() -> None:
            term, leader = node_api.leadership(self.engine)
            if not self.connection.paused:
                self.connection.respond(
                    call.id, (term, leader or None, leader == self.node.id), False
                )

        self.on_close()
        self.node.on_role.append(send)
        self.on_resume = send
        self.on_close = partial(self.node.on_role.remove, send)
        send()
        return STREAM

    # -------------------------------------------------------------------------------- the cluster
    def do_role(self, _: Call) -> tuple[int, bool]:
        return node_api.leadership(self.engine)[1], self.node.is_primary()

    def do_status(self, _: Call) -> CoreStatus:
        return status.report(self.node.driver)

    def do_overview(self, _: Call) -> dict[str, object]:
        return {**self.node.overview(), "cluster_name": self.node.config.cluster.name}

    async def do_snapshot(self, _: Call) -> str:
        await self.node.take_snapshot()
        return os.path.basename(self.node.newest_snapshot())

    def do_past(self, _: Call) -> Awaitable[object]:
        return dengine._server.past.describe(self.node, self.engine)

    def do_compact(self, _: Call) -> Awaitable[None]:
        return dengine._server.past.compact(self.node, self.engine)

    def do_transfer(self, _: Call, to: int) -> Awaitable[int]:
        return self.node.transfer(to)

    def do_change_members(
        self, _: Call, what: str, node: int, address: str, promote: bool
    ) -> Awaitable[None]:
        return self.node.change_members(what, node, address, promote=promote)


class WatchStream:
    """Sends a watch's events for as long as the connection takes them.

    A message is a revision and its changes, or None if only the watch's position has advanced.
    """

    def __init__(
        self,
        connection: Connection,
        id: int,
        watch: EngineWatch,
        streams: set[WatchStream],
        is_behind: bool,
    ) -> None:
        self.is_behind = is_behind  # it watches a range from the past, and has not caught up yet
        self.connection = connection
        self.backlog: Backlog = connection.calls.backlog
        self.id = id
        self.watch = watch
        self.streams = streams
        self.waiter: asyncio.Future[bool | None] | None = (
            None  # the future that announces the next event
        )
        self.sent = watch.revision
        connection.respond(id, (self.sent, None), False)
        streams.add(self)
        self.send_events()
        # If the watch has skipped unrelated changes, `Mirror.wait` needs to know its position.
        if watch.revision > self.sent:
            self.report_progress(only_if_read=True)

    def send_events(self, limit: int = EVENTS_PER_STEP, is_paced: bool = True) -> None:
        if self.waiter is not None:
            self.watch.remove_waiter(self.waiter)
            self.waiter = None
        try:
            for _ in range(limit):
                if self.connection.paused or self.watch.closed or self.backlog.must_wait():
                    return
                if is_paced and self.is_behind and not self.backlog.take_turn():
                    return
                if isinstance(found := self.watch.step(), Event):
                    self.sent = found.revision
                    self.connection.respond(self.id, found, False)
                elif found is not None:
                    self.is_behind = False
                    self.waiter = found
                    found.add_done_callback(lambda _: self.send_events())
                    return
                else:
                    # The search for the next event is long, and continues in the next iteration.
                    break
            asyncio.get_running_loop().call_soon(self.send_events)
        except Error as error:
            self.close()
            self.connection.respond(self.id, error)

    def report_progress(self, only_if_read: bool = False) -> None:
        """Send all events and the position. `only_if_read` skips a process that is not reading."""
        if not only_if_read:
            self.send_events(1 << 20, is_paced=False)
        if (
            not self.watch.closed
            and self.watch.revision > self.sent
            and not self.connection.paused
            and not (only_if_read and has_unacked_bytes(self.connection.transport))
        ):
            self.sent = self.watch.revision
            self.connection.respond(self.id, (self.sent, None), False)
        self.connection.flush()

    def close(self) -> None:
        self.streams.discard(self)
        self.watch.close()
