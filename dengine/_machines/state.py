"""The replicated state of a node's machines: saving it, loading it, and applying one command.

`runner.py` builds on this to follow the log.

A runner owns one decimal context, and installs it around commands, loads and saves. It is a copy of
the opener's, but the default one in an unshared Engine with its own thread. A single rule would
change stored state. Each saved state remembers its context, so that an undo replays commands alike.
"""

from __future__ import annotations

import decimal
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial, wraps
from operator import attrgetter
from reprlib import repr as shortened
from typing import Any, NamedTuple, TypeVar, cast

from dengine import _later as later
from dengine._core.calls.machine_loop import CommandContext
from dengine._digest import blake2b
from dengine._machines import digests, serialization
from dengine._machines.base import Machine, attachment, methods
from dengine._machines.command_results import Entry, ResultCache, Typed, describe
from dengine._machines.initial import Original
from dengine._machines.method import DECODER, ENCODER, Method
from dengine._machines.saving import QUICK_BYTES, Saver
from dengine._machines.shapes import lacking
from dengine._machines.verdicts import CONFIRM, OUTCOMES, PIECE, REQUEST, VOTE
from dengine._machines.versions import (
    ANNOUNCE,
    HASH,
    INITIAL,
    Announcement,
    Versions,
    runnable_commands,
)
from dengine._model.interrupts import pass_interrupt
from dengine.errors import ConfigError, FormatError, Refused, RequestError

FORMAT = 1  # of `SavedState`
UNUSED = b"\0initial"  # follows an automatically saved initial state; `Machine.load` ignores it
# The next three are saved under these names as if they were unused machines. The notes are not
# compared between nodes.
NOTES = "\0notes"
DIGESTS = "\0digests"  # each machine's digest; absent while a member runs 0.10
CORRECTIONS = "\0corrections"  # the corrections of the ResultCache
USED = "\0used"  # this entry of `Notes.defaults`, which 0.10 ignores, has the used command keys
REMOVED_FIELDS = "DENGINE_REMOVED_FIELDS"

# The keys of internal commands start with @, so they cannot collide with those of user commands.
STATE = b"@state"  # node, command number, hash of the state after that command
SAMPLES = b"@way"  # node, first, last, step, hashes of the states in that range

KEEP_OLD_CODE = (
    "run the previous program, or give the command a new version and keep the old "
    "code under @NAME.was(VERSION)"
)

log = later.Logger("dengine.machines")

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
        for each in self.originals.values():
            each.note_assignments()
        try:
            self.context.running = True
            decimal.setcontext(self.decimal_context)
            result = method(self, *args)
            self.keep_decimal_context()
            return result
        finally:
            for each in self.originals.values():
                each.seen = vars(each.machine).copy()
            self.context.running = False
            decimal.setcontext(callers)

    return cast(F, call)


