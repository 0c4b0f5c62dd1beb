"""This node's part in agreeing on command outcomes: when to record them, and state transfers.

verdicts.py describes the protocol and reads its messages from the log. This module sends them.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dengine._core.calls.engine import LocalEngine
from dengine._core.calls.machines import build_command, propose_once
from dengine._core.node.status import report
from dengine._machines.method import ENCODER
from dengine._machines.runner import Runner
from dengine._machines.state import log
from dengine._machines.verdicts import REQUEST
from dengine._machines.versions import ANNOUNCE
from dengine._system.reasons import summary
from dengine.errors import Error, NoSpaceError

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver

ANNOUNCE_RETRY_S = 0.5
POLL_S = 0.005  # interval when polling for the runner's progress
SILENT_S = 1.0  # after this long without an outcome, any node records one
STUCK_S = 5.0  # after this long, callers stop waiting for a final outcome
# The pause between two copies of another node's state is the state's size divided by this rate,
# kept between MIN_COPY_S and MAX_COPY_S.
COPY_BYTES_PER_S = 64 << 10
MIN_COPY_S = 1.0
MAX_COPY_S = 60.0


@dataclass(eq=False, repr=False)
class Agreement:
    """Sends a runner's internal commands. Its methods run in `loop`, unless noted otherwise.

    `append` appends an encoded command to the log. So does `append_quietly`, whose future resolves
    only on failure.
    """

    runner: Runner
    loop: asyncio.AbstractEventLoop
    append: Callable[[bytes], asyncio.Future[int]]
    append_quietly: Callable[[bytes], asyncio.Future[int]]
    caught_up: bool = False  # the node has seen the whole log since it started
    transfer: asyncio.Task[None] | None = None  # sends our state to another node
    sent: tuple[int, int] | None = None  # (`confirmed`, `resets`) at the last record
    full: bool = False  # that record was rejected for lack of space
    settled: int = 0  # `runner.settled` after the last step
    # This is how long `settled` has not advanced although later commands have run.
    waited_s: float = 0.0
    requested_for: int = 0  # the command for which we last asked for a state
    requested_at: float = -MAX_COPY_S  # when we asked, in monotonic time

    def note_progress(self) -> None:
        """Start the wait for an outcome anew, as `runner.settled` has changed."""
        self.settled = self.runner.settled
        self.waited_s = 0.0
        self.full = False

    def note_wait(self, seconds: float) -> None:
        """Count time that has passed while an outcome was not final."""
        self.waited_s += seconds
        if self.waited_s > SILENT_S:
            self.sent = None  # the record may have been lost

    def participate(self, awaited: bool, is_own: Callable[[int], bool]) -> None:
        """Record outcomes if they are `awaited` here or overdue, and request or send a state.

        A failure may be a fault of this node, so it is left to the node that received the command.
        """
        runner = self.runner
        verdicts = self.runner.verdicts
        overdue = self.waited_s > SILENT_S
        # At most one record is sent for each value of this pair.
        view = (verdicts.confirmed, runner.saver.resets)
        is_current = runner.settled == verdicts.confirmed and not runner.needed
        if runner.needed:
            self.request_state()

        is_due = is_current and runner.settled < runner.number and self.sent != view
        if is_due and (awaited or overdue):
            record = runner.outcomes(lambda number: overdue or is_own(number))
            if record is not None:
                self.sent = view
                append = self.append if self.full else self.append_quietly
                with contextlib.suppress(Error):
                    append(record).add_done_callback(self.recorded)

        if is_current and verdicts.requests and self.transfer is None:
            oldest_request = min(verdicts.requests.values())
            if oldest_request <= runner.settled:
                self.transfer = self.loop.create_task(self.send_state())

    def recorded(self, future: asyncio.Future[int]) -> None:
        self.full = isinstance(future.exception(), NoSpaceError)
        if future.exception():
            # The record is sent again at the next tick.
            self.waited_s = max(self.waited_s, SILENT_S)

    def must_wait(self) -> bool:
        """Return whether it needs a state too soon after a copy, and has the memory to wait."""
        return (
            self.runner.needed not in (0, self.requested_for)
            and time.monotonic() < self.requested_at + pause_after_copy(self.runner.saved_size)
            and not self.runner.has_backlog()
        )

    def has_read_log(self) -> bool:
        machine_log = self.runner.machine_log
        assert machine_log is not None
        return self.caught_up and self.runner.verdicts.read >= machine_log.count

    def request_state(self) -> None:
        """Ask for another node's state when that is due. Raise FormatError if none can help."""
        runner = self.runner
        if runner.missing and runner.node not in runner.versions.known and not self.has_read_log():
            # A new member waits, because the rest of the log may show that the others have changed
            # their code since that command.
            return
        if runner.stuck and (
            runner.is_outdated() or {*runner.peers()} <= {*runner.verdicts.requests}
        ):
            raise runner.replay_error()
        now = time.monotonic()
        is_due = self.requested_for != runner.needed or now > self.requested_at + STUCK_S
        # An outvoted node waits before it asks, because others may yet report the same hash.
        if not (runner.stuck or runner.is_vote_final):
            is_due &= self.waited_s > max(STUCK_S, pause_after_copy(runner.saved_size))
        if is_due and not self.must_wait():
            self.requested_for = runner.needed
            self.requested_at = now
            log.error("%s; waiting for the state of another node", runner.mismatch())
            self.report(REQUEST, (runner.node, runner.needed))

    async def send_state(self) -> None:
        runner = self.runner
        try:
            for piece in runner.pieces(runner.node):
                number = await self.append(piece)
            while runner.verdicts.read < number:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
        except (Exception, SystemExit) as error:
            # The exception may come from the cluster or from the application's `save`.
            log.error("cannot send the state of the machines to another node: %s", summary(error))
            await asyncio.sleep(STUCK_S)
        finally:
            self.transfer = None
            runner.wake()

    def report(self, key: bytes, args: tuple[object, ...]) -> None:
        """Send an internal command and ignore its outcome. Thread-safe."""

        def send() -> None:
            with contextlib.suppress(Error):
                command = build_command(key, ENCODER.encode(args))
                self.append(command).add_done_callback(lambda sent: sent.exception())

        # Nothing is reported while the node catches up, because older commands may have run under
        # another program.
        if self.caught_up:
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(send)


async def withdraw(driver: Driver, has_announced: Callable[[], bool]) -> None:
    """Announce that this node has no commands. Call this in the node's loop."""
    engine = LocalEngine()
    engine._attach(driver, asyncio.get_running_loop(), STUCK_S, "linearizable")
    args = ENCODER.encode((report(driver)["node_id"], {}))
    while has_announced() and engine.is_open:
        try:
            # Catch up first. If a later command stops this node, it must not have withdrawn, so
            # that the others can go on.
            await engine._pin()
            await propose_once(engine, build_command(ANNOUNCE, args))
        except Error:
            await asyncio.sleep(ANNOUNCE_RETRY_S)


def pause_after_copy(size: int) -> float:
    """Return the seconds between two copies of a state, each of which passes through the log."""
    return min(max(size / COPY_BYTES_PER_S, MIN_COPY_S), MAX_COPY_S)
