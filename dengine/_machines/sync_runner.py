"""Runs the state machines of a Store. Each calling thread runs all commands that are pending."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Mapping
from threading import RLock, get_ident
from typing import TYPE_CHECKING, Any

from dengine._core.calls.machines import (
    attach_runner,
    build_command,
    get_machine_log,
    propose_sync,
    stop_node,
)
from dengine._core.node.status import report
from dengine._machines.base import Machine
from dengine._machines.command_results import ResultOrError, outcome_unknown, run_query
from dengine._machines.runner import Runner
from dengine._machines.state import log
from dengine._machines.versions import key_of
from dengine._model.arguments import check_consistency
from dengine._model.interrupts import pass_interrupt
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.store import LocalStore
    from dengine._core.node.driver import Driver

CLOSE_S = 5.0  # how long closing waits for another thread's command, in order to save the state


class ThreadRunner:
    """Runs the machines of one Store in the threads that call them."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.runner = Runner(machines)
        self.lock = RLock()  # reentrant, because a query may call others
        self.running_thread = 0  # ident of the thread that is running commands
        self.awaited = range(0)  # commands that have a caller; none during replay
        self.results: dict[int, ResultOrError] = {}  # not yet collected by their callers
        self.is_announced = False

    def attach(self, driver: Driver) -> None:
        self.driver = driver
        self.runner.node = report(driver)["node_id"]
        attach_runner(driver, self.on_commands)

    def on_commands(self) -> None:
        """Called by the node, which stops applying the log while its queue of commands is full."""
        if self.runner.durable < 0:
            self.runner.skim(get_machine_log(self.driver))

    def begin(self, store: LocalStore) -> None:
        """Finish replaying the log. Every later command has a caller that waits for its result."""
        self.run_until(0, store)
        self.awaited = range(self.runner.number + 1, sys.maxsize)

    def log_state(self, store: LocalStore) -> None:
        """Call this before closing, so that the next program need not run any earlier command."""
        is_needed = self.runner.has_new_commands(get_machine_log(self.driver))
        if self.in_command or not (is_needed and self.lock.acquire(timeout=CLOSE_S)):
            return
        try:
            self.run_until(0, store)
            for piece in self.runner.pieces_for_next_start():
                propose_sync(store, piece)
        except Error as error:
            log.warning("the state machines were not saved before closing: %s", error)
        finally:
            self.lock.release()

    def announce(self, store: LocalStore) -> None:
        """Log the source and the initial values with which the first command is going to run."""
        runner = self.runner
        with self.lock:
            if not self.is_announced:
                self.run_until(0, store)
                for piece in runner.pieces_for_next_start() if any(runner.unsaved.values()) else ():
                    propose_sync(store, piece)
                if not runner.versions.is_announced(runner.node):
                    propose_sync(store, runner.announcement())
                self.is_announced = True

    def save(self, store: LocalStore) -> None:
        """Replace the commands so far by the saved state, so that a snapshot can omit them."""
        with self.lock:
            if not self.in_command:
                self.run_until(0, store)
                self.runner.save_now()

    def run_until(self, number: int, store: LocalStore) -> None:
        """Run all pending commands, and record the outcomes up to `number`, or all if it is 0.

        Raise OutcomeUnknownError if the store was closed in the meantime.
        """
        runner = self.runner
        with self.lock:
            if number in self.results:  # another thread has done the work
                return
            try:
                store.check()
            except Error:
                if number == 0:
                    raise
                raise outcome_unknown("had not run when the store was closed") from None
            self.run(number)
            while runner.settled < (number or runner.number):
                if runner.stuck:
                    stop_node(self.driver, error := runner.replay_error())
                    raise error
                record = runner.outcomes()
                assert record is not None
                try:
                    recorded = propose_sync(store, record)
                except Error:  # the next call retries
                    return
                self.run(recorded)

    def run(self, number: int) -> None:
        runner = self.runner
        self.running_thread = get_ident()
        try:
            while (
                runner.run(get_machine_log(self.driver), math.inf, self.awaited)
                or runner.verdicts.read < number
            ):
                pass
            # No variable holds an outcome, since the traceback of a failed one holds this frame.
            while runner.held and (done := runner.held[0][0]) <= runner.settled:
                self.results[done] = runner.held.popleft()[1]
                self.awaited = range(done + 1, sys.maxsize)
        except BaseException as error:
            runner.invalidate()  # after an interrupt, the next caller resumes the work
            pass_interrupt(error)
            if isinstance(error, Exception):
                stop_node(self.driver, error)
            raise
        finally:
            self.running_thread = 0

    @property
    def in_command(self) -> bool:
        """Whether the current thread is inside a command."""
        return self.running_thread == get_ident()

    def command(self, store: LocalStore, payload: bytes) -> object:
        """Append a command to the log, run it, and return its result."""
        if self.in_command:
            raise RequestError(
                "a command cannot submit another command; call the method on that "
                "machine's object directly"
            )
        if self.runner.saver.error:
            self.runner.check_backlog()
        if not self.is_announced:
            self.announce(store)
        number = propose_sync(store, payload)
        self.run_until(number, store)
        if number not in self.results:
            raise outcome_unknown("is in the log, but its outcome could not be recorded")
        value, ok = self.results.pop(number)
        if ok:
            return value
        try:
            raise value
        finally:
            # The exception would form a reference cycle with this frame.
            del value


class ThreadCalls:
    """A blocking proxy for a machine: `store.machine("ledger").transfer("ann", "bob", 5)`."""

    def __init__(self, store: LocalStore, runner: ThreadRunner, name: str) -> None:
        runner.runner.require_machine(name)
        self._store = store
        self._runner = runner
        self._name = name

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)
        runner = self._runner
        store = self._store
        method = runner.runner.method(self._name, name)
        machine = runner.runner.machines[self._name]
        key = key_of(self._name, method.name, method.version)

        # A Store has no peers to wait for, so `timeout` and `consistency` have no effect.
        def command(*args: object, timeout: float | None = None, **named: object) -> object:
            return runner.command(store, build_command(key, method.encode(args, named)))

        def query(
            *args: object,
            consistency: str | None = None,
            timeout: float | None = None,
            **named: object,
        ) -> object:
            check_consistency(consistency)
            decoded = method.decode(method.encode(args, named))
            store.check()
            with runner.lock:
                if runner.in_command:
                    return run_query(machine, method, decoded)
                runner.run_until(0, store)
                if runner.runner.settled < runner.runner.number:
                    # There was no space to record the outcomes, so `at_settled` replays commands in
                    # this thread.
                    runner.running_thread = get_ident()
                try:
                    return runner.runner.at_settled(lambda: run_query(machine, method, decoded))
                finally:
                    runner.running_thread = 0

        call = command if method.changes else query
        self.__dict__[name] = call
        return call
