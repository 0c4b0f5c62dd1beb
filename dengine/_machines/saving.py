"""Decides when and where the machines' state is saved, and keeps the states that undos start from.

It does not know the machines: the runner passes in the function that serializes them.
"""

from __future__ import annotations

import decimal
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from dengine import _later as later
from dengine._machines.command_results import MAX_ERROR_CHARS
from dengine._model.interrupts import pass_interrupt
from dengine._system import fork
from dengine._system.reasons import traceback_of

if TYPE_CHECKING:
    from dengine._core.store.machine_log import MachineLog

SAVED_BYTES = 4 << 20  # save the state again after this many bytes of commands
QUICK_S = 0.005  # a state that takes longer to save is saved in a child process
QUICK_BYTES = 1 << 20  # a loaded state below this size is assumed to be quick to save
RETRY_S = 10.0  # delay after a failed save
LOADS_PER_SAVE = 5  # saving a state costs about as much as this many loads

log = later.Logger("dengine.machines")

T = TypeVar("T")


class Save(NamedTuple):
    """A state from which commands can be replayed."""

    number: int  # the last command included in the state
    state: bytes
    decimal_context: decimal.Context  # a later command may change it; kept in memory only


class Job(NamedTuple):
    """A save in progress."""

    save: Save  # without its state
    resets: int  # `Saver.resets` when the save began
    callback: Callable[[bytes], None]  # receives the state on success


class Saver:
    """The saved states of one runner, which uses it in its own thread between commands."""

    def __init__(self) -> None:
        self.base: Save | None = None  # the log's saved state
        self.saves: list[Save] = []  # the oldest and newest states that have not replaced `base`
        self.resets = 0  # number of restarts from `base`
        self.saved_bytes = SAVED_BYTES
        self.loads_per_save = LOADS_PER_SAVE
        self.replay_s = 0.0  # time that rollbacks have spent on replays since the last save
        self.load_s = 0.0  # time that the last rollback took to load the state
        self.quick = True  # whether the state can be saved without forking
        self.child: fork.Child | None = None  # while it is saving the state
        self.finished: list[tuple[Job, bytes | None, str]] = []  # another thread appends to it
        self.error = ""  # why the last save failed; empty after a success
        self.retry_at = 0.0  # monotonic time before which a save is not retried

    def restart(self, machine_log: MachineLog, context: decimal.Context) -> Save:
        """Return the log's saved state, and discard all later ones."""
        if self.base is None or self.base.state is not machine_log.state:
            self.base = Save(machine_log.state_number, machine_log.state, context)
        self.saves = []
        self.resets += 1
        return self.base

    def newest(self, number: int) -> Save:
        """Return the last state that has no command after `number`."""
        assert self.base is not None
        *_, save = (each for each in (self.base, *self.saves) if each.number <= number)
        return save

    def is_due(self, machine_log: MachineLog) -> bool:
        return (
            machine_log.size > max(self.saved_bytes, 2 * len(machine_log.state))
            and not (self.child or self.saves)
            and time.monotonic() > self.retry_at
        )

    def is_worth_it(self) -> bool:
        """Return whether rollbacks have spent as much on replays as a save would cost."""
        if self.replay_s < self.loads_per_save * self.load_s:
            return False
        self.replay_s = 0.0
        return True

    def start(self, job: Job, dump: Callable[[], bytes], wake: Callable[[], object]) -> None:
        """Save a small state at once. For a large one, a child process ends by calling `wake`."""

        def on_exit(state: bytes | None, error: str) -> None:
            self.finished.append((job, state, error))
            wake()

        if not self.quick:
            try:
                self.child = fork.fork(dump, on_exit)
                return
            except OSError as error:
                log.warning(
                    "cannot fork to save the state machines: %s; saving in this process, "
                    "which blocks commands",
                    error,
                )
        started = time.monotonic()
        state = self.attempt(dump)
        self.quick = time.monotonic() - started < QUICK_S
        if state is not None:
            self.finish(job, state)

    def collect(self) -> None:
        """Take the results of child processes."""
        while self.finished:
            job, state, error = self.finished.pop(0)
            self.child = None
            if state is None:
                self.report_error(error)
            else:
                self.finish(job, state)

    def finish(self, job: Job, state: bytes) -> None:
        if job.resets == self.resets:
            self.add(job.save._replace(state=state))
            job.callback(state)

    def add(self, save: Save) -> None:
        assert self.base is not None
        self.error = ""
        if save.number >= (self.saves[-1] if self.saves else self.base).number:
            self.saves[1:] = [save]

    def attempt(self, dump: Callable[[], T]) -> T | None:
        """Call a function that serializes the machines. Log a failure and return None."""
        try:
            return dump()
        except (Exception, SystemExit) as error:  # raised by the application's `save`
            pass_interrupt(error)
            self.report_error(traceback_of(error))
            return None

    def report_error(self, trace: str) -> None:
        self.retry_at = time.monotonic() + RETRY_S
        *_, last_line = trace.strip().split("\n")
        self.error = last_line[:MAX_ERROR_CHARS]
        log.error(
            "the state machines could not be saved; retrying in %d s and keeping all "
            "commands in memory and in the log until then: %s",
            RETRY_S,
            trace,
        )

    def close(self) -> None:
        """Thread-safe."""
        if (child := self.child) is not None:
            child.end()
