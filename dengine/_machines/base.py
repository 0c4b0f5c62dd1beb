"""What a program writes to have an object of its own on every node: a class with commands.

    class Ledger(dengine.Machine):
        def __init__(self):
            self.accounts = {}

        @dengine.command
        def transfer(self, source: str, target: str, amount: int) -> int: ...

        @dengine.query
        def balance(self, account: str) -> int: ...

It decides what a command is, which arguments it takes, and how they lie in bytes. Where it runs is
the runner's (dengine/runner).
"""
from __future__ import annotations

import inspect
import weakref
from collections import namedtuple
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from random import Random
from types import MethodType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    get_type_hints,
    overload,
)

import msgspec

from dengine._machines import serialization
from dengine.errors import ConfigError, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.machine_loop import CommandContext

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
ENCODER = msgspec.msgpack.Encoder()
DECODER = msgspec.msgpack.Decoder()
KINDS = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
TAKEN = ("timeout", "consistency")      # arguments of every call
ATOMS = frozenset((int, str, bytes, float, bool, type(None)))


@dataclass
class Attachment:
    """What dengine keeps about a machine. It is not stored in the object, whose attributes all
    belong to the user."""

    initial: bytes                      # the state before the first command
    moment: CommandContext | None = None


attachments: dict[int, Attachment] = {}     # by id: a machine need not be hashable


def attachment(machine: Machine) -> Attachment:
    """Returns the attachment of a machine; the first call saves its initial state."""
    if id(machine) not in attachments:
        attachments[id(machine)] = Attachment(machine.save())
        weakref.finalize(machine, attachments.pop, id(machine)).atexit = False
    return attachments[id(machine)]


def moment_of(machine: Machine) -> CommandContext | None:
    found = attachments.get(id(machine))
    return None if found is None else found.moment


class Machine:
    """The base of a state machine. Its commands run on every node, in one order, once each; so
    they may look at nothing but their arguments, the object itself, `now` and `random`."""

    @property
    def now(self) -> datetime:
        """When this command was asked for, by the clock of the node that was asked; it never goes
        back. The same on all nodes."""
        moment = moment_of(self)
        if moment is None:                      # outside of a node, as in a test
            return datetime.now(UTC)
        return datetime.fromtimestamp(moment.at_ms / 1000, UTC)

    @property
    def random(self) -> Random:
        """Random numbers that are the same on all nodes."""
        moment = moment_of(self)
        if moment is None:
            return Random()
        if moment.rng is None:                # by this command
            moment.rng = Random(moment.seed)
        return moment.rng

    def save(self) -> bytes:
        """Returns the whole state. Override it, together with `load`, unless all attributes are
        plain data. Equal states must give equal bytes: sort what has no order, such as sets."""
        return serialization.dumps(vars(self))

    def load(self, data: bytes) -> None:
        """Replaces the state. An attribute that the data lacks gets its initial value."""
        initial = attachment(self).initial if id(self) in attachments else data
        vars(self).clear()
        vars(self).update(serialization.loads(initial), **serialization.loads(data))


class Call(Protocol[P, T_co]):
    """A command or query as a type checker sees it. `timeout` and `consistency` cannot be added to
    a ParamSpec, so the other arguments of a call that has one of them are not checked."""

    @overload
    def __call__(self, *args: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, *args: Any, timeout: float | None, **named: Any) -> T_co: ...
    @overload
    def __call__(self, *args: Any, consistency: str | None, **named: Any) -> T_co: ...


