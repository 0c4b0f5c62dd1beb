"""The replicated state of a node's machines: saving it, loading it, and applying one command.

`runner.py` builds on this to follow the log.
"""

from __future__ import annotations

import decimal
import logging
import sys
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial, wraps
from operator import attrgetter
from reprlib import repr as shortened
from typing import Any, NamedTuple, TypeVar, cast

from dengine._core.calls.machine_loop import CommandContext
from dengine._machines import serialization
from dengine._machines.base import DECODER, ENCODER, Machine, Method, attachment, methods
from dengine._machines.command_results import MAX_ERROR_CHARS, Entry, ResultCache, Typed, describe
from dengine._machines.downgrade import Downgrade
from dengine._machines.sources import source_hash
from dengine._machines.verdicts import CONFIRM, OUTCOMES, PIECE, REQUEST, VOTE
from dengine._machines.versions import ANNOUNCE, Announcement, Versions, runnable_commands
from dengine._model.interrupts import pass_interrupt
from dengine.errors import ConfigError, FormatError, Refused, RequestError

QUICK_BYTES = 1 << 20  # a loaded state below this size is assumed to be quick to save
SAVE_RETRY_S = 10.0  # delay after a failed save
MAX_DROPPED_FIELDS = 1000  # that get a warning; the extra fields of a model can have any name
FORMAT = 1  # of `SavedState`
UNUSED = b"\0initial"  # follows an automatically saved initial state; `Machine.load` ignores it

# The keys of internal commands start with @, so they cannot collide with those of user commands.
STATE = b"@state"  # node, command number, hash of the state after that command
SAMPLES = b"@way"  # node, first, last, step, hashes of the states in that range

KEEP_OLD_CODE = (
    "run the previous program, or give the command a new version and keep the old "
    "code under @NAME.was(VERSION)"
)

log = logging.getLogger("dengine.machines")

Handler = Callable[..., object]  # runs a command
DecodeArguments = Callable[[bytes], Sequence[object]]
F = TypeVar("F", bound=Callable[..., object])
decimal_settings = attrgetter("prec", "rounding")


def deterministic(method: F) -> F:
    """Run a method of a MachineSet with the commands' time and decimal context, in any thread."""

    @wraps(method)
    def call(self: MachineSet, *args: Any) -> object:
        if self.context.running:
            return method(self, *args)
        callers = decimal.getcontext()
        try:
            self.context.running = True
            decimal.setcontext(self.decimal_context)
            result = method(self, *args)
            self.keep_decimal_context()
            return result
        finally:
            self.context.running = False
            decimal.setcontext(callers)

    return cast(F, call)


class SavedState(NamedTuple):
    """A MachineSet as it is saved: a MessagePack array of these fields."""

    format: int
    at_ms: int  # this and the next two are those of the CommandContext
    unchecked_bytes: int
    next_ms: int
    results: list[tuple[int, Entry]]  # of the ResultCache, with their command numbers
    announcements: dict[int, Announcement]  # by node
    machines: dict[str, bytes]  # what each machine's `save` returned

    @classmethod
    def decode(cls, data: bytes) -> SavedState:
        """Decode the result of `MachineSet.dump`. b"" is the state before the first command."""
        return cls(*DECODER.decode(data)) if data else cls(FORMAT, 0, 0, 0, [], {}, {})

    def machines_in_use(self) -> set[str]:
        """Return the names of the machines that a program needs in order to load this state."""
        return {name for name, data in self.machines.items() if not data.endswith(UNUSED)}


class DroppedFields:
    """Warns once for each field that another release has stored, and this program lacks."""

    def __init__(self) -> None:
        self.reported: set[tuple[str, str]] = set()

    def decode(self, machine: str, method: Method, data: bytes) -> Sequence[object]:
        """Decode the arguments of a logged command."""
        for field in method.fields_dropped_from(data):
            self.warn(field, f"logged calls of {machine}.{method.name}")
        return method.decode(data)

    def warn(self, field: str, place: str) -> None:
        if (field, place) not in self.reported and len(self.reported) < MAX_DROPPED_FIELDS:
            self.reported.add((field, place))
            log.warning(
                "this program lacks the field %s, and drops it from %s; unless you removed it on "
                "purpose, return to the release that has it",
                field,
                place,
            )


