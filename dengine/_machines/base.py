"""The API for defining a replicated state machine: a class with commands and queries.

    class Ledger(dengine.Machine):
        def __init__(self):
            self.accounts = {}

        @dengine.command
        def transfer(self, source: str, target: str, amount: int) -> int: ...

        @dengine.query
        def balance(self, account: str) -> int: ...

This module validates such classes. method.py converts their calls, and runner.py runs the commands.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import UTC
from random import Random
from types import MethodType
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    overload,
)

from dengine._machines import serialization, sources
from dengine._machines.method import (
    Method,
    methods_of,
)
from dengine._system.unpatched import datetime
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from dengine._core.calls.machine_loop import CommandContext

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


@dataclass
class Attachment:
    """dengine's data about a machine, stored separately because the user owns all attributes."""

    initial: bytes  # the state before the first command
    names: frozenset[str]  # of its attributes
    context: CommandContext | None = None


attachments: dict[int, Attachment] = {}  # keyed by id(), as machines need not be hashable
# This stands in for the attachment of a machine that no node has used, as in a unit test.
UNATTACHED = Attachment(b"", frozenset())
# By id() of a machine with its own `load`, the id() of each argument of its constructor. These
# objects belong to the application, so an undo does not reset them; see initial.py.
arguments: dict[int, set[int]] = {}


def attachment(machine: Machine) -> Attachment:
    """Return the machine's attachment. The first call saves its initial state."""
    if id(machine) not in attachments:
        attachments[id(machine)] = Attachment(machine.save(), frozenset(vars(machine)))
        weakref.finalize(machine, attachments.pop, id(machine)).atexit = False
    return attachments[id(machine)]


class Machine:
    """Base class of replicated state machines.

    Decorate methods that modify the state with `@dengine.command`, and methods that only read it
    with `@dengine.query`. Every node runs each command exactly once, in the same order. Commands
    must therefore be deterministic: they may use only their arguments, the machine's own state,
    `self.now` and `self.random`.
    """

    REMOVED_FIELDS: ClassVar[Collection[str]] = ()
    """The names of fields that your classes no longer have, and whose values may be dropped."""
    REFUSALS_CHANGE_NOTHING: ClassVar[bool] = False
    """Promises that commands raise `Refused` before any change, which saves undoing them."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        sources.remember(cls)

    if not TYPE_CHECKING:  # type checkers must go on using the signature of `__init__`

        def __new__(cls, *args, **named):
            create = super().__new__
            # `object` rejects arguments, which is right only if no constructor takes them.
            is_taken = create is object.__new__ and cls.__init__ is not object.__init__
            self = create(cls) if is_taken else create(cls, *args, **named)
            if (args or named) and cls.load is not Machine.load:
                arguments[id(self)] = {*map(id, args), *map(id, named.values())}
                weakref.finalize(self, arguments.pop, id(self)).atexit = False
            return self

    @property
    def now(self) -> datetime:
        """In a command, the time at which it was submitted, in UTC.

        That is taken from the clock of the node that received the command, is the same on all
        nodes, and never decreases. In a query, it is the current time, or that of the last command
        if that is later. Outside a node, as in a unit test, it is the current time.
        """
        context = attachments.get(id(self), UNATTACHED).context
        if context is None:  # not attached to a node
            return datetime.now(UTC)
        at_ms = context.at_ms if context.running else max(context.at_ms, time.time_ns() // 10**6)
        return datetime.fromtimestamp(at_ms / 1000, UTC)

    @property
    def random(self) -> Random:
        """A random number generator that yields the same sequence on all nodes."""
        context = attachments.get(id(self), UNATTACHED).context
        if context is None:
            return Random()
        if context.rng is None:  # first use in this command
            context.rng = Random(context.seed)
        return context.rng

    def save(self) -> bytes:
        """Serialize the whole state.

        The default handles attributes that are plain data. For anything else, override both `save`
        and `load`. Equal states must produce equal bytes, so sort unordered collections like sets.
        """
        return serialization.dumps(vars(self), attachments.get(id(self), UNATTACHED).names)

    def load(self, data: bytes) -> None:
        """Replace the state with `data`, as returned by `save`.

        By default, attributes that the class has gained since then get their initial values.
        """
        initial = attachments.get(id(self), UNATTACHED).initial
        vars(self).clear()
        vars(self).update(serialization.loads(data, initial, type(self).__module__))


class Call(Protocol[P, T_co]):
    """The static type of a bound command or query.

    `timeout` and `consistency` cannot be added to a ParamSpec, so the other arguments of a call
    that passes one of them are not type-checked.
    """

    @overload
    def __call__(self, *args: P.args, **named: P.kwargs) -> T_co: ...
    @overload
    def __call__(self, *args: object, timeout: float | None, **named: object) -> T_co: ...
    @overload
    def __call__(self, *args: object, consistency: str | None, **named: object) -> T_co: ...


class Descriptor(Method, Generic[P, T]):
    """What `command` and `query` put in place of a method. It keeps the method's static type."""

    if TYPE_CHECKING:
        function: Callable[Concatenate[Any, P], T]

        def __init__(
            self, function: Callable[Concatenate[Any, P], T], version: int = 1
        ) -> None: ...

        # An async proxy is typed as the machine's class, so its calls are checked against these.
        @overload
        def __call__(self, *args: P.args, **named: P.kwargs) -> Awaitable[T]: ...
        @overload
        def __call__(
            self, *args: object, timeout: float | None, **named: object
        ) -> Awaitable[T]: ...
        @overload
        def __call__(
            self, *args: object, consistency: str | None, **named: object
        ) -> Awaitable[T]: ...
        def __call__(self, *args: object, **named: object) -> Awaitable[T]: ...

    @overload
    def __get__(self, machine: None, owner: type) -> Self: ...
    @overload
    def __get__(self, machine: Machine, owner: type) -> Call[P, T]: ...
    def __get__(self, machine: Machine | None, owner: type) -> Self | Call[P, T]:
        return self if machine is None else MethodType(self.function, machine)


