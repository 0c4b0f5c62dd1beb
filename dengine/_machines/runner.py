"""Runs the commands of a program's state machines, in the order of the log, on one node.

It decides what comes of an exception, and when a state is saved. The node gives it orders and does
not wait for it: a slow command delays those behind it, and no heartbeat.

- A command that raises Refused has refused: it changed nothing before.
- After any other exception the state is restored to what it was before the command: from the state
  that was saved last, and the orders since.
- From cluster level 3 on, either is reported only when the log records it (dengine/_machines/verdicts.py).
  Later commands run meanwhile, and their results are held back.
- A node whose program lacks a command, or cannot decode its arguments, stops and says why.
"""
from __future__ import annotations

import logging
import sys
import threading
import time
import traceback
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from reprlib import repr as shortened
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls.machine_loop import SLOW_S, CommandContext, StopReason, look_ahead, settled_number
from dengine._machines import serialization
from dengine._machines.base import DECODER, ENCODER, Machine, Method, attachment, methods, plain
from dengine._machines.verdicts import CONFIRM, PIECE, REQUEST, VOTE, Verdicts
from dengine._system import fork
from dengine.errors import (
    ConfigError,
    Error,
    FormatError,
    OutcomeUnknownError,
    Refused,
    RequestError,
)

if TYPE_CHECKING:
    from dengine._core.store.machine_log import MachineLog

SAVED_BYTES = 4 << 20           # of orders, behind the newest state: then it is saved again
QUICK_S = 0.005                 # a state that takes no longer is saved at once, others by a child
QUICK_BYTES = 1 << 20           # what is known of one that was not saved yet
KEPT_MS = 60_000                # how long a result is kept for copies of its command, at most
KEPT, KEPT_BYTES = 50_000, 16 << 20         # so many of the newest
AGAIN_S = 10.0                  # after a state that could not be saved
EVERY_MS = 60_000               # by the time of the orders: then all nodes compare their states
EVERY_BYTES = 16 << 20          # likewise, of orders
UNSAVED_BYTES = 64 << 20        # of orders, while `save` fails: then no more commands are accepted
TEXT = 1000                     # characters of an exception that are reported
VOTED = 50_000                  # orders in one vote
AT_ONCE = 64                    # orders that are taken together

ENDS_COROUTINES = StopIteration, StopAsyncIteration
KEEP = ("start the previous program, or give the command a new version and keep the old code under "
        "@NAME.was(VERSION)")

log = logging.getLogger("dengine.machines")


# Orders of the runners themselves have keys that no command can have.
ANNOUNCE = b"@announce"         # node, its commands: which versions of them its program has
STATE = b"@state"               # node, number of an order, hash of the state behind it
WAY = b"@way"                   # node, first, last, step, hashes of states between two orders


class Saved(NamedTuple):
    """What came of saving the state."""

    resets: int                     # of the runner, when it began
    number: int                     # of the last order that it has
    state: bytes | None             # None: there is none, and `why`
    why: str
    then: Callable[[bytes], None] | None


class Typed(NamedTuple):
    """The result of a command whose return annotation matters."""

    convert: Callable[[Any], Any]
    value: Any