class MachineSet:
    """An application's state machines and the metadata replicated with them. Not thread-safe."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        """Raise ConfigError if a machine is invalid or already in use."""
        self.machines = dict(sorted(machines.items()))  # all nodes must save in the same order
        self.methods = {name: methods(machine, name) for name, machine in machines.items()}
        self.context = CommandContext()
        self.initial = {name: reset(machine, name) for name, machine in self.machines.items()}
        if len({id(machine) for machine in machines.values()}) < len(machines):
            raise ConfigError(
                "the same machine object is registered under two names; create one object per name"
            )
        for machine in machines.values():
            attachment(machine).context = self.context
        self.dropped = DroppedFields()
        self.handlers: dict[bytes, tuple[Handler, DecodeArguments]] = {}  # by command key
        self.add_handlers(check_fields=True)
        self.decimal_context = decimal.getcontext().copy()
        self.decimal_settings: object = decimal_settings(self.decimal_context)  # None: changed
        self.cache = ResultCache()
        sources = {name: source_hash(type(machine)) for name, machine in machines.items()}
        self.versions = Versions(self.methods, sources)
        self.downgrade = Downgrade(self.versions, self.context)
        self.handlers[ANNOUNCE] = self.downgrade.record, DECODER.decode
        self.ignore_internal_commands()
        self.quick = True  # whether the state can be saved without forking
        self.save_error = ""  # why the last save failed; empty after a success
        self.next_save_at = 0.0  # monotonic time before which a save is not retried
        self.check_refusals = sys.flags.dev_mode  # verify that refused commands change nothing

    def ignore_internal_commands(self) -> None:
        """These are handled elsewhere or by some nodes only, and must not count as unknown."""
        for key in (STATE, SAMPLES, OUTCOMES, VOTE, CONFIRM, REQUEST, PIECE):
            self.handlers[key] = ignore, lambda _: ()

    def add_handlers(self, check_fields: bool) -> None:
        for key, machine, method in runnable_commands(self.methods):
            decode: DecodeArguments = method.decode
            if check_fields and method.fields:
                decode = partial(self.dropped.decode, machine, method)
            self.handlers[key] = handler_of(self.machines[machine], method), decode

    def stop_checking_fields(self) -> None:
        """Call this once new commands use only fields that this program has. The check is slow."""
        self.add_handlers(check_fields=False)

    @property
    def number(self) -> int:
        """The number of the last command that was run."""
        return self.context.number

    def method(self, machine: str, name: str) -> Method:
        """Return a command or query. Raise RequestError if it is unknown or retired."""
        found = self.methods.get(machine, {}).get(name)
        if found is not None and found.retired:
            raise RequestError(f"the command {machine}.{name} is retired")
        if found is None:
            known = ", ".join(self.methods.get(machine, ())) or "none"
            raise RequestError(
                f"the machine {machine!r} has no command {name!r}; available: {known}"
            )
        return found

    def require_machine(self, name: str) -> None:
        """Raise RequestError if there is no machine with this name."""
        if name not in self.machines:
            known = ", ".join(self.machines) or "none"
            raise RequestError(f"there is no machine {name!r}; available: {known}")

    @deterministic
    def copy_decimal_context(self) -> decimal.Context:
        """Return the context in which the next command would run."""
        return decimal.getcontext().copy()

    def keep_decimal_context(self) -> None:
        """Keep what commands have changed, since logs of 0.7 rely on that. Snapshots lack it."""
        self.decimal_context = decimal.getcontext()
        if self.decimal_settings not in (None, decimal_settings(self.decimal_context)):
            self.decimal_settings = None
            log.error(
                "a state machine changed the decimal context, which is not saved, so other "
                "commands may round differently after a restart; use `decimal.localcontext`"
            )

    # ------------------------------------------------------------------------------- serialization
    @deterministic
    def dump(self) -> bytes:
        """Serialize all machines and their metadata."""
        saved = SavedState(
            format=FORMAT,
            at_ms=self.context.at_ms,
            unchecked_bytes=self.context.unchecked_bytes,
            next_ms=self.context.next_ms,
            results=[*self.cache.entries.items()],
            announcements=self.versions.known,
            machines={name: self.save_machine(name) for name in self.machines},
        )
        return ENCODER.encode(saved)

    def save_machine(self, name: str) -> bytes:
        """Serialize a machine, and mark it if a program without it would lose nothing.

        Omitting such a machine would give the state another hash than in release 0.8.
        """
        machine = self.machines[name]
        data = machine.save()
        if is_saved_automatically(machine) and digest_in(data) == digest_in(self.initial[name]):
            return data + UNUSED
        return data

    def try_dump(self) -> bytes | None:
        """Like `dump`, but log a failure and return None."""
        try:
            return self.dump()
        except (Exception, SystemExit):  # raised by the application's `save`
            self.report_save_error(traceback.format_exc())
            return None

    def report_save_error(self, trace: str) -> None:
        self.next_save_at = time.monotonic() + SAVE_RETRY_S
        *_, last_line = trace.strip().split("\n")
        self.save_error = last_line[:MAX_ERROR_CHARS]
        log.error(
            "the state machines could not be saved; retrying in %d s and keeping all "
            "commands in memory and in the log until then: %s",
            SAVE_RETRY_S,
            trace,
        )

    def comparable(self, state: bytes) -> bytes:
        """Return a canonical form of a serialized state, so that equal states give equal bytes."""
        automatic = [name for name, each in self.machines.items() if is_saved_automatically(each)]
        if not automatic:
            return state
        saved = SavedState.decode(state)
        digests = {name: digest_in(saved.machines[name]) for name in automatic}
        return ENCODER.encode(saved._replace(machines=saved.machines | digests))

    @deterministic
    def load(self, state: bytes) -> None:
        """Replace the state. Raise FormatError if this program cannot load it.

        Machines that `state` lacks are reset to their initial state, so b"" resets all of them.
        """
        saved = SavedState.decode(state)
        unknown = saved.machines_in_use() - self.machines.keys()
        if saved.format != FORMAT or unknown:
            missing = sorted(unknown) or "a newer version of dengine"
            raise FormatError(
                f"this node's data requires {missing}, which this program lacks; the "
                "data is intact; run a program that has all of the cluster's state "
                "machines"
            )
        self.context.at_ms = saved.at_ms
        self.context.unchecked_bytes = saved.unchecked_bytes
        self.context.next_ms = saved.next_ms
        self.versions.load(saved.announcements)
        self.cache.load(saved.results)
        self.downgrade.update()
        for name, machine in self.machines.items():
            try:
                with serialization.collecting_dropped_fields() as fields:
                    machine.load(saved.machines.get(name, self.initial[name]))
            except (Exception, SystemExit) as error:
                pass_interrupt(error)
                raise FormatError(
                    f"the machine {name} cannot load its saved state: "
                    f"{describe(error)}; the data is intact; run a program that can "
                    "load it"
                ) from error
            for field in sorted(fields):
                self.dropped.warn(field, f"the saved state of {name}")
            if fields or not is_saved_automatically(machine):  # its own `load` may drop any
                # A peer's state need not show what this node once announced.
                self.downgrade.update(compare_with_peers=True)
        self.quick = len(state) < QUICK_BYTES

    # ------------------------------------------------------------------------------------ commands
    def execute(self, command: bytes) -> object:
        """Run a command without advancing `number`. Raise its exception, or FormatError."""
        _, cache_result, _ = self.context.enter(command)
        handler, args = self.decode(command)
        before = (self.try_dump() or b"") if self.check_refusals else b""
        try:
            result = handler(*args)
        except Refused as error:
            if before and self.comparable(self.dump()) != self.comparable(before):
                log.error(
                    "a command changed the state before raising Refused (%s), so the nodes "
                    "may diverge; validate first, then modify",
                    error,
                )
            if cache_result:
                self.remember(error, ok=False)
            raise
        if cache_result:
            self.remember(result, ok=True)
        return result

    @deterministic
    def replay(self, number: int, command: bytes) -> None:
        """Run an earlier command again to rebuild the state."""
        self.context.number = number
        with suppress(Refused):
            self.execute(command)

    def decode(self, command: bytes) -> tuple[Handler, Sequence[object]]:
        """Return a command's function and arguments. Raise FormatError if they do not decode."""
        key, _, args = CommandContext().enter(command)
        handler, decode = self.handlers[key]
        try:
            return handler, decode(args)
        except Exception as error:  # a __post_init__ may raise anything
            pass_interrupt(error)
            raise FormatError(
                f"this program cannot decode the arguments of {label(command)}: "
                f"{describe(error)}; the data is intact; {KEEP_OLD_CODE}"
            ) from error

    def remember(self, value: object, ok: bool, detail: str = "") -> None:
        """Cache the current command's result for retries."""
        self.cache.add(self.number, self.context.at_ms, value, ok, self.context.seed, detail)


