"""State machines of a Store: whichever thread calls one runs what is due.

It decides who runs commands, and who gets which result.
"""
from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from threading import RLock, get_ident
from typing import TYPE_CHECKING, Any

from dengine._core.calls.machines import give_up, level, made, order_here, orders, serve
from dengine._machines.base import ENCODER, Machine
from dengine._machines.runner import Runner, answer, key_of, lost, method_of
from dengine._machines.verdicts import CONFIRM, VOTE
from dengine.client._commands.kv import check_policy
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.store import LocalStore
    from dengine._core.node.driver import Driver


class Every(dict[int, Any]):
    """Somebody waits for each result behind that of order `after`, or will in a moment."""

    def __init__(self, after: int) -> None:
        super().__init__()
        self.after = after

    def __bool__(self) -> bool:
        return True

    def __contains__(self, number: Any) -> bool:
        return bool(number > self.after)

    def pop(self, number: int, default: Any = None) -> int | None:
        return number if number > self.after else None


class ThreadRunner:
    """The machines of one Store."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.runner = Runner(machines)
        self.lock = RLock()                     # a query may call others
        self.runs = 0                           # the thread that runs orders
        self.wanted: Every | None = None        # until all that the log had is run
        self.results: dict[int, tuple[Any, bool]] = {}      # that nobody has taken yet

    def attach(self, driver: Driver) -> None:
        self.driver = driver
        serve(driver, self.told)

    def told(self) -> None:
        """In a turn. While the log is read nobody else runs its orders, of which no more are
        applied than may wait."""
        if self.wanted is None:
            self.run_until(0)

    def begin(self, store: LocalStore) -> None:
        """Runs the rest of the log: from now on somebody waits for each result."""
        self.run_until(0, store)
        self.wanted = Every(self.runner.number)

    def close(self) -> None:
        self.runner.close()

    def order(self, key: bytes, args: bytes) -> bytes:
        return made(key, args, False, 0, 0, self.runner.settled if level(self.driver) >= 3 else None)

    def confirm(self, store: LocalStore) -> None:
        """Records in the log that the commands so far have succeeded. Raises what a write does."""
        with self.lock:
            if not self.in_command and not self.runner.verdicts.is_final(self.runner.settled):
                self.run_until(order_here(store, self.order(CONFIRM, b"")), store)

    def leave(self, store: LocalStore) -> None:
        """Confirms before the store is closed, unless another thread is in a command."""
        if self.lock.acquire(blocking=False):
            try:
                with suppress(Error):
                    self.confirm(store)
            finally:
                self.lock.release()

    def save(self, store: LocalStore) -> None:
        """Replaces the commands so far by the state, so that a snapshot needs none of them."""
        with self.lock:
            if not self.in_command:
                self.run_until(0, store)
                if (state := self.runner.saved_here()) is not None:
                    self.runner.keep(self.runner.number, state)
                with suppress(Error):           # a full disk is what a snapshot may help with
                    self.confirm(store)

    def run_until(self, number: int, store: LocalStore | None = None) -> None:
        """Runs all that there is, and at least up to this order. With a `store` it also records
        failures in the log. Raises OutcomeUnknownError if the store was closed meanwhile."""
        with self.lock:
            if store is not None:
                try:
                    store.check()
                except Error:
                    if number == 0:
                        raise
                    raise lost("was not run before the store was closed") from None
            self.run(number)
            while store is not None and self.runner.undecided:
                if self.runner.stuck:
                    give_up(self.driver, error := self.runner.cannot_replay())
                    raise error
                try:
                    number = order_here(store, self.order(
                        VOTE, ENCODER.encode(self.runner.vote(0, [0]))))
                except Error:                   # the next call tries again
                    return
                self.run(number)

    def run(self, number: int) -> None:
        def keep(place: int, value: Any, well: bool) -> None:
            self.results[place] = value, well

        runner = self.runner
        self.runs = get_ident()
        try:
            while (runner.run(orders(self.driver), math.inf, self.wanted or {}, keep)
                   or runner.verdicts.read < number):
                pass
        except Exception as error:
            give_up(self.driver, error)
            raise
        except BaseException:                   # Ctrl+C: whoever comes next goes on
            told = runner.begin_again()
            if self.wanted is not None:
                self.wanted = Every(max(self.wanted.after, told))
            raise
        finally:
            self.runs = 0

    @property
    def in_command(self) -> bool:
        """Is it a command that asks?"""
        return self.runs == get_ident()

    def command(self, store: LocalStore, order: bytes) -> Any:
        if self.in_command:
            raise RequestError("a command of a machine cannot give another one: nothing was "
                               "changed; call the method of that machine's object")
        if self.runner.unsaved:
            self.runner.check_room()
        number = order_here(store, order)
        self.run_until(number, store)
        with self.lock:
            self.runner.held.pop(number, None)
            found = self.results.pop(number, None)
        if found is None:
            raise lost("is in the log, and was interrupted before its outcome was recorded")
        value, well = found
        if not well:
            raise value
        return value


class ThreadCalls:
    """A machine as threads call it: `store.machine("ledger").transfer("ann", "bob", 5)`."""

    def __init__(self, store: LocalStore, runner: ThreadRunner, name: str) -> None:
        if name not in runner.runner.machines:
            known = ", ".join(runner.runner.machines) or "none"
            raise RequestError(f"there is no machine {name!r}: nothing was changed; there is "
                               f"{known}")
        self._store, self._runner, self._name = store, runner, name

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)
        runner, store = self._runner, self._store
        method = method_of(runner.runner, self._name, name)
        machine = runner.runner.machines[self._name]
        key = key_of(self._name, method.name, method.version)

        # A store has no other node to wait for, so `timeout` and `consistency` change nothing.
        def command(*args: Any, timeout: float | None = None, **named: Any) -> Any:
            return runner.command(store, runner.order(key, method.encode(args, named)))

        def query(*args: Any, consistency: str | None = None, timeout: float | None = None,
                  **named: Any) -> Any:
            check_policy(consistency)
            given = method.decoder.decode(method.encode(args, named))
            store.check()
            with runner.lock:
                if not runner.in_command:
                    runner.run_until(0, store)
                return answer(machine, method, given)

        call = command if method.changes else query
        self.__dict__[name] = call
        return call