class Runner:
    """The machines of one program, and how far they are. One thread at a time calls it."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        """Raises ConfigError."""
        self.machines = dict(sorted(machines.items()))      # all nodes save them in one order
        self.methods = {name: methods(machine, name) for name, machine in machines.items()}
        self.moment = CommandContext()
        # The state of each before the first order. An object that was used before has it again.
        self.begun = {name: begun(machine, name) for name, machine in self.machines.items()}
        if len({id(machine) for machine in machines.values()}) < len(machines):
            raise ConfigError("one object has two names: nothing was started; make a machine for "
                              "each name")
        self.handlers: dict[bytes, tuple[Callable[..., Any], Callable[[bytes], Any]]] = {}
        for name, machine in machines.items():
            attachment(machine).moment = self.moment
            for method in self.methods[name].values():
                for each in (method, *method.older.values()) if method.changes else ():
                    for called in (method.name, *method.formerly):
                        self.handlers[key_of(name, called, each.version)] = (
                            handler_of(machine, each), each.decoder.decode)
        # Results of commands that may be asked for again, by the number of the order: when it was
        # given, and what it gave.
        self.once: OrderedDict[int, tuple[int, bytes]] = OrderedDict()
        self.once_bytes = 0
        self.details: dict[int, str] = {}       # of the failures among them; local to this node
        self.known: dict[int, dict[str, list[Any]]] = {}    # by node: see `versions`
        # All nodes compare their states at the same orders: after so many bytes, or so long.
        self.moment.every_bytes, self.every_ms = EVERY_BYTES, EVERY_MS
        # The newest version that all members have; 0: one has no such command. Empty: not known.
        self.agreed: dict[str, int] = {}
        self.unknown: dict[bytes, set[str]] = {}    # by key: what of its shape some member lacks
        self.handlers[ANNOUNCE] = self.announced, DECODER.decode
        # What only some nodes have to do with is no reason to stop.
        for key in (STATE, WAY, VOTE, CONFIRM, REQUEST, PIECE):
            self.handlers[key] = ignored, lambda _: ()
        self.orders: MachineLog | None = None
        self.taken: list[bytes] = []            # of which those from `place` on are to be done
        self.place = 0
        self.failed: set[int] = set()           # orders behind the saved state that were undone
        self.verdicts = Verdicts(0)
        self.settled = 0                        # up to this order all outcomes are final
        self.undecided: dict[int, bool] = {}    # orders that raised here: whether it was Refused
        self.errors: dict[int, str] = {}        # what each of them raised
        self.lacking = (0, b"")                 # number and key of a command that it does not have
        self.peers: Callable[[], list[int]] = list          # the other members
        self.held: dict[int, tuple[Any, bool]] = {}         # results behind an undecided order
        self.changed: set[bytes] = set()        # commands that no longer refuse what they refused
        self.resets = 0                         # how often the state was replaced
        self.saves: list[tuple[int, bytes]] = []            # not final yet: the oldest, the newest
        self.unsaved = ""                       # why the last attempt to save failed
        self.saved_bytes = SAVED_BYTES
        self.saving = False
        self.rests_until = 0.0                  # the state could not be saved
        self.child: fork.Child | None = None
        self.came: list[Saved] = []             # from a child, for the thread that runs orders
        self.wake: Callable[[], object] = ignored           # called, from any thread, when it came
        self.quick = True                       # the newest state was saved in QUICK_S
        self.checked = sys.flags.dev_mode       # does a command that refuses change nothing?
        self.on_order: Callable[[bytes], None] | None = None        # told of each that was done
        self.on_point: Callable[[], None] | None = None     # called where states are compared

    # ------------------------------------------------------------------------------- the state
    def saved(self) -> bytes:
        """All machines, and what belongs to them."""
        return ENCODER.encode((1, self.moment.at_ms, self.moment.unchecked_bytes, self.moment.next_ms,
                               [*self.once.items()], self.known,
                               {name: each.save() for name, each in self.machines.items()}))

    def comparable(self, state: bytes) -> bytes:
        """Returns bytes that are equal for the equal states of two nodes."""
        automatic = [name for name, each in self.machines.items()
                     if type(each).save is Machine.save]
        if not automatic:
            return state
        *rest, states = DECODER.decode(state)
        return ENCODER.encode((*rest, states | {name: states[name][:serialization.DIGEST]
                                                for name in automatic}))

    def load(self, state: bytes) -> None:
        """An empty one is that before the first order. A machine that it lacks begins anew. Raises
        FormatError."""
        said: Any = DECODER.decode(state) if state else (1, 0, 0, 0, [], {}, {})
        version, at_ms, since, next_ms, once, known, states = said
        if version != 1 or not states.keys() <= self.machines.keys():
            lacks = sorted(states.keys() - self.machines.keys()) or "a newer version of dengine"
            raise FormatError(f"the data of this node needs {lacks}, which this program lacks: it "
                              "stops and its data is untouched; start it with the program that has "
                              "the machines of its cluster")
        self.moment.unchecked_bytes, self.moment.next_ms, self.known = since, next_ms, known
        self.moment.at_ms, self.agreed = at_ms, {}
        self.once = OrderedDict((number, tuple(rest)) for number, rest in once)
        self.once_bytes = sum(len(result) for _, result in self.once.values())
        for name, machine in self.machines.items():
            try:
                machine.load(states.get(name, self.begun[name]))
            except (Exception, SystemExit) as error:
                raise FormatError(f"the machine {name} cannot load its saved state, "
                                  f"{described(error)}: the node stops and its data is untouched; "
                                  "start it with a program that can") from error
        self.quick = len(state) < QUICK_BYTES

    def follow(self, orders: MachineLog) -> None:
        """Starts again from the saved state of these orders."""
        self.taken, self.place = orders.replay(), 0
        self.load(orders.state)
        self.moment.number = self.settled = orders.state_number
        self.failed, self.undecided, self.errors, self.held, self.saves = set(), {}, {}, {}, []
        self.lacking = 0, b""
        self.resets += 1
        self.on_order = None
        self.verdicts = Verdicts(orders.state_number)
        look_ahead(orders, self.verdicts)
        self.verdicts.new = []
        self.orders = orders

    def begin_again(self) -> int:
        """A run was broken off somewhere, as by Ctrl+C: the next one begins with the saved state.
        Gives the last order whose result was surely delivered."""
        self.orders = self.on_order = None
        return min(self.undecided, default=self.number) - 1

    def close(self) -> None:
        """No order is run any more: the machines may be used by another runner."""
        self.moment.stopped = True
        if self.child is not None:
            self.child.end()

    # ------------------------------------------------------------------------------ the orders
    @property
    def number(self) -> int:
        """Of the order that was done last."""
        return self.moment.number

    @property
    def stuck(self) -> int:
        """The order that this program lacks, or on which it raises although the log says that it
        has succeeded; else 0."""
        first = next(iter(self.undecided), 0)
        if first == self.lacking[0]:
            return first
        return first if first <= self.verdicts.confirmed else 0

    def run(self, orders: MachineLog, until: float, results: dict[int, Any],
            tell: Callable[[Any, Any, bool], object], loop: object = None) -> bool:
        """Does what there is until this time. `tell` is called for each of `results` with the value
        or the exception, and whether it is a value; futures of `loop` are told at once. True: there
        is more."""
        if orders is not self.orders:
            self.follow(orders)
        self.read_verdicts(orders, results, tell)
        while self.came:
            self.take(self.came.pop(0))
        if self.stuck or self.lacking[0]:       # the state of another node comes through the log
            self.taken += orders.take(max(0, self.verdicts.read - orders.taken))
            return False
        self.run_orders(orders, until, results, tell, loop)
        self.settled = next(iter(self.undecided), self.number + 1) - 1
        self.keep_final()
        if (orders.size > max(self.saved_bytes, 2 * len(orders.state)) and not self.saving
                and not self.saves and time.monotonic() > self.rests_until):
            self.save()
        return self.place < len(self.taken) or self.verdicts.read < orders.released or (
            orders.taken < orders.released or self.stuck != 0)

    def run_orders(self, orders: MachineLog, until: float, results: dict[int, Any],
                   tell: Callable[[Any, Any, bool], object], loop: object) -> None:
        def told(waiter: Any, value: Any, well: bool) -> None:
            tell(waiter, *self.given(value, well))

        while not (self.stuck or self.lacking[0]):
            if self.place == len(self.taken):
                self.taken, self.place = orders.take(
                    min(AT_ONCE, max(0, self.verdicts.read - orders.taken))), 0
                if not self.taken:
                    break
            self.place, why = self.moment.run(
                self.taken, self.place, {} if self.checked or self.undecided else self.handlers,
                results, loop, told, self.on_order, self.verdicts.failed,
                int(min(until, 1e9) * 1e9))
            if why == StopReason.SLOW:
                self.tell_slow()
            elif why == StopReason.COMPARE:
                self.point()
            elif why != StopReason.DONE:
                begun = time.monotonic()
                self.place += why == StopReason.SPECIAL
                self.settle(self.taken[self.place - 1], why == StopReason.FAILED, results, told)
                if why == StopReason.SPECIAL and time.monotonic() - begun > SLOW_S:
                    self.tell_slow()
            if time.monotonic() > until:
                break

    def read_verdicts(self, orders: MachineLog, results: dict[int, Any],
                      tell: Callable[[Any, Any, bool], object]) -> None:
        """Acts on what the log says about the orders that were run already."""
        look_ahead(orders, self.verdicts)
        new, self.verdicts.new = self.verdicts.new, []
        if any(number <= self.number and number not in self.undecided for number in new):
            self.follow(orders)                 # it has succeeded here, and failed for the others
            return
        if self.lacking[0] in new:              # it has failed, so it need not be run
            self.follow(orders)
            return
        for number in new:
            self.undecided.pop(number, None)
            self.errors.pop(number, None)
        if new:
            self.settled = next(iter(self.undecided), self.number + 1) - 1
            for number in [each for each in self.held if each <= self.settled]:
                if (waiter := results.pop(number, None)) is not None:
                    tell(waiter, *self.held[number])
                del self.held[number]
        if self.stuck and self.verdicts.state is not None and self.verdicts.state[0] >= self.stuck:
            number, state = self.verdicts.state
            known, key = DECODER.decode(state)[5], self.lacking[1].decode()
            if any(key in known.get(node, ()) for node in self.peers()):
                raise self.cannot_replay()      # the command is not obsolete: this program is
            log.warning("%s; this node continues with the state of another one", self.mismatch())
            orders.take(max(0, number - orders.taken))
            orders.checkpoint(number, state)
            self.follow(orders)

    def vote(self, node: int, needed: list[int], above: int = 0) -> tuple[Any, ...]:
        """Returns the arguments of a VOTE on the undecided orders after `above`."""
        some = [each for each in self.undecided.items()
                if above < each[0] != self.lacking[0]][:VOTED]
        return (node, [number for number, refused in some if refused],
                [number for number, refused in some if not refused], needed)

    def mismatch(self) -> str:
        """Describes why the runner is stuck."""
        assert self.orders is not None
        if self.stuck == self.lacking[0]:
            return f"there is an order for {self.lacking[1].decode()}, which this program lacks"
        order = self.orders.replay()[self.stuck - self.orders.state_number - 1]
        return (f"the command {self.said(order)} has succeeded according to the log, and this "
                f"program raises {self.errors[self.stuck]}")

    def cannot_replay(self) -> FormatError:
        advice = KEEP if self.stuck != self.lacking[0] else (
            "start it with a version that has it, or keep it with formerly= or retired=True")
        return FormatError(f"{self.mismatch()}: the node stops and its data is untouched; {advice}")

    def tell_slow(self) -> None:
        log.warning("%s took more than a second: whatever comes behind it waits",
                    self.said(self.taken[self.place - 1]))

    def settle(self, order: bytes, raised: bool, results: dict[int, Any],
               tell: Callable[[Any, Any, bool], object]) -> None:
        """Finishes an order that the inner loop has left to the runner, or that `raised` there."""
        self.moment.number += not raised
        number, verdict = self.number, self.verdicts.failed.get(self.number)
        key = self.moment.enter(order)[0]
        value: Any = self.moment.error
        self.moment.error = None
        skipped = verdict is not None and (not verdict.refused or key in self.changed
                                           or key not in self.handlers)
        if key not in self.handlers and not skipped:
            self.lacking, self.undecided[number] = (number, key), False
            return
        well = False
        if not (raised or skipped):
            try:
                value, well = self.do(order), True
            except BaseException as error:
                value = error
        refused = not (well or skipped) and isinstance(value, Refused)
        if verdict is not None and not refused:
            if not skipped:                     # it was refused, and the program has changed
                if well:
                    self.undo(order)
                else:
                    self.examine(order, value)
                self.changed.add(key)
            value, well = self.fail(order, verdict.refused, "failed on the other nodes"), False
        elif not well:
            why = described(value)
            if not refused:
                value = self.examine(order, value)
            if verdict is None and settled_number(order) is not None:
                self.undecided[number], self.errors[number] = refused, why
        if self.on_order is not None:
            self.on_order(order if well or refused else b"")
        if self.undecided and number in results:
            self.held[number] = self.given(value, well)
        elif results and (waiter := results.pop(number, None)) is not None:
            tell(waiter, value, well)
        if self.count(order):
            self.point()
        if not (well or refused or skipped) and (state := self.saved_here()) is not None:
            self.keep(number, state)            # so that the next failure replays little

    def count(self, order: bytes) -> bool:
        """Returns whether the nodes compare their states after this order."""
        moment = self.moment
        moment.unchecked_bytes += len(order)
        return moment.unchecked_bytes >= moment.every_bytes or moment.at_ms >= moment.next_ms

    def point(self) -> None:
        """Here all nodes compare their states."""
        self.moment.unchecked_bytes, self.moment.next_ms = 0, self.moment.at_ms + self.every_ms
        if self.on_point is not None:
            self.on_point()

    def do(self, order: bytes) -> Any:
        """Runs its command, and counts nothing. Raises what that does, and FormatError."""
        is_kept = self.moment.enter(order)[1]
        handler, args = self.decoded(order)
        before = (self.saved_here() or b"") if self.checked else b""
        try:
            result = handler(*args)
        except Refused as error:
            if before and self.comparable(self.saved()) != self.comparable(before):
                log.error("a command refused (%s) and had changed the state before: that is in no "
                          "order that other nodes have; look first, then change", error)
            if is_kept:
                self.remember(error, well=False)
            raise
        if is_kept:
            self.remember(result, well=True)
        return result

    def decoded(self, order: bytes) -> tuple[Callable[..., Any], Any]:
        """Returns the function and the arguments of an order. Raises FormatError."""
        key, _, args = CommandContext().enter(order)
        handler, decode = self.handlers[key]
        try:
            return handler, decode(args)
        except Exception as error:              # a __post_init__ may raise anything
            raise FormatError(f"this program cannot decode the arguments of {self.said(order)}, "
                              f"{described(error)}: the node stops and its data is untouched; "
                              f"{KEEP}") from error

    def repeat(self, number: int, order: bytes) -> None:
        """One that was done before, so that its state is there again."""
        self.moment.number = number
        with suppress(Refused):
            self.do(order)

    # --------------------------------------------------------------- results for whoever asks again
    def remember(self, value: Any, well: bool) -> None:
        """Equally on all nodes: it is a part of the state."""
        value, well = self.given(value, well)
        kind = "" if well else "refused" if isinstance(value, Refused) else "failed"
        try:
            result = ENCODER.encode((kind, value if well else readable(value)))
        except Exception as error:              # an integer of many digits, for one
            result = ENCODER.encode(("failed", readable(no_plain(error))))
        self.once_bytes -= len(self.once.pop(self.number, (0, b""))[1])
        self.once[self.number] = self.moment.at_ms, result
        self.once_bytes += len(result)
        while self.once and (
                len(self.once) > KEPT or self.once_bytes > KEPT_BYTES
                or next(iter(self.once.values()))[0] < self.moment.at_ms - KEPT_MS):
            number, (_, gone) = self.once.popitem(last=False)
            self.details.pop(number, None)
            self.once_bytes -= len(gone)

    def result_of(self, number: int) -> Any:
        """What this order gave. Raises what its command raised, and OutcomeUnknownError."""
        known = self.once.get(number)
        if known is None:
            raise lost("was done, and its result is not kept any more")
        kind, value = DECODER.decode(known[1])
        if kind:
            raise (Refused if kind == "refused" else RequestError)(self.details.get(number, value))
        return value

    def given(self, value: Any, well: bool) -> tuple[Any, bool]:
        if not well:
            return value, False
        try:
            return value.convert(value.value) if type(value) is Typed else plain(value), True
        except Exception as error:              # whatever is in it
            return no_plain(error), False

    def said(self, order: bytes) -> str:
        key, _, args = CommandContext().enter(order)
        try:
            return f"{key.decode()} {shortened(DECODER.decode(args))}"
        except (TypeError, ValueError, RecursionError):     # such as keys that are dataclasses
            return key.decode()

    # -------------------------------------------------------------------------------- failures
    def examine(self, order: bytes, error: BaseException) -> Error:
        """Undoes an order that has raised, and returns the error for its caller. Raises what is not
        the fault of the command: FormatError, and the exceptions of signal handlers."""
        self.decoded(order)
        self.undo(order)
        in_main = threading.current_thread() is threading.main_thread()
        if in_main and not isinstance(error, Exception):
            try:                                # Ctrl+C does not come again, and sys.exit() does
                self.do(order)
            except BaseException as again:
                if type(again) is not type(error):
                    raise error from None
                self.undo(order)
            else:
                raise error
        log.error("%s failed, and nothing was changed by it", self.said(order), exc_info=error)
        return self.fail(order, False, f"failed with {described(error)}")

    def fail(self, order: bytes, refused: bool, how: str) -> Error:
        """Notes that an order is left out of the state, and returns the error for its caller."""
        self.failed.add(self.number)
        told = brief = Refused(f"the command {self.said(order)} was refused") if refused else (
            RequestError(f"the command {self.said(order)} {how}: nothing was changed; its program "
                         "has to be corrected"))
        if CommandContext().enter(order)[1]:
            if not refused and settled_number(order) is not None:   # some nodes never run it
                self.details[self.number] = str(told)
                brief = RequestError(f"the command {self.said(order)} failed: nothing was changed")
            self.remember(brief, well=False)
        return told

    def undo(self, order: bytes) -> None:
        """Restores the state from before the current order."""
        self.rewind(self.number - 1)
        self.moment.number += 1
        self.moment.enter(order)

    def rewind(self, number: int) -> None:
        """Restores the state after an earlier order, from the newest saved state before it."""
        orders, moment = self.orders, self.moment
        assert orders is not None
        first, state = max(each for each in [(orders.state_number, orders.state), *self.saves]
                           if each[0] <= number)
        self.load(state)
        for place, order in enumerate(orders.replay()[first - orders.state_number:number - orders.state_number],
                                      first + 1):
            moment.enter(order)
            if place not in self.failed:
                self.repeat(place, order)
            if self.count(order):
                moment.unchecked_bytes, moment.next_ms = 0, moment.at_ms + self.every_ms
        moment.number = number

    def settled_state(self) -> bytes:
        """Returns the state after the last order whose outcome is final."""
        number = self.number
        if number == self.settled:
            return self.saved()
        self.rewind(self.settled)
        try:
            return self.saved()
        finally:
            self.rewind(number)

    # -------------------------------------------------------------------------------- versions
    def versions(self) -> dict[str, list[Any]]:
        """What this node announces: the versions of each command, and the shape of each version."""
        found: dict[str, list[Any]] = {}
        for machine, methods_here in self.methods.items():
            for name, method in methods_here.items():
                if method.changes and not method.retired:
                    found[f"{machine}.{name}"] = sorted({method.version, *method.older})
                    for each in (method, *method.older.values()):
                        found[key_of(machine, name, each.version).decode()] = each.shape
        return found

    def announced(self, node: int, versions: dict[str, list[Any]]) -> None:
        self.known[node] = versions
        self.agreed = {}

    def agree(self, node: int, members: list[int]) -> dict[str, int]:
        """What all members have, as `node` has this program. Who has not told yet is taken to have
        the oldest version of each command, under its former name if it has one."""
        own = self.versions()
        others = [self.known.get(each) for each in members if each != node]
        renamed = {f"{machine}.{method.name}" for machine, found in self.methods.items()
                   for method in found.values() if method.formerly}
        self.unknown = {name.encode(): {part for told in others for part in shape
                                        if told is not None and part not in told.get(name, shape)}
                        for name, shape in own.items() if "/" in name}
        self.agreed = agreed = {name: max({*versions}.intersection(*(
            versions[:name not in renamed] if told is None else told.get(name, ())
            for told in others)), default=0) for name, versions in own.items() if "/" not in name}
        return agreed

    # ---------------------------------------------------------------------------------- saving
    def save(self, then: Callable[[bytes], None] | None = None) -> None:
        """The state of now takes the place of the orders that led to it. A large one is written by
        a child. `then` is given it; not at all if that fails."""
        assert self.orders is not None
        number, resets = self.number, self.resets

        def ended(state: bytes | None, why: str) -> None:
            self.came.append(Saved(resets, number, state, why, then))
            self.wake()

        if not self.quick:
            try:
                self.child = fork.fork(self.saved, ended)
                self.saving = True
                return
            except OSError as error:
                log.warning("no process could be made that saves the state, %s: it is saved here, "
                            "and all wait for it", error)
        begun = time.monotonic()
        state = self.saved_here()
        self.quick = time.monotonic() - begun < QUICK_S
        if state is not None:
            self.take(Saved(resets, number, state, "", then))

    def saved_here(self) -> bytes | None:
        try:
            return self.saved()
        except (Exception, SystemExit):         # of the program's own `save`
            self.not_saved(traceback.format_exc())
            return None

    def not_saved(self, why: str) -> None:
        self.rests_until = time.monotonic() + AGAIN_S
        self.unsaved = why.strip().rpartition("\n")[2][:TEXT]
        log.error("the state of the machines could not be saved: it is tried again after %d s, and "
                  "until it is saved all commands stay in memory and in the log; %s", AGAIN_S, why)

    def take(self, saved: Saved) -> None:
        """In the thread that runs orders, between two of them."""
        self.saving = False
        if saved.state is None:
            self.not_saved(saved.why)
            return
        if saved.resets == self.resets:
            self.keep(saved.number, saved.state)
            if saved.then is not None:
                saved.then(saved.state)

    def keep(self, number: int, state: bytes) -> None:
        assert self.orders is not None
        self.unsaved = ""
        if number >= (self.saves[-1][0] if self.saves else self.orders.state_number):
            self.saves[1:] = [(number, state)]
        self.keep_final()

    def keep_final(self) -> None:
        """Replaces orders by a saved state, once no outcome in that state can change."""
        while self.saves and self.verdicts.is_final(number := self.saves[0][0]) and (
                number < next(iter(self.undecided), number + 1)):
            assert self.orders is not None
            self.orders.checkpoint(*self.saves.pop(0))
            self.failed = {each for each in self.failed if each > number}
            self.verdicts.forget(number)

    def check_room(self) -> None:
        """Raises RequestError while commands pile up because the state cannot be saved."""
        if self.orders is not None and self.orders.size > max(UNSAVED_BYTES,
                                                              4 * len(self.orders.state)):
            raise RequestError(f"the state of the machines cannot be saved ({self.unsaved}), so no "
                               "more commands are accepted: nothing was changed; correct save() and"
                               " restart the node")


def handler_of(machine: Machine, method: Method[Any, Any]) -> Callable[..., Any]:
    function = method.function.__get__(machine)
    if method.result_decoder is None:
        return function  # type: ignore[no-any-return]
    return lambda *args: Typed(method.result, function(*args))


def begun(machine: Machine, name: str) -> bytes:
    """Its state before the first order. Raises ConfigError."""
    try:
        known = attachment(machine)
    except TypeError as error:
        if type(machine).save is not Machine.save:
            raise
        raise ConfigError(f"{type(machine).__name__} has no save, and {error}: nothing was started;"
                          " write save() -> bytes and load(data)") from None
    if known.moment is not None and not known.moment.stopped:
        raise ConfigError(f"the machine {name} is in use by another engine or store: nothing was "
                          "started; close that one first, or give an object of its own")
    if known.moment is not None:
        machine.load(known.initial)
    return known.initial


def answer(machine: Machine, method: Method[Any, Any], args: Any) -> Any:
    """Runs a query. What it raises becomes a RequestError too, as it is for a client."""
    try:
        return method.result(method.function(machine, *args))
    except (Error, KeyboardInterrupt):
        raise
    except BaseException as error:
        raised: Exception = RequestError(f"the query {method.name} failed with {described(error)}")
        if isinstance(error, Exception) and not isinstance(error, ENDS_COROUTINES):
            with suppress(TypeError, ValueError, AttributeError):   # not every class allows it
                reduced: Any = error.__reduce__()
                both = also_request_error(reduced[0])(*reduced[1])
                vars(both).update(vars(error), summary=str(raised))
                raised = both
        raise raised from error


@cache
def also_request_error(kind: Any) -> Any:
    return type(kind.__name__, (kind, RequestError), {})


def lost(why: str) -> OutcomeUnknownError:
    """For a command that stands in the log, and whose result nobody here knows."""
    error = OutcomeUnknownError(f"the command {why}: all nodes do it once, and its result is not "
                                "known here; ask the machine what has become of it")
    error.outcome = "OUTCOME_UNKNOWN"
    return error


def no_plain(error: Exception) -> RequestError:
    return RequestError(f"the command was done, and what it returned is no plain data: {error}; "
                        "return numbers, text, bytes, lists and dicts")


def readable(error: BaseException) -> str:
    """What it says, as text that can be sent."""
    try:
        return str(error).encode(errors="replace").decode()
    except (Exception, SystemExit):             # its __str__ is user code
        return "(no message)"


def described(error: BaseException) -> str:
    return f"{type(error).__name__}: {readable(error)[:TEXT]}".removesuffix(": ")


def ignored(*_: Any) -> None:
    """For what is only other nodes' business, or nobody's."""


def key_of(machine: str, command: str, version: int) -> bytes:
    return f"{machine}.{command}/{version}".encode()


def method_of(runner: Runner, machine: str, name: str) -> Method[Any, Any]:
    """Raises RequestError."""
    found = runner.methods.get(machine, {}).get(name)
    if found is not None and found.retired:
        raise RequestError(f"the command {machine}.{name} is retired: nothing was changed")
    if found is None:
        known = ", ".join(runner.methods.get(machine, ())) or "none"
        raise RequestError(f"the machine {machine!r} has no command {name!r}: nothing was changed; "
                           f"it has {known}")
    return found