class Method(Generic[P, T]):
    """What a decorated method is on its class."""

    changes = True
    outdated = False                    # a newer version follows it
    retired = False
    formerly: tuple[str, ...] = ()

    if TYPE_CHECKING:
        # An awaited machine is typed as the class itself, so its calls arrive here.
        @overload
        def __call__(self, *args: P.args, **named: P.kwargs) -> Awaitable[T]: ...
        @overload
        def __call__(self, *args: Any, timeout: float | None, **named: Any) -> Awaitable[T]: ...
        @overload
        def __call__(self, *args: Any, consistency: str | None, **named: Any) -> Awaitable[T]: ...
        def __call__(self, *args: Any, **named: Any) -> Any: ...

    def __init__(self, function: Callable[Concatenate[Any, P], T], version: int = 1) -> None:
        self.function = function
        self.version = version
        self.older: dict[int, Method[Any, Any]] = {}
        self.name = function.__name__
        self.__doc__ = function.__doc__

    @overload
    def __get__(self, machine: None, owner: type) -> Self: ...
    @overload
    def __get__(self, machine: Machine, owner: type) -> Call[P, T]: ...
    def __get__(self, machine: Machine | None, owner: type) -> Any:
        return self if machine is None else MethodType(self.function, machine)

    def prepare(self) -> None:
        """Once all names of the module are known. Raises ConfigError."""
        title, inner = self.function.__qualname__, inspect.unwrap(self.function)
        if (inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner)
                or (self.changes and inspect.isgeneratorfunction(self.function))):
            raise ConfigError(f"{title} is async or a generator, so calling it would not run it: "
                              "nothing was started; write it as a plain method")
        _, *parameters = inspect.signature(self.function).parameters.values()
        hints = get_type_hints(self.function)
        for each in parameters:
            if each.kind not in KINDS:
                raise ConfigError(f"{title} takes {each}: nothing was started; give each argument "
                                  "a name and a position of its own")
            if each.name in TAKEN:
                raise ConfigError(f"{title} has an argument {each.name}, which each call has "
                                  "already: nothing was started; name it otherwise")
        self.names = [each.name for each in parameters]
        self.defaults = {each.name: each.default for each in parameters
                         if each.default is not each.empty}
        kinds = tuple(hints.get(name, Any) for name in self.names)
        self.kinds = tuple.__class_getitem__(kinds or ())
        self.exact = kinds if {*kinds} <= ATOMS else None   # else the decoder looks
        records = [*records_in(msgspec.inspect.type_info(self.kinds), set())]
        self.fields = {field.encode_name for each in records for field in each.fields}
        self.omitted = {field.encode_name for each in records for field in each.fields
                        if isinstance(each, msgspec.inspect.StructType)
                        and each.cls.__struct_config__.omit_defaults}
        self.decoder = msgspec.msgpack.Decoder(self.with_defaults(kinds) if self.defaults
                                               else self.kinds)
        self.returns = hints.get("return", Any)
        self.result_decoder = None
        if not any(self.returns is kind for kind in (Any, *ATOMS)):
            with suppress(TypeError):           # msgspec does not know the annotation
                self.result_decoder = msgspec.msgpack.Decoder(self.returns)
        self.takes = ", ".join(f"{name}: {getattr(kind, '__name__', kind)}"
                               for name, kind in zip(self.names, kinds, strict=True))
        for older in self.older.values():
            older.prepare()

    def with_defaults(self, kinds: tuple[Any, ...]) -> Any:
        """Returns a tuple type that also decodes calls from before optional arguments existed."""
        places = [f"a{place}" for place in range(len(kinds))]
        kind: Any = namedtuple("Arguments", places,  # type: ignore[misc]
                               defaults=[*self.defaults.values()])
        kind.__annotations__ = dict(zip(places, kinds, strict=True))
        return kind

    @property
    def shape(self) -> list[str]:
        """The positions of the arguments and the names of their fields, for other nodes."""
        return sorted({*map(str, range(len(self.names))), *self.fields})

    def encode(self, args: Sequence[Any], named: Mapping[str, Any],
               unknown: Collection[str] = ()) -> bytes:
        """Returns the arguments as all nodes get them. `unknown` is the part of `shape` that the
        program of some member lacks; it must have its default. Raises RequestError."""
        if named or len(args) != len(self.names):
            args = self.bound(args, named)
        try:
            data = ENCODER.encode(args)
            if unknown or tuple(map(type, args)) != self.exact:
                decoded = self.decoder.decode(data)
                self.check_fields(args, decoded)
                if unknown:
                    data = self.without(unknown, decoded)
        except (TypeError, OverflowError, ValueError, RecursionError) as error:
            raise self.refused(f": {error}") from None
        return data

    def check_fields(self, given: Sequence[Any], decoded: Sequence[Any]) -> None:
        """Raises ValueError if decoding has dropped a field, such as that of a subclass."""
        if self.fields and (names := {*dropped(builtins(given), builtins(decoded))} - self.omitted):
            raise ValueError(f"the annotated type has no field {min(names)}")

    def without(self, unknown: Collection[str], decoded: Sequence[Any]) -> bytes:
        """Encodes the arguments for older programs. Raises ValueError if these would lose data."""
        known = [value for place, value in enumerate(decoded) if str(place) not in unknown]
        with suppress(msgspec.ValidationError):
            reduced = ENCODER.encode(stripped(builtins(known), unknown))
            if tuple(self.decoder.decode(reduced)) == tuple(decoded):
                return ENCODER.encode(known)
        raise ValueError("not all nodes run a program that has the new arguments or fields yet")

    def natural(self, args: Sequence[Any], named: Mapping[str, Any]) -> Sequence[Any]:
        """Arguments as they come from JSON, which has no bytes and no dates. Raises RequestError.
        """
        if named or len(args) != len(self.names):
            args = self.bound(args, named)
        try:
            converted = tuple(msgspec.convert(args, self.kinds, str_keys=True))
            self.check_fields(args, converted)
        except (TypeError, ValueError, RecursionError) as error:
            raise self.refused(f": {error}") from None
        return converted

    def result(self, value: Any) -> Any:
        """Returns a copy of a result, of the annotated type if it fits. Raises TypeError."""
        if self.result_decoder is not None:
            with suppress(msgspec.ValidationError):
                return self.result_decoder.decode(ENCODER.encode(value))
        return plain(value)

    def refused(self, why: str) -> RequestError:
        until = (f" (version {self.version}, until all nodes have told that they know a newer one)"
                 if self.outdated else "")
        return RequestError(f"the call {self.name}({self.takes}){until}{why}: nothing was changed; "
                            "give these arguments, as plain data of these types")

    def bound(self, args: Sequence[Any], named: Mapping[str, Any]) -> list[Any]:
        """All arguments by their places."""
        given = dict(zip(self.names, args, strict=False))
        left = [name for name in self.names if name not in {**self.defaults, **given, **named}]
        twice = given.keys() & named
        if left or twice or len(args) > len(self.names) or not named.keys() <= {*self.names}:
            raise self.refused(f": {left[0]} is missing" if left else " was given others")
        return [{**self.defaults, **given, **named}[name] for name in self.names]


