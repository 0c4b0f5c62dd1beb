"""Runs state machine commands in log order on one node, and handles their failures.

The node queues commands for the runner and does not wait for it, so a slow command delays later
commands but never a heartbeat.

- An exception rolls the state back, by loading the last saved state and replaying the commands
  since then. So does Refused, unless a member's program has promised that it changes nothing.
- No outcome is reported until the log records it (see verdicts.py). Later commands keep running
  meanwhile, and run again if the log records another outcome than this node's.
- If the program lacks a command, has edited it or cannot decode its arguments, the node stops.
"""

from __future__ import annotations

import decimal
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from dengine._core.calls.machine_loop import (
    SLOW_S,
    CommandContext,
    StopReason,
    is_internal,
    look_ahead,
    settled_number,
)
from dengine._core.calls.machines import build_command
from dengine._machines.base import Machine
from dengine._machines.command_results import (
    ResultOrError,
    describe,
    for_caller,
    message_of,
    stored_description,
    without_arguments,
)
from dengine._machines.method import ENCODER
from dengine._machines.saving import Job, Save
from dengine._machines.state import (
    KEEP_OLD_CODE,
    MachineSet,
    deterministic,
    ignore,
    label,
    log,
    machine_of,
    stored_label,
)
from dengine._machines.verdicts import Raised, StateAfter, Verdicts, outcomes_record, pieces_of
from dengine._machines.versions import ANNOUNCE
from dengine._model.interrupts import pass_interrupt
from dengine._system.reasons import traceback_of
from dengine.errors import Error, FormatError, Refused, RequestError

if TYPE_CHECKING:
    from dengine._core.store.machine_log import MachineLog

UNSAVED_BYTES = 64 << 20  # while `save` fails, reject new commands beyond this backlog
# Nodes compare their states every COMPARE_MS, by the commands' timestamps, and also after every
# COMPARE_BYTES of commands.
COMPARE_MS = 60_000
COMPARE_BYTES = 16 << 20
MAX_OUTCOMES = 50_000  # commands in one record
BATCH = 64  # commands taken from the log at a time
# A node may spend this share of its time on undoing refusals before it logs a warning.
UNDO_SHARE = 0.1
MAX_UNTIL_S = 1e9  # the compiled loop takes a deadline in nanoseconds, and no infinity

T = TypeVar("T")


class Action(Enum):
    """What becomes of a command's changes."""

    KEEP = auto()
    UNDO = auto()  # its caller gets its refusal
    ROLL_BACK = auto()  # its exception is logged
    OVERRULE = auto()  # the code has changed, so undo it, and report what the log records
    SKIP = auto()  # it has not run; report what the log records


# The key is the failure that the log records for a command, and the outcome on this node. None
# means a success, or in the log, that no failure is recorded yet.
ACTIONS: dict[tuple[Raised | None, Raised | None], Action] = {
    (None, None): Action.KEEP,
    (None, Raised.REFUSED): Action.KEEP,
    (None, Raised.UNDONE): Action.UNDO,
    (None, Raised.FAILED): Action.ROLL_BACK,
    (Raised.REFUSED, None): Action.OVERRULE,
    (Raised.REFUSED, Raised.REFUSED): Action.KEEP,
    (Raised.REFUSED, Raised.FAILED): Action.OVERRULE,
    (Raised.UNDONE, None): Action.OVERRULE,
    (Raised.UNDONE, Raised.UNDONE): Action.UNDO,
    (Raised.UNDONE, Raised.FAILED): Action.OVERRULE,
}


class ReplayError(RuntimeError):
    """A command raised during a rollback, although it had not when it first ran."""