def label(command: bytes) -> str:
    """Return a command's key, for messages. Its arguments may be secret."""
    key, _, _ = CommandContext().enter(command)
    return key.decode()


def stored_label(command: bytes) -> str:
    """Return a command's key and abbreviated arguments, as the ResultCache has them."""
    key, _, args = CommandContext().enter(command)
    try:
        return f"{key.decode()} {shortened(DECODER.decode(args))}"
    except (TypeError, ValueError, RecursionError):  # e.g. dict keys that are dataclasses
        return key.decode()


def is_saved_automatically(machine: Machine) -> bool:
    return type(machine).save is Machine.save


def digest_in(automatically_saved: bytes) -> bytes:
    return automatically_saved[: serialization.DIGEST]


def handler_of(machine: Machine, method: Method) -> Handler:
    function: Handler = method.function.__get__(machine)
    if method.decode_result is None:
        return function
    return lambda *args: Typed(method, function(*args))


def reset(machine: Machine, name: str) -> bytes:
    """Return the machine's initial state, and restore it if the object was used before.

    Raise ConfigError if the machine cannot be saved or is still in use.
    """
    try:
        known = attachment(machine)
    except TypeError as error:
        if not is_saved_automatically(machine):
            raise
        raise ConfigError(
            f"{type(machine).__name__} has no save method, and {error}; define "
            "save() -> bytes and load(data)"
        ) from None
    if known.context is not None and not known.context.stopped:
        raise ConfigError(
            f"the machine {name} is in use by another engine or store; close that "
            "first, or create a separate object"
        )
    if known.context is not None:
        machine.load(known.initial)
    return known.initial


def ignore(*_: object) -> None:
    """Do nothing."""