class Notes(NamedTuple):
    """Tells a program that lacks a machine or a field whether it would lose anything."""

    unused: list[str]  # machines in their initial state
    defaults: dict[str, serialization.Defaults]  # by machine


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

    def notes(self) -> Notes:
        data = self.machines.get(NOTES)
        return Notes(*DECODER.decode(data.removesuffix(UNUSED))) if data else Notes([], {})

    def extra(self, name: str) -> Any:
        """Return the DIGESTS or the CORRECTIONS."""
        data = self.machines.get(name)
        return DECODER.decode(data.removesuffix(UNUSED)) if data else {}

    def machines_in_use(self) -> set[str]:
        """Return the names of the machines that a program needs in order to load this state."""
        used = {name for name, data in self.machines.items() if not data.endswith(UNUSED)}
        return used.difference(self.notes().unused)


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
        self.initial_values = {  # of the machines that are saved automatically
            name: serialization.loads(self.initial[name])
            for name, machine in machines.items()
            if type(machine).save is Machine.save
        }
        # The default `load` replaces all attributes, so only a custom one needs the original.
        self.originals = {
            name: Original(machine)
            for name, machine in machines.items()
            if type(machine).load is not Machine.load
        }
        for machine in machines.values():
            attachment(machine).context = self.context
        self.node = 0  # this node's ID
        self.peers: Callable[[], list[int]] = list  # returns the other members' IDs
        self.decimal_context = decimal.getcontext().copy()
        # This becomes None once a machine has changed the settings.
        self.decimal_settings: object = decimal_settings(self.decimal_context)
        self.cache = ResultCache()
        hashes = {name: self.initial_hashes(name) for name in machines}
        self.versions = Versions(machines, self.methods, hashes, self.initial_digests())
        self.unused = {name: digests.hash_of(vars(machines[name])) for name in self.initial_values}
        self.has_dropped = False  # a loaded state had values of a field that was removed
        self.unsaved: dict[str, list[str]] = {}  # by machine, the keys of initial values in use
        self.handlers: dict[bytes, tuple[Handler, DecodeArguments]] = {}  # by command key
        self.used: set[bytes] = set()  # the keys of the commands that the log has had
        self.compiled_handlers: dict[bytes, tuple[Handler, DecodeArguments]] = {}  # see `note_use`
        self.edited: dict[bytes, str] = {}  # commands that must not run -> why; see `edits`
        self.basis: object = None  # what `compiled_handlers` and `edited` were derived from
        self.follow_announcements()
        self.ignore_internal_commands()
        self.handlers[ANNOUNCE] = self.record, DECODER.decode
        self.saver = Saver()
        # In development mode, verify the promise that refused commands change nothing.
        self.check_refusals = sys.flags.dev_mode and len(self.versions.undoing) < len(machines)

    def initial_hashes(self, name: str) -> dict[str, str]:
        if name not in self.initial_values:
            return {name + INITIAL: blake2b(self.initial[name], serialization.DIGEST).hex()}
        return {
            name + INITIAL + attribute: serialization.digest_of({"": value}, with_cycles=True).hex()
            for attribute, value in self.initial_values[name].items()
        }

    def initial_digests(self) -> dict[str, str]:
        found = {}
        for name, machine in self.machines.items():
            if name not in self.initial_values:
                found[name + INITIAL] = digests.hashed_save(machine.save)[1].hex()
            for attribute, value in self.initial_values.get(name, {}).items():
                found[name + INITIAL + attribute] = digests.digest_of({"": value}, True).hex()
        return found

    def ignore_internal_commands(self) -> None:
        """These are handled elsewhere or by some nodes only, and must not count as unknown."""
        for key in (ANNOUNCE, STATE, SAMPLES, OUTCOMES, VOTE, CONFIRM, REQUEST, PIECE):
            self.handlers[key] = ignore, lambda _: ()
        self.compiled_handlers = {}

    def note_use(self, key: bytes) -> None:
        """Add a command to `used`. Only then may the compiled loop run it, which notes nothing."""
        if b"/" in key:  # internal commands have no version
            self.used.add(key)
        if not self.check_refusals and (handler := self.handlers.get(key)) is not None:
            self.compiled_handlers[key] = handler

    # ------------------------------------------------------------------------------ other programs
    def record(self, node: int, announcement: Announcement) -> None:
        """Apply an ANNOUNCE command."""
        self.versions.known[node] = announcement
        self.follow_announcements()

    def follow_announcements(self) -> None:
        """Decide how to run the next commands, which the announced programs have submitted."""
        self.versions.agreed = {}
        announced = self.versions.of([self.node, *self.peers()])
        if self.basis == (announced, self.unsaved):
            return
        self.basis = announced, self.unsaved
        # The dict is cleared in place, because the compiled loop may be using it.
        self.compiled_handlers.clear()
        self.edited = edited = self.edits(self.versions.differing(announced))
        for key, machine, method in runnable_commands(self.methods):
            decode: DecodeArguments = method.decode
            # Checking for lost fields is slow. It is skipped if a member has announced no field
            # that this program lacks, because a field that any member lacks is logged only with its
            # default.
            shapes = [[*map(str, each[key.decode()])] for each in announced if key.decode() in each]
            if method.fields and all(lacking(method.shape, shape) for shape in shapes):
                decode = partial(decode_whole, self.machines[machine], method)
            self.handlers[key] = handler_of(self.machines[machine], method), decode
            if key in edited:
                del self.handlers[key]

    def edits(self, differing: dict[str, str]) -> dict[bytes, str]:
        """Describe, by command key, why a command would not do what it does in other programs."""
        edits = {}
        for key, machine, method in runnable_commands(self.methods):
            if original := differing.get(key.decode()):
                used = ", ".join(self.versions.edited_uses(key.decode()))
                where = f" (in {used}, which it uses)" if used else ""
                edits[key] = (
                    f"the source of {machine}.{method.name}, version {method.version}, differs "
                    f"from that which has run on this data{where}; the data is intact; give the "
                    "command a new version and keep the old code under "
                    f"@{method.name}.was({method.version}), or if the edit changes nothing that a "
                    "successful call does, add "
                    f'same_effect="{original}-{method.own_hash}" to its decorator'
                )
            elif changed := differing.keys() & self.unsaved.get(machine, ()):
                attribute = min(changed).replace(INITIAL, ".").rstrip(".")
                edits[key] = (
                    f"the initial value of {attribute} differs "
                    "from that which has run on this data; the data is intact; start the previous "
                    "release, and take a snapshot before you deploy this one"
                )
        return edits

    def check_against_peers(self) -> None:
        """Raise FormatError unless this program may announce itself."""
        versions = self.versions
        own = versions.known.get(self.node, {})
        differing = {
            key: hash
            for key, hash in versions.differing(versions.of(self.peers())).items()
            if INITIAL not in key or not versions.has_hash(own, key)
        }
        # A peer that announces a new initial value may have saved the old one, and still use it.
        differing |= {
            key: hash
            for key, hash in versions.differing([own]).items()
            if INITIAL in key and any(key + HASH in each for each in versions.of(self.peers()))
        }
        for message in self.edits(differing).values():
            raise FormatError(message)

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
        notes = Notes([], {USED: {key.decode(): {} for key in sorted(self.used)}})
        has_digests = self.versions.compare_digests([self.node, *self.peers()])
        found: dict[str, bytes] | None = {} if has_digests else None
        machines = {name: self.save_machine(name, notes, found) for name in self.machines}
        for name, extra in (DIGESTS, found), (CORRECTIONS, self.cache.corrections):
            if extra:
                machines[name] = ENCODER.encode(extra) + UNUSED
        saved = SavedState(
            format=FORMAT,
            at_ms=self.context.at_ms,
            unchecked_bytes=self.context.unchecked_bytes,
            next_ms=self.context.next_ms,
            results=[*self.cache.entries.items()],
            announcements=self.versions.known,
            machines=machines | {NOTES: ENCODER.encode(notes) + UNUSED},
        )
        return ENCODER.encode(saved)

    def save_machine(self, name: str, notes: Notes, found: dict[str, bytes] | None) -> bytes:
        """Serialize a machine, and add its digest to `found`, or else hash it as 0.10 does.

        Omitting an unused one would change the hash of the state.
        """
        machine = self.machines[name]
        if name not in self.initial_values:
            if found is None:
                data = machine.save()
            else:
                data, found[name] = digests.hashed_save(machine.save)
            if data == self.initial[name]:
                notes.unused.append(name)
            return data
        initial = self.initial_values[name]
        digest_of = serialization.digest_of if found is None else digests.digest_of
        data, notes.defaults[name] = serialization.dumps_with_defaults(
            vars(machine), initial, digest_of
        )
        if found is not None:
            found[name] = digest_in(data)
        is_unused = digest_in(data) in (digest_in(self.initial[name]), self.unused[name])
        return data + UNUSED if is_unused else data

    def comparable(self, state: bytes) -> bytes:
        """Return a canonical form of a serialized state, so that equal states give equal bytes."""
        saved = SavedState.decode(state)
        if found := saved.extra(DIGESTS):
            return ENCODER.encode(saved._replace(results=[], machines=found))
        machines = {
            name: digest_in(data) if name in self.initial_values else data
            for name, data in saved.machines.items()
            if name not in (NOTES, CORRECTIONS)
        }
        programs = [saved.announcements.get(each, {}) for each in (self.node, *self.peers())]
        # A node of 0.10 compares the results until every member has announced its hashes.
        if all(any(key.endswith(HASH) for key in each) for each in programs):
            # Results are not compared, because a set in a result has another order on each node.
            saved.results.clear()
        return ENCODER.encode(saved._replace(machines=machines))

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
        self.cache.load(saved.results, saved.extra(CORRECTIONS))
        defaults = saved.notes().defaults
        self.unsaved = {
            name: self.load_machine(name, saved.machines.get(name), defaults.get(name, {}))
            for name in self.machines
        }
        self.used.update(self.used_in(saved, defaults.get(USED)))
        self.versions.known = saved.announcements
        self.follow_announcements()
        self.saver.quick = len(state) < QUICK_BYTES

    def used_in(self, saved: SavedState, noted: Iterable[str] | None) -> list[bytes]:
        """Releases up to 0.10 noted none, so count what every node had of the machines in use."""
        if noted is not None:
            return [key.encode() for key in noted]
        in_use = saved.machines_in_use()
        return [
            key
            for key, machine, _ in runnable_commands(self.methods)
            if machine in in_use
            and all(key.decode() in each for each in saved.announcements.values())
        ]

    def load_machine(
        self, name: str, data: bytes | None, defaults: serialization.Defaults
    ) -> list[str]:
        """Return the keys of the initial values that stand in for something that was not saved."""
        token = serialization.reading.set(found := serialization.Reading(defaults))
        try:
            target = self.originals.get(name) or self.machines[name]
            target.load(self.initial[name] if data is None else data)
        except (Exception, SystemExit) as error:
            pass_interrupt(error)
            raise FormatError(
                f"the machine {name} cannot load its saved state: "
                f"{describe(error)}; the data is intact; run a program that can "
                "load it"
            ) from None
        finally:
            serialization.reading.reset(token)
        require_fields(self.machines[name], found.lacking, f"the saved state of {name}")
        self.has_dropped |= bool(found.lacking)
        if data is None:
            return [*self.versions.initial[name]]
        return [name + INITIAL + attribute for attribute in sorted(found.added)]

    # ------------------------------------------------------------------------------------ commands
    def execute(self, command: bytes) -> object:
        """Run a command without advancing `number`. Raise its exception, or FormatError."""
        key, cache_result, _ = self.context.enter(command)
        handler, args = self.decode(command)
        is_checked = self.check_refusals and machine_of(key) not in self.versions.undoing
        before = (self.saver.attempt(self.dump) or b"") if is_checked else b""
        try:
            result = handler(*args)
        except Refused as error:
            if before and self.comparable(self.dump()) != self.comparable(before):
                log.error(
                    "%s changed the state before raising Refused, although its "
                    "class has REFUSALS_CHANGE_NOTHING; validate first, then modify",
                    label(command),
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
        except FormatError:
            raise
        except Exception as error:  # a __post_init__ may raise anything
            pass_interrupt(error)
            raise FormatError(
                f"this program cannot decode the arguments of {label(command)}: "
                f"{describe(error)}; the data is intact; {KEEP_OLD_CODE}"
            ) from None

    def remember(self, value: object, ok: bool, detail: str = "") -> None:
        """Cache the current command's result for retries."""
        self.cache.add(self.number, self.context.at_ms, value, ok, self.context.seed, detail)


def decode_whole(machine: Machine, method: Method, data: bytes) -> Sequence[object]:
    fields = method.fields_dropped_from(data)
    require_fields(machine, fields, f"logged calls of {method.name}")
    return method.decode(data)


def require_fields(machine: Machine, fields: set[str], place: str) -> None:
    """Raise FormatError unless it is declared that these fields' values may be dropped."""
    removed = {*machine.REMOVED_FIELDS}
    removed.update(os.environ.get(REMOVED_FIELDS, "").replace(",", " ").split())
    if lost := sorted(each for each in fields if each.rpartition(".")[2] not in removed):
        names = sorted({each.rpartition(".")[2] for each in lost})
        raise FormatError(
            f"this program lacks the field {', '.join(lost)}, which has values in {place}; the "
            "data is intact; run the release that has it, or to drop those values for good, "
            f"give the machine's class REMOVED_FIELDS = {names}, or set "
            f"{REMOVED_FIELDS}={','.join(names)}"
        )


def announcements_in(commands: Iterable[bytes]) -> dict[int, Announcement]:
    """Return the last announcement of each node."""
    entered = map(CommandContext().enter, commands)
    return dict(DECODER.decode(args) for key, _, args in entered if key == ANNOUNCE)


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


def machine_of(key: bytes) -> str:
    return key.decode().rpartition(".")[0]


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
        if type(machine).save is not Machine.save:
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
        used = b"" if type(machine).load is Machine.load else machine.save()
        machine.load(known.initial)
        # Sizes are compared, because equal states can have different pickles.
        if len(known.initial) < len(used) <= len(machine.save()):
            raise ConfigError(
                f"the machine {name} has been used, and its `load` does not return it to its "
                "initial state; create a new object"
            )
    return known.initial


def ignore(*_: object) -> None:
    """Do nothing."""
