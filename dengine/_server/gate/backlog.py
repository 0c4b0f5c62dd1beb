"""The gate for the connection of an attached process, whose requests have no tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from dengine._core.calls.pacing import SMALL_BYTES, Queue
from dengine._server.gate import node_queues
from dengine._server.gate.memory import CHECK_S, Hold, response_memory

# An attached process that has not read for this long must give up the memory of its responses.
STALLED_S = 2.0
TXN_COST_S = 0.0002  # the time that a large transaction is assumed to take in an iteration


class Backlog:
    """The responses that an attached process has not read, and the turns that it waits for. Its
    connection counts as a stream, and `resume` continues to serve it."""

    def __init__(self, transport: asyncio.Transport, resume: Callable[[], object]) -> None:
        self.transport = transport
        self.resume = resume
        self.loop = asyncio.get_running_loop()
        self.memory = response_memory()
        self.queues = node_queues()
        self.unsent = Hold()
        self.retry: asyncio.TimerHandle | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.turns: dict[Queue, asyncio.Future[None]] = {}

    def take_turn(
        self, size: int = SMALL_BYTES + 1, is_renewal: bool = False, runs_later: bool = False
    ) -> bool:
        """Return whether work on `size` bytes may start. If not, `resume` will be called.

        Work that `runs_later`, when the driver allows it, is charged in advance.
        """
        queues = self.queues
        queue = queues.large if size > SMALL_BYTES else queues.small
        queue = queues.renewals if is_renewal else queue
        if queue in self.turns:
            return False
        if (turn := queue.turn()) is not None:
            self.turns[queue] = turn
            turn.add_done_callback(partial(self.on_turn, queue))
        elif runs_later:
            queue.charge(TXN_COST_S)
        return turn is None

    def on_turn(self, queue: Queue, turn: asyncio.Future[None]) -> None:
        del self.turns[queue]
        if not turn.cancelled():
            self.resume()

    def close(self) -> None:
        for turn in self.turns.values():
            turn.cancel()

    def must_wait(self) -> bool:
        """Return whether the bound is reached. If so, `resume` will be called."""
        if not self.memory.is_full():
            return False
        if self.retry is not None:
            self.retry.cancel()
        self.retry = self.loop.call_later(5 * CHECK_S, self.resume)
        return True

    def hold(self, size: int) -> Hold:
        hold = Hold()
        hold.set(size)
        return hold

    def count(self) -> None:
        """Count the transport's buffer."""
        transport = self.transport
        self.unsent.set(0 if transport.is_closing() else transport.get_write_buffer_size())
        if self.unsent.size and self.timer is None:
            self.timer = self.loop.call_later(STALLED_S, self.check, self.unsent.size)
        elif not self.unsent.size and self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def check(self, before: int) -> None:
        """Disconnect a process that holds up others. It reconnects and repeats its requests."""
        self.timer = None
        self.count()
        if self.unsent.size >= before and self.memory.is_scarce():
            self.transport.abort()