class Command(Descriptor[P, T]):
    """A method that modifies the state. It runs on every node."""

    def was(
        self, version: int, *, same_effect: str = ""
    ) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        """Return a decorator that registers the implementation of an older `version`.

        The old code is needed to replay the log, and while some nodes still run the old program.
        """

        def add(function: Callable[..., Any]) -> Callable[..., Any]:
            if version >= self.version or version in self.older:
                raise ConfigError(
                    f"{function.__qualname__} cannot be version {version} of "
                    f"{self.name}; use an unused version below {self.version}"
                )
            self.older[version] = older = Method(function, version)
            older.name = self.name
            older.outdated = True
            older.same_effect = same_effect
            return function

        return add


class Query(Descriptor[P, T]):
    """A method that only reads the state. It runs on one node."""

    changes = False


@overload
def command(function: Callable[Concatenate[Any, P], T]) -> Command[P, T]: ...
@overload
def command(
    *,
    version: int = 1,
    formerly: str | Sequence[str] = (),
    retired: bool = False,
    same_effect: str = "",
) -> Callable[[Callable[Concatenate[Any, P], T]], Command[P, T]]: ...
def command(
    function: Callable[Concatenate[Any, P], T] | None = None,
    *,
    version: int = 1,
    formerly: str | Sequence[str] = (),
    retired: bool = False,
    same_effect: str = "",
) -> Command[P, T] | Callable[[Callable[Concatenate[Any, P], T]], Command[P, T]]:
    """Mark a method of a `Machine` as a command, which modifies the state on every node.

    To reject a call, raise `dengine.Refused`. Any exception undoes the command.

    Args:
        version: The version of the command, 1 by default. Increase it when the command's arguments
            or behavior change, and keep the old code under `@NAME.was(OLD_VERSION)`.
        formerly: The previous name of a renamed command, or a sequence of such names.
        retired: If true, new calls are rejected, but those that are in the log are still replayed.
        same_effect: Declares that an edit of the method, or of what it uses, does not change what
            any successful call does. Copy the value from the error that the edit causes.
    """

    def mark(given: Callable[Concatenate[Any, P], T]) -> Command[P, T]:
        method = Command(given, version)
        method.formerly = (formerly,) if isinstance(formerly, str) else tuple(formerly)
        method.retired = retired
        method.same_effect = same_effect
        return method

    return mark if function is None else mark(function)


def query(function: Callable[Concatenate[Any, P], T]) -> Query[P, T]:
    """Mark a method of a `Machine` as a query, which runs on one node and must not modify it."""
    return Query(function)


def methods(machine: Machine, name: str) -> dict[str, Method]:
    """Validate a machine and return its commands and queries. Raise ConfigError if invalid."""
    kind = type(machine)
    if not isinstance(machine, Machine):
        raise ConfigError(
            f"the machine {name} is a {kind.__name__}; expected an instance of a "
            "class derived from dengine.Machine"
        )
    missing = [each for each in ("save", "load") if getattr(kind, each) is getattr(Machine, each)]
    has_slots = any(vars(base).get("__slots__") for base in kind.__mro__)
    if len(missing) == 1 or (missing and (has_slots or isinstance(machine, (dict, list, set)))):
        raise ConfigError(
            f"{kind.__name__} has no {missing[0]} method; define both save() -> "
            "bytes and load(data), or neither if the whole state is plain data in "
            "ordinary attributes"
        )
    for each in dir(kind) if missing else ():
        if (
            isinstance(getattr(kind, each), (dict, list, set))
            and each not in vars(machine)
            and not (each.isupper() or each.startswith("__"))
        ):
            raise ConfigError(
                f"{kind.__name__}.{each} is a class attribute and would not be "
                "saved; set it in __init__, or use an uppercase name for a constant"
            )
    return methods_of(kind)
