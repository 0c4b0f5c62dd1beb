"""This node's part in agreeing on command outcomes: votes, confirmations and state transfers.

verdicts.py describes the protocol and reads its messages from the log. This module sends them.
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dengine._core.calls.machines import level, voters
from dengine._machines.runner import Runner
from dengine._machines.verdicts import CONFIRM, PIECE, PIECE_BYTES, REQUEST, VOTE
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver

POLL_S = 0.005                  # interval when polling for the runner's progress
VOTE_S = 1.0                    # after this long, the votes of a majority are enough
STUCK_S = 5.0                   # after this long, callers stop waiting for a final outcome

log = logging.getLogger("dengine.machines")


class Agreement:
    """Sends a runner's internal commands. Its methods run in `loop`, unless noted otherwise.

    `send` appends an internal command to the log, and `wake` schedules a step of the runner.
    """

    driver: Driver                              # set once the node is open
    node: int                                   # this node's ID; set once it serves

    def __init__(self, runner: Runner, loop: asyncio.AbstractEventLoop,
                 send: Callable[[bytes, Any], asyncio.Future[int]],
                 wake: Callable[[], None]) -> None:
        self.runner, self.loop, self.send, self.wake = runner, loop, send, wake
        self.caught_up = False                  # the node has seen the whole log since it started
        self.closed = False
        self.transfer: asyncio.Task[None] | None = None     # sends our state to another node
        self.voted = self.confirmed = (0, 0)    # (`runner.resets`, last command covered)
        self.waits_for, self.waits_since = 0, 0.0           # the first undecided command
        self.requested_at = 0.0                 # when we last requested another node's state

    def participate(self) -> None:
        """Send any votes, confirmations or state that other nodes need.

        Raise FormatError if this node is stuck and no other node can supply a state.
        """
        runner, verdicts = self.runner, self.runner.verdicts
        if runner.stuck:
            if level(self.driver) < 3 or {*runner.peers()} <= {*verdicts.requests}:
                raise runner.replay_error()
            if time.monotonic() > self.requested_at + STUCK_S:
                self.requested_at = time.monotonic()
                log.error("%s; waiting for the state of another node", runner.mismatch())
                self.report(REQUEST, (self.node, runner.stuck))
            return
        self.requested_at = 0.0
        if runner.undecided and (runner.resets, next(reversed(runner.undecided))) > self.voted:
            above = self.voted[1] if self.voted[0] == runner.resets else 0
            self.vote([node for node, up in voters(self.driver).items() if up], above)
        if any(number <= runner.settled for number in verdicts.open_ballots()):
            self.confirm()
        if self.transfer is None and any(number <= runner.settled
                                         for number in verdicts.requests.values()):
            self.transfer = self.loop.create_task(self.send_state())

    def resend(self) -> bool:
        """Resend messages that may have been lost. Return whether an outcome is overdue."""
        runner, now = self.runner, time.monotonic()
        first = next(iter(runner.undecided), 0)
        if first != self.waits_for:
            self.waits_for, self.waits_since = first, now
        if self.caught_up and first and not runner.stuck and now > self.waits_since + VOTE_S:
            ballot = runner.verdicts.ballots.get(first)
            self.vote([] if ballot is None else [*ballot.voters], 0)
        if self.caught_up and not runner.verdicts.is_final(runner.settled):
            self.confirmed = 0, 0
            self.confirm()
        return first != 0 and now > self.waits_since + STUCK_S

    def vote(self, needed: list[int], above: int) -> None:
        """Vote on the undecided commands after `above`.

        The vote waits for the nodes in `needed` if they form a majority, otherwise for all voters.
        """
        all_voters = {*voters(self.driver)}
        quorum = {self.node, *needed}
        if 2 * len(quorum & all_voters) <= len(all_voters):
            quorum |= all_voters
        vote = self.runner.vote(self.node, sorted(quorum), above)
        if numbers := vote[1] + vote[2]:
            self.voted = max(self.voted, (self.runner.resets, max(numbers)))
            self.report(VOTE, vote)

    def confirm(self) -> None:
        """Record in the log how far outcomes are final on this node, unless already done."""
        if (self.runner.resets, self.runner.settled) > self.confirmed:
            self.confirmed = self.runner.resets, self.runner.settled
            self.report(CONFIRM, ())

    async def send_state(self) -> None:
        runner = self.runner
        try:
            head, state = (self.node, runner.settled, runner.verdicts.read), runner.settled_state()
            for at in range(0, len(state), PIECE_BYTES):
                number = await self.send(PIECE, (*head, at, len(state), state[at:at + PIECE_BYTES]))
            while runner.verdicts.read < number and not self.closed:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
        except (Exception, SystemExit) as error:        # from the cluster or the user's `save`
            log.error("cannot send the state of the machines to another node: %r", error)
            await asyncio.sleep(STUCK_S)
        finally:
            self.transfer = None
            self.wake()

    def report(self, key: bytes, args: Any) -> None:
        """Send an internal command and ignore its outcome. Thread-safe."""
        def send() -> None:
            with contextlib.suppress(Error):
                self.send(key, args).add_done_callback(discard_exception)

        if self.caught_up:                      # older commands may have run under another program
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(send)

    def close(self) -> None:
        self.closed = True
        if self.transfer is not None:
            self.transfer.cancel()


def discard_exception(future: asyncio.Future[Any]) -> None:
    """Retrieve the future's exception, so that asyncio does not log it."""
    if not future.cancelled():
        future.exception()