class Runner(MachineSet):
    """Applies the log's commands to the machines. Only one thread at a time may use it."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        super().__init__(machines)
        self.context.every_bytes = COMPARE_BYTES
        self.machine_log: MachineLog | None = None
        self.batch: list[bytes] = []  # commands taken from the log
        self.position = 0  # of the next command in `batch`
        self.verdicts = Verdicts(0)
        self.settled = 0  # this node's outcomes match the log's up to here
        self.outvoted = 0  # the checkpoint at which the state lost a comparison; see divergence.py
        self.is_vote_final = False  # no further report can change `outvoted`
        # Comparisons up to this command concern a state that the node has since replaced by a copy.
        self.copied = 0
        self.durable = -1  # the last command in the state with which the node has started
        self.changed: set[bytes] = set()  # keys whose code no longer repeats a logged refusal
        self.unreplayable = 0  # the last command that caused a ReplayError
        self.undo_due = 0.0  # monotonic time by which undoing is within UNDO_SHARE again
        self.wake: Callable[[], object] = ignore  # schedules a `run`; thread-safe
        self.on_checkpoint: Callable[[], None] | None = None  # see `checkpoint`
        self.forget_commands()

    def forget_commands(self) -> None:
        """Reset what the commands after the saved state have left."""
        self.failed: dict[int, Error | None] = {}  # commands that replays skip -> cached error
        self.undecided: dict[int, Raised] = {}  # commands that raised here, without a verdict yet
        self.errors: dict[int, str] = {}  # the exception of each undecided command
        self.missing = 0  # the number of a command that the program lacks, or 0
        self.missing_key = b""  # the key of that command
        # These are the results that callers await, with their command numbers.
        self.held: deque[tuple[int, ResultOrError]] = deque()
        self.on_command: Callable[[bytes], None] | None = None  # called after each command

    def skim(self, machine_log: MachineLog) -> None:
        """Read the log at the start, and drop the commands that a state of this node replaces.

        They may have run with other code, so none runs before the whole log has been read.
        """
        if self.verdicts.read < machine_log.state_number:
            self.verdicts = Verdicts(machine_log.state_number)
        look_ahead(machine_log, self.verdicts)
        machine_log.take(self.verdicts.read - machine_log.taken)
        if (own := self.verdicts.received) is not None and own.sender in (0, self.node):
            adopt(own, machine_log)
            self.verdicts.forget(own.number)

    @deterministic
    def restart(self, machine_log: MachineLog) -> None:
        """Load the log's saved state, and prepare to run all commands after it."""
        if self.durable < 0:
            self.skim(machine_log)
            self.durable = machine_log.state_number
        self.verdicts = Verdicts(machine_log.state_number)
        look_ahead(machine_log, self.verdicts)
        self.verdicts.new = []
        self.batch = machine_log.replay()
        self.position = 0
        self.restore(self.saver.restart(machine_log, self.copy_decimal_context()))
        self.context.number = self.settled = machine_log.state_number
        self.forget_commands()
        for results in self.cache.awaited.copy().values():
            # The results are dropped, because the log may record other outcomes.
            results.clear()
        self.machine_log = machine_log

    def restore(self, save: Save) -> None:
        decimal.setcontext(save.decimal_context.copy())
        self.load(save.state)

    def invalidate(self) -> None:
        """Make the next `run` restart from the saved state, for example after Ctrl-C."""
        self.machine_log = self.on_command = None

    def close(self) -> None:
        """Stop running commands, and release the machines for another runner. Thread-safe."""
        self.context.stopped = True
        self.saver.close()
        # These callbacks refer back to the runner, which would keep its log until a collection.
        self.wake = ignore
        self.on_checkpoint = None
        self.ignore_internal_commands()

    # ---------------------------------------------------------------------------- running commands
    @property
    def stuck(self) -> int:
        """The command that blocks the runner, or 0.

        Either the program lacks it, or it raises here although the log records it as successful.
        """
        if not self.undecided:
            return 0
        first = next(iter(self.undecided))
        confirmed = self.verdicts.confirmed
        if first == self.missing:
            # A missing command can have no outcome here, so it blocks as soon as it is next.
            return first if first <= confirmed + 1 else 0
        return first if first <= confirmed else 0

    @property
    def needed(self) -> int:
        """The command that the runner can only get past with another node's state, or 0."""
        return self.stuck or self.outvoted

    @deterministic
    def run(self, machine_log: MachineLog, until: float, awaited: Container[int]) -> bool:
        """Run queued commands until the monotonic time `until`. Return whether work remains.

        The results of the `awaited` commands go to `held`. Those up to `settled` may be reported.
        """
        if machine_log is not self.machine_log:
            self.restart(machine_log)
        before = self.settled
        self.read_verdicts(machine_log)
        if self.saver.finished:
            self.saver.collect()
            self.compact()
        if self.stuck or self.missing:  # keep reading: a peer's state arrives in the log
            self.batch += machine_log.take(max(0, self.verdicts.read - machine_log.taken))
            return False
        try:
            # If outcomes have just become final, their callers get the results before any new
            # commands run, which may be slow.
            if self.settled <= before or self.verdicts.confirmed == self.verdicts.read:
                self.run_commands(machine_log, until, awaited)
        except ReplayError:
            # Run the log again, so that the command that raised is treated like any other.
            if self.unreplayable == self.number:
                raise
            self.unreplayable = self.number
            self.restart(machine_log)
        # Running the commands may have taken long enough for new verdicts to arrive.
        self.read_verdicts(machine_log)
        if self.saver.saves:
            self.compact()
        if self.saver.is_due(machine_log):
            self.save()
        return (
            self.position < len(self.batch)
            or self.verdicts.read < machine_log.released
            or machine_log.taken < machine_log.released
            or self.stuck != 0
        )

    def run_commands(self, machine_log: MachineLog, until: float, awaited: Container[int]) -> None:
        while not (self.stuck or self.missing):
            if self.position == len(self.batch):
                available = max(0, self.verdicts.read - machine_log.taken)
                self.batch = machine_log.take(min(BATCH, available))
                self.position = 0
                if not self.batch:
                    break
            self.position, reason = self.context.run(
                self.batch,
                self.position,
                self.compiled_handlers,  # the loop leaves other commands to `finish_command`
                awaited,
                self.held,
                for_caller,
                self.on_command,
                self.verdicts.failed,
                int(min(until, MAX_UNTIL_S) * 1e9),
            )
            if reason == StopReason.SLOW:
                self.warn_slow()
            elif reason == StopReason.COMPARE:
                self.checkpoint()
            elif reason == StopReason.FAILED:
                self.finish_command(self.batch[self.position - 1], raised=True, awaited=awaited)
            elif reason == StopReason.SPECIAL:  # the compiled loop has stopped before the command
                started = time.monotonic()
                self.position += 1
                self.context.number += 1
                self.finish_command(self.batch[self.position - 1], raised=False, awaited=awaited)
                if time.monotonic() - started > SLOW_S:
                    self.warn_slow()
            if time.monotonic() > until:
                break

    def finish_command(self, command: bytes, raised: bool, awaited: Container[int]) -> None:
        """Handle the current command, which the compiled loop did not run, or `raised` there."""
        number = self.number
        verdict = self.verdicts.failed.get(number)
        recorded = None if verdict is None else verdict.raised
        key, _, _ = self.context.enter(command)
        self.note_use(key)
        value: Any = self.context.error
        self.context.error = None
        ended: Raised | None
        if recorded is not None and self.skips(key, recorded, awaited):
            ended, action = recorded, Action.SKIP
        elif key not in self.handlers:
            self.missing = number
            self.missing_key = key
            self.undecided[number] = Raised.FAILED
            self.failed[number] = None
            return
        else:
            try:
                value = value if raised else self.execute(command)
            except BaseException as error:
                value, raised = error, True
            ended = self.kind_of(value, key, command, recorded) if raised else None
            action = ACTIONS[recorded, ended]
        is_undecided = ended and recorded is None and settled_number(command) is not None
        description = describe(value) if is_undecided else ""
        is_kept = action is Action.KEEP
        if not is_kept:
            value = self.discard(action, command, value, raised, recorded)
        if ended and is_undecided:
            self.undecided[number] = ended
            self.errors[number] = description
        if self.on_command is not None:
            self.on_command(command if is_kept else b"")
        if number in awaited and b"/" in key:  # internal commands have no version and no result
            self.held.append((number, for_caller(value, is_kept and not raised)))
        del value  # an exception would form a cycle with this frame
        if self.count(command):
            self.checkpoint()
        if not (is_kept or action is Action.SKIP) and self.saver.is_worth_it():
            # Saving now leaves the next rollback little to replay.
            self.save_now()

    def skips(self, key: bytes, recorded: Raised, awaited: Container[int]) -> bool:
        """Return whether the current command, whose failure the log records, need not run."""
        if recorded is Raised.UNDONE:
            # The command changed nothing, so it runs only to give a waiting caller its message.
            is_awaited = self.number in awaited or self.context.seed in self.cache.awaited
            return not is_awaited or key not in self.handlers
        if recorded is Raised.REFUSED:
            return key in self.changed or not (key in self.handlers or key in self.edited)
        return True

    def discard(
        self, action: Action, command: bytes, value: Any, raised: bool, recorded: Raised | None
    ) -> Error:
        """Take back the current command, and return the error for its caller."""
        try:
            if action is Action.UNDO:
                self.undo_refusal(command, value)
                return cast(Refused, value)
            if action is Action.ROLL_BACK:
                return self.handle_exception(command, value)
            if action is Action.OVERRULE:
                if raised:
                    self.handle_exception(command, value)
                else:
                    self.undo(command)
                self.changed.add(label(command).encode())
            return self.fail(command, recorded is not Raised.FAILED, "failed on the other nodes")
        finally:
            del value  # an exception may hold this frame

    def kind_of(self, error: object, key: bytes, command: bytes, recorded: Raised | None) -> Raised:
        """Before cluster version 3, the log recorded no outcomes, and no refusal was undone."""
        if not isinstance(error, Refused):
            return Raised.FAILED
        if recorded is not None:
            return recorded
        undoes = self.versions.undoes_refusals(machine_of(key), self.peers())
        return Raised.UNDONE if undoes and settled_number(command) is not None else Raised.REFUSED

    def warn_slow(self) -> None:
        log.warning(
            "%s took more than a second, which delays all later commands",
            label(self.batch[self.position - 1]),
        )

    def count(self, command: bytes) -> bool:
        """Count the command's size, and return whether a checkpoint is due after it."""
        context = self.context
        context.unchecked_bytes += len(command)
        return context.unchecked_bytes >= context.every_bytes or context.at_ms >= context.next_ms

    def checkpoint(self) -> None:
        """Start a state comparison. All nodes do so after the same commands (see divergence.py)."""
        self.reset_checkpoint()
        if self.on_checkpoint is not None:
            self.on_checkpoint()

    def reset_checkpoint(self) -> None:
        """Start counting bytes and time toward the next checkpoint."""
        self.context.unchecked_bytes = 0
        self.context.next_ms = self.context.at_ms + COMPARE_MS

    # ------------------------------------------------------------------------------------ verdicts
    def read_verdicts(self, machine_log: MachineLog) -> None:
        """Apply the log's new verdicts on commands that have already run, and update `settled`."""
        look_ahead(machine_log, self.verdicts)
        while self.verdicts.new:
            number = self.verdicts.new.pop()
            self.errors.pop(number, None)
            differs = self.undecided.pop(number, None) != self.verdicts.failed[number].raised
            if (differs and number <= self.number) or number == self.missing:
                self.restart(machine_log)
        if not self.outvoted:
            decided = next(iter(self.undecided), self.number + 1) - 1
            self.settled = min(self.verdicts.confirmed, decided)
        if (received := self.verdicts.received) is None:
            return
        # Unless the runner is stuck, it runs the commands up to the received state before adopting
        # it, because they continue the search for the cause of the divergence.
        reached = self.verdicts.read if self.stuck else self.number
        if received.sender == 0:
            self.verdicts.received = None
            # This is the state of the single node that this one has joined.
            if received.number > self.durable and self.peers():
                adopt(received, machine_log)
                self.durable = received.number
                self.restart(machine_log)
        elif 0 < self.needed <= received.number <= reached:
            log.warning("%s; continuing from the state of another node", self.mismatch())
            adopt(received, machine_log)
            self.outvoted = 0
            self.copied = self.verdicts.read
            self.restart(machine_log)

    def outcomes(self, may_fail: Callable[[int], bool] = bool) -> bytes | None:
        """Return a record of the outcomes after `settled`, or None if there are none.

        It ends before a command that failed, unless `may_fail` accepts that command's number.
        """
        # A command that the program lacks has no outcome.
        last_run = self.number - 1 if self.missing else self.number
        last = min(last_run, self.settled + MAX_OUTCOMES)
        for number, raised in self.undecided.items():
            if raised is Raised.FAILED and not may_fail(number):
                last = min(last, number - 1)
                break
        if last <= self.settled:
            return None
        return outcomes_record(self.settled + 1, last, self.undecided)

    def mismatch(self) -> str:
        """Describe why the runner needs another node's state."""
        assert self.machine_log is not None
        if not self.stuck:
            return f"the state machines differ from those of other nodes at command {self.outvoted}"
        if self.stuck == self.missing:
            key = self.missing_key.decode()
            lacks = f"the log contains the command {key}, which this program lacks"
            return self.edited.get(self.missing_key, lacks).partition(";")[0]
        command = self.machine_log.replay()[self.stuck - self.machine_log.state_number - 1]
        return (
            f"the command {label(command)} has succeeded according to the log, but this "
            f"program raises {self.errors[self.stuck]}"
        )

    def is_outdated(self) -> bool:
        """Return whether the peers still run the blocking command in a form that this one lacks."""
        latest = self.versions.known | self.verdicts.announced
        announced = [latest[node] for node in self.peers() if node in latest]
        if self.missing_key in self.edited:
            return self.missing_key.decode() in self.versions.differing(announced)
        is_lacking = self.stuck == self.missing
        return is_lacking and any(self.missing_key.decode() in each for each in announced)

    def replay_error(self) -> FormatError:
        """Return the error that stops a stuck node."""
        advice = KEEP_OLD_CODE
        if self.stuck == self.missing:
            if self.missing_key in self.edited:
                return FormatError(self.edited[self.missing_key])
            advice = (
                "run a version that has it, or keep it with formerly=, retired=True or "
                "@NAME.was(VERSION); to roll back, first take a snapshot with the newest release "
                "that any node runs"
            )
        return FormatError(f"{self.mismatch()}; the data is intact; {advice}")

    # ------------------------------------------------------------------------------------ rollback
    def handle_exception(self, command: bytes, error: BaseException) -> Error:
        """Roll back a command that raised, and return the error for its caller.

        Errors that the command did not cause propagate: FormatError, and exceptions raised by
        signal handlers.
        """
        pass_interrupt(error)
        self.decode(command)
        self.undo(command)
        in_main = threading.current_thread() is threading.main_thread()
        if in_main and not isinstance(error, Exception):
            try:
                # Run the command again to find the source: its own sys.exit() recurs, but Ctrl-C
                # does not.
                self.execute(command)
            except BaseException as again:
                if type(again) is not type(error):
                    raise error from None
                self.undo(command)
            else:
                raise error
        log.error("%s failed and was rolled back\n%s", label(command), traceback_of(error))
        how, stored = f"failed with {describe(error)}", f"failed with {stored_description(error)}"
        return self.fail(command, False, how, stored=stored)

    def undo_refusal(self, command: bytes, error: Refused) -> None:
        started = time.monotonic()
        self.undo(command)
        self.fail(command, True, detail=message_of(error))
        now = time.monotonic()
        self.undo_due = max(self.undo_due, started) + (now - started) / UNDO_SHARE
        if now + SLOW_S / UNDO_SHARE < self.undo_due < math.inf:
            self.undo_due = math.inf
            log.warning(
                "over a tenth of the time goes to undoing refused commands, such as %s; if they "
                "raise Refused before any change, give the class REFUSALS_CHANGE_NOTHING = True",
                label(command),
            )

    def fail(
        self, command: bytes, refused: bool, how: str = "", detail: str = "", stored: str = ""
    ) -> Error:
        """Exclude the current command from replays, and return the error for its caller.

        `stored` replaces `how` in the ResultCache.
        """
        self.failed[self.number] = None
        # These messages are stored in the ResultCache and must not change.
        name = stored_label(command)
        error: Error
        brief: Error
        if refused:
            brief = error = Refused(f"the command {name} was refused")
        else:
            effect = "nothing was changed; its program has to be corrected"
            error = RequestError(detail := f"the command {name} {how}: {effect}")
            brief = RequestError(f"the command {name} {stored or how}: {effect}")
        _, cache_result, _ = CommandContext().enter(command)
        if cache_result:
            if not refused and settled_number(command) is not None:
                # Some nodes never run the command, so the cached message cannot name its exception.
                brief = RequestError(f"the command {name} failed: nothing was changed")
            self.remember(brief, ok=False, detail=detail)
            self.failed[self.number] = brief
        return type(error)(without_arguments(str(error)))

    def undo(self, command: bytes) -> None:
        """Restore the state from before the current command."""
        self.rewind(self.number - 1)
        self.context.number += 1
        self.context.enter(command)

    @deterministic
    def rewind(self, number: int) -> None:
        """Rebuild the state after command `number` from the newest saved state before it."""
        machine_log = self.machine_log
        context = self.context
        assert machine_log is not None
        save = self.saver.newest(number)
        self.machine_log = None  # if this is interrupted, the next `run` restarts
        started = time.monotonic()
        self.restore(save)
        loaded = time.monotonic()
        first, base = save.number, machine_log.state_number
        commands = machine_log.replay()[first - base : number - base]
        for current, command in enumerate(commands, first + 1):
            context.enter(command)
            if current not in self.failed:
                try:
                    self.replay(current, command)
                except Exception as cause:
                    pass_interrupt(cause)
                    raise ReplayError(f"{label(command)} raised {describe(cause)}") from None
            elif error := self.failed[current]:
                self.cache.add(current, context.at_ms, error, ok=False)
            if self.count(command):
                self.reset_checkpoint()
        context.number = number
        self.saver.load_s = loaded - started
        self.saver.replay_s += time.monotonic() - loaded
        self.machine_log = machine_log

    def at_settled(self, read: Callable[[], T]) -> T:
        """Call `read` on the state after the last command whose outcome is final."""
        number = self.number
        if number == self.settled:
            return read()
        self.rewind(self.settled)
        try:
            return read()
        finally:
            self.rewind(number)

    # -------------------------------------------------------------------------------------- saving
    def save(self, callback: Callable[[bytes], None] = ignore) -> None:
        """Save the current state, so that the commands leading to it can be dropped.

        A large state is saved by a child process. `callback` receives the state on success.
        """
        save = Save(self.number, b"", self.copy_decimal_context())
        self.saver.start(Job(save, self.saver.resets, callback), self.dump, self.wake)
        self.compact()

    @property
    def saving(self) -> bool:
        """Whether a child process is saving the state."""
        return self.saver.child is not None

    def save_now(self) -> None:
        """Like `save`, but always in this process."""
        if (state := self.saver.attempt(self.dump)) is not None:
            self.saver.add(Save(self.number, state, self.copy_decimal_context()))
            self.compact()

    def save_settled(self) -> bool:
        """Replace the commands whose outcomes are final by a state. Return whether that worked."""
        if self.needed or not (state := self.saver.attempt(partial(self.at_settled, self.dump))):
            return False
        self.saver.saves = [Save(self.settled, state, self.copy_decimal_context())]
        self.compact()
        return True

    def compact(self) -> None:
        """Replace queued commands by a saved state, once all outcomes in that state are final."""
        saver = self.saver
        while saver.saves and (number := saver.saves[0].number) <= self.settled:
            assert self.machine_log is not None
            saver.base = saver.saves.pop(0)
            self.machine_log.checkpoint(number, saver.base.state)
            self.failed = {each: error for each, error in self.failed.items() if each > number}
            self.verdicts.forget(number)

    def pieces(self, sender: int = 0) -> Iterator[bytes]:
        """Return the commands that log the state as of the last final outcome."""
        return pieces_of(sender, self.settled, self.verdicts.read, self.at_settled(self.dump))

    def announcement(self) -> bytes:
        return build_command(ANNOUNCE, ENCODER.encode((self.node, self.versions.announcement())))

    def has_new_commands(self, machine_log: MachineLog) -> bool:
        """Return whether the next start would have to repeat a command, or to drop a field."""
        is_saved_anew = machine_log.state_number > self.durable
        return is_saved_anew or self.has_dropped or not all(map(is_internal, machine_log.replay()))

    def pieces_for_next_start(self) -> Iterable[bytes]:
        """Like `pieces`, but log a failure. The next start then runs the commands again."""
        return self.saver.attempt(self.pieces) or ()

    @property
    def saved_size(self) -> int:
        """The size of the log's saved state in bytes."""
        return 0 if self.saver.base is None else len(self.saver.base.state)

    def has_backlog(self) -> bool:
        """Return whether too many commands have piled up since the saved state."""
        backlog = self.machine_log
        return backlog is not None and backlog.size > max(UNSAVED_BYTES, 4 * len(backlog.state))

    def check_backlog(self) -> None:
        """Raise RequestError if there is a backlog. Call this while saving fails."""
        if self.has_backlog():
            raise RequestError(
                f"the state machines cannot be saved ({self.saver.error}), so new "
                "commands are rejected; fix save() and restart the node"
            )


def adopt(state: StateAfter, machine_log: MachineLog) -> None:
    """Replace the commands up to a state that the log contains, unless they are gone already."""
    if state.number >= machine_log.state_number:
        machine_log.take(max(0, state.number - machine_log.taken))
        machine_log.checkpoint(state.number, state.state)