class Command(Method[P, T]):
    """Changes the state, on all nodes."""

    def was(self, version: int) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        """Decorates what the command did in an older version of the program: the log may hold
        some, and nodes that are still to be upgraded know no other."""
        def add(function: Callable[..., Any]) -> Callable[..., Any]:
            if version >= self.version or version in self.older:
                raise ConfigError(f"{self.name} is version {self.version}, and "
                                  f"{function.__qualname__} cannot be version {version}")
            self.older[version] = older = Method(function, version)
            older.name, older.outdated = self.name, True
            return function

        return add


class Query(Method[P, T]):
    """Reads the state, on one node."""

    changes = False


@overload
def command(function: Callable[Concatenate[Any, P], T]) -> Command[P, T]: ...
@overload
def command(*, version: int = 1, formerly: str | Sequence[str] = (), retired: bool = False,
            ) -> Callable[[Callable[Concatenate[Any, P], T]], Command[P, T]]: ...
def command(function: Any = None, *, version: int = 1, formerly: str | Sequence[str] = (),
            retired: bool = False) -> Any:
    """Marks a method that changes the state.

    version: raise it when the command takes or does something else, and keep the old code under
    `was`. formerly: the names that it had before. retired: new calls are refused, and those in the
    log are still replayed.
    """
    def mark(given: Any) -> Command[Any, Any]:
        made: Command[Any, Any] = Command(given, version)
        made.formerly = (formerly,) if isinstance(formerly, str) else tuple(formerly)
        made.retired = retired
        return made

    return mark if function is None else mark(function)


def query(function: Callable[Concatenate[Any, P], T]) -> Query[P, T]:
    """A method that only reads."""
    return Query(function)


def methods_of(kind: type) -> dict[str, Method[Any, Any]]:
    """Returns the commands and queries of a class, also by their former names. Raises ConfigError.
    """
    found = {each: value for each in dir(kind) if isinstance(value := getattr(kind, each), Method)}
    for method in [*found.values()]:
        method.prepare()
        for name in method.formerly:
            if found.setdefault(name, method) is not method:
                raise ConfigError(f"{kind.__name__}.{method.name} was formerly {name}, which is in "
                                  "use: nothing was started; a name cannot be used again")
    return found


def methods(machine: Machine, name: str) -> dict[str, Method[Any, Any]]:
    """Checks a machine, and returns its commands and queries. Raises ConfigError."""
    kind = type(machine)
    if not isinstance(machine, Machine):
        raise ConfigError(f"the machine {name} is {kind.__name__}: nothing was started; give an "
                          "object of a class that is derived from dengine.Machine")
    missing = [each for each in ("save", "load") if getattr(kind, each) is getattr(Machine, each)]
    has_slots = any(vars(base).get("__slots__") for base in kind.__mro__)
    if len(missing) == 1 or (missing and (has_slots or isinstance(machine, (dict, list, set)))):
        raise ConfigError(f"{kind.__name__} has no {missing[0]}: nothing was started; write both "
                          "save() -> bytes and load(data), or neither if the whole state is plain "
                          "data in ordinary attributes")
    for each in dir(kind) if missing else ():
        if (isinstance(getattr(kind, each), (dict, list, set)) and each not in vars(machine)
                and not (each.isupper() or each.startswith("__"))):
            raise ConfigError(f"{kind.__name__}.{each} belongs to the class, so it would not be "
                              "saved: nothing was started; set it in __init__, or write its name "
                              "in capitals if it is a constant")
    return methods_of(kind)


def records_in(kind: Any, seen: set[int]) -> Iterator[Any]:
    """Yields the dataclasses, structs and other types with fields within a type of msgspec."""
    if isinstance(kind, (tuple, msgspec.Struct)) and id(kind) not in seen:
        seen.add(id(kind))
        if hasattr(kind, "fields"):
            yield kind
        for part in kind if isinstance(kind, tuple) else msgspec.structs.astuple(kind):
            yield from records_in(part, seen)


def builtins(value: Any) -> Any:
    """Returns the value as dicts, lists and atoms, unless it has keys that have no such form."""
    try:
        return DECODER.decode(ENCODER.encode(value))
    except TypeError:
        return value


def dropped(given: Any, kept: Any) -> Iterator[str]:
    """Yields the names of the fields that `given` has and `kept` lacks."""
    if isinstance(given, dict) and isinstance(kept, dict):
        for name, value in given.items():
            if name in kept:
                yield from dropped(value, kept[name])
            elif str(name).isidentifier() and all(isinstance(each, str) for each in kept):
                yield name
    elif isinstance(given, list) and isinstance(kept, list):
        for pair in zip(given, kept, strict=False):
            yield from dropped(*pair)


def stripped(value: Any, names: Collection[str]) -> Any:
    """Returns the value without the fields that have these names."""
    if isinstance(value, dict):
        return {name: stripped(each, names) for name, each in value.items() if name not in names}
    return [stripped(each, names) for each in value] if isinstance(value, list) else value


def plain(value: Any) -> Any:
    """A result as its caller gets it: never a part of the state itself. Raises TypeError."""
    return value if type(value) in ATOMS else DECODER.decode(ENCODER.encode(value))
