"""The keys of memoized calls: MODULE.NAME#HASH(ARGUMENTS), alike in all processes.

The hash covers the function's code, defaults and captured values, which may be long or secret. An
object that has an identity but no value, such as a connection, is refused as an argument. A closure
that has captured one gets keys that no other process uses. In a notebook, the globals that a
function reads count too, and a class counts with its body.

A hit cannot afford to look for changes inside captured values, so `begin` and `finish` do that
around each run of the function.

A function that changes what it has captured shares no results with other processes. A miss cannot
tell a list of the function's own calls from a setting that another thread has changed.
"""

from __future__ import annotations

import copyreg
import dis
import os
import re
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial
from inspect import CO_VARKEYWORDS, signature, unwrap
from pickle import PickleBuffer
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID

import dengine
from dengine import _later as later
from dengine._digest import blake2b
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._system.reasons import reason
from dengine._system.unpatched import DATE_TYPES, datetime
from dengine.cache._entries import digest
from dengine.errors import ArgumentError

log = later.Logger("dengine.cache")
PLAIN = frozenset((str, int, float, bool, bytes, type(None)))  # their reprs identify them
UNBUFFERED = PLAIN - {bytes}
PRINTABLE = UNBUFFERED | {Decimal, UUID, DATE_TYPES["date"], timedelta, type(...)}
WITHOUT_DATA = {object, type(threading.Lock()), type(threading.RLock())}
SCRIPTS = ("__main__", "__mp_main__")
NOTEBOOK = "__main__."  # begins the names of functions that have no file
# What Python, enum, abc and SQLAlchemy add to a class.
BOOKKEEPING = re.compile(r"_.*_$|_abc_|_sa_")
LONG_TEXT = 500  # is hashed, as a text repeats every object that is shared
LARGE_BYTES = 64 << 10  # a larger buffer is hashed, and never turned into text
FUNCTIONS = 1024  # bounds the caches
Variable = tuple[
    Callable[[], object], object
]  # a function that reads it, and the value that it had
_names: set[str] = set()  # of the functions that were memoized so far
_identities: dict[int, str] = {}


class Origin(NamedTuple):
    """What a function had captured when its prefix was derived."""

    prefix: str = ""
    state: str = ""  # see `Keys._state`
    salt: str = ""  # for a prefix that only one process uses


class ByName(dict[str, object]):
    """Names and values in an order that does not count."""


class Keys:
    """Derives the keys of one function."""

    def __init__(self, function: Callable[..., object], store: object) -> None:
        if "<lambda>" in getattr(function, "__qualname__", "<lambda>") or hasattr(
            function, "__self__"
        ):
            raise ArgumentError(
                f"this {type(function).__name__} has no name of its own; pass key= to memoize"
            )
        self.function = function
        self.name = name_of(function)
        self.store = store
        # A notebook's function may also run in a worker of joblib, which has a file.
        main_file = getattr(sys.modules.get("__main__"), "__file__", "<stdin>")
        self.in_notebook = self.name.startswith(NOTEBOOK) or main_file == "<stdin>"
        # The hashes of the classes of arguments, with their variables and their `_state`.
        self.bodies: dict[type, tuple[str, list[Variable], str]] = {}
        # The name of a module's function stands for the objects in its decorators.
        self.is_unique = "<locals>" not in self.name and self.name not in _names
        _names.add(self.name)
        # The prefix of its keys and the variables behind it, which a thread must replace together.
        self.known: tuple[str, list[Variable], Origin] = "", [], Origin()
        self.sees_order = True  # whether the function can tell the order of its keywords
        # Whether the function has run since its captured values were last found unchanged.
        self.has_run = False

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"known": ("", [], Origin()), "bodies": {}}

    def key(self, args: tuple[Any, ...], named: dict[str, object]) -> str:
        prefix, variables, _ = known = self.known
        if variables:
            for read, value in variables:
                if read() is not value:
                    prefix = ""
        prefix = prefix or self._examine(known)
        try:
            if named:
                values = (*args, *named.values())
                if UNBUFFERED.issuperset(map(type, values)) or are_short(values):
                    if self.sees_order and len(named) > 1:
                        return f"{prefix}{args!r}{named!r}"
                    return f"{prefix}{args!r}{sorted(named.items())!r}"
            elif len(args) == 1 and (  # a quicker form of the next case
                (kind := type(args[0])) in UNBUFFERED
                or (kind is bytes and len(args[0]) <= LARGE_BYTES)
            ):
                return f"{prefix}({args[0]!r},)"
            elif UNBUFFERED.issuperset(map(type, args)) or are_short(args):
                return f"{prefix}{args!r}"
            describer = Describer(self._identity, None, self.in_notebook, self._body)
            return prefix + describer.describe((args, named if self.sees_order else ByName(named)))
        except (TypeError, ValueError, RecursionError) as error:
            pass_interrupt(error)
            raise ArgumentError(
                f"cannot derive a cache key from the arguments: {reason(error)}; "
                "pass key= to memoize"
            ) from None

    def begin(self) -> bool:
        """Return whether the function, which is about to run, still has the values of its keys."""
        prefix, _, origin = self.known
        if prefix == origin.prefix and not self.has_run and self._has_changed(origin):
            # This variable never compares equal, so `key` will examine the function again.
            self.known = prefix, [(object, None)], origin
            self.bodies.clear()
            return False
        self.has_run = True
        return True

    def finish(self, key: str) -> str | None:
        """Return the key for the result of a run, or None if a captured variable was assigned.

        A value that has changed during a run is usually the function's own, such as a list of its
        calls, but another thread may have changed it. From then on, the keys are not shared.
        """
        prefix, variables, origin = self.known
        if have_changed(variables) or not key.startswith((prefix, origin.prefix)):
            return None
        if prefix != origin.prefix or self._has_changed(origin):
            warn_unshared(self.name, "a value that it has captured changed while it ran")
            prefix = f"{self.name}#{digest(f'{origin.salt}{os.getpid()}')[:16]}"
            self.known = prefix, variables, origin
        self.has_run = False
        return prefix + key[len(prefix) :]

    def current(self, key: str) -> str:
        """Return the key that has replaced this one, if another call has ended their sharing."""
        prefix, _, origin = self.known
        return prefix + key[len(prefix) :] if key.startswith(origin.prefix) else key

    def _has_changed(self, origin: Origin) -> bool:
        return self._function_state() != origin.state or any(
            self._state(kind) != state and not have_changed(variables)  # or `_body` will notice
            for kind, (_, variables, state) in self.bodies.copy().items()
        )

    def _state(self, value: object) -> str:
        """Hash a value, without the identities of objects and the counters of functions."""
        describer = Describer(type_name, self.store, self.in_notebook)
        describer.skips_assigned = True
        return digest(describer.captured(value))

    def _function_state(self) -> str:
        holders = "__closure__", "__defaults__", "__kwdefaults__"
        if not (self.in_notebook or any(getattr(self.function, each, True) for each in holders)):
            return ""
        defaults = self.is_unique and describe_defaults(
            unwrap(self.function), self.store, self.in_notebook, skips_assigned=True
        )
        return f"{self._state(self.function)}{defaults or ''}"

    def _examine(self, outdated: object) -> str:
        """Hash the function, on its first call and after what it has captured has changed."""
        code = getattr(self.function, "__code__", None)
        self.sees_order = code is None or bool(code.co_flags & CO_VARKEYWORDS)
        # Take the state before describing the function, so that a change in between is noticed.
        state = self._function_state()
        defaults = None
        if self.is_unique:
            defaults = describe_defaults(unwrap(self.function), self.store, self.in_notebook)
        self.is_unique = defaults is not None
        describer = Describer(self._stand_in, self.store, self.in_notebook)
        prefix = f"{self.name}#{digest(describer.captured(self.function) + (defaults or ''))[:16]}"
        variables = describer.unassigned_variables()
        known_prefix, known_variables, _ = known = self.known
        if known is outdated or have_changed(known_variables):
            self.known = prefix, variables, Origin(prefix, state, os.urandom(16).hex())
            return prefix
        # Another thread got there first, and saw the function before its first run.
        return known_prefix

    def _body(self, kind: type) -> str:
        """Hash the body of an argument's class, again only if a variable that it reads changes."""
        text, variables, _ = self.bodies.get(kind, ("", [], ""))
        if not text or have_changed(variables):
            state = self._state(kind)
            describer = Describer(self._identity, self.store, in_notebook=True)
            text = digest(describer.captured(kind))
            if len(self.bodies) >= FUNCTIONS:  # a program may create classes without end
                self.bodies.clear()
            self.bodies[kind] = text, describer.unassigned_variables(), state
        return text

    def _stand_in(self, value: object) -> str:
        prefix, _, _ = self.known
        if self.is_unique and not prefix:
            return type_name(value)
        return self._identity(value)

    def _identity(self, value: object) -> str:
        what = f"a {type_name(value)} that it has captured or was passed"
        warn_unshared(self.name, f"its keys depend on the identity of {what}")
        return identity(value)


def have_changed(variables: list[Variable]) -> bool:
    return any(read() is not value for read, value in variables)


def type_name(value: object) -> str:
    return type(value).__qualname__


def are_short(values: tuple[Any, ...]) -> bool:
    """Return whether all values are plain, and none is a large buffer."""
    for each in values:
        if type(each) not in PLAIN or (type(each) is bytes and len(each) > LARGE_BYTES):
            return False
    return True


def describe_defaults(
    function: Callable[..., object], store: object, in_notebook: bool, skips_assigned: bool = False
) -> str | None:
    """Describe the defaults and a notebook's globals that have no `__eq__`, as pickle would.

    Return None if one may differ between processes unseen, as a connection does.
    """
    found: list[str | None] = []

    def note(value: object) -> str:
        if type(value) not in WITHOUT_DATA:
            try:
                found.append(repr([class_name(type(value)), describer._pickled(value)]))
            except TypeError:
                found.append(None)
            if describer.is_of_notebook(type(value)):
                found.append(describer.captured(type(value)))
        return ""

    describer = Describer(note, store, in_notebook)
    describer.skips_assigned = skips_assigned
    describer.captured(
        [getattr(function, name, None) for name in ("__defaults__", "__kwdefaults__")]
    )
    if name_of(function).startswith(NOTEBOOK):
        describer.captured(function)
    describer.stand_in = identity  # a reference cycle would keep the store open
    return None if None in found else "".join(map(str, found))


def identity(value: object) -> str:
    """Return a text that no other object has, in any process."""
    if (found := _identities.get(id(value))) is None:
        found = os.urandom(16).hex()
        with suppress(TypeError):
            weakref.finalize(value, _identities.pop, id(value), None)
            found = _identities.setdefault(id(value), found)
    return found


class Describer:
    """Makes texts that differ whenever the types or contents of values do."""

    def __init__(
        self,
        stand_in: Callable[[object], str] = identity,
        store: object = None,
        in_notebook: bool = False,
        known_body: Callable[[type], str] | None = None,
    ) -> None:
        self.stand_in = stand_in  # describes an object that has no value
        self.store = store  # the one that has the cache
        # In a notebook, a class keeps its name when its cell is edited, so its body matters.
        self.in_notebook = in_notebook
        self.known_body = known_body  # saves describing such a class again
        self.is_captured = False  # whether the value being described is a captured one
        # The objects described so far. Each is held here, so that its id() cannot be reused.
        self.seen: dict[tuple[int, bool], tuple[str, object]] = {}
        self.repeated: set[str] = set()
        # The variables that the described functions read, and the names of those that they write.
        self.variables: list[tuple[str, Variable]] = []
        self.assigned: set[str] = set()
        self.skips_assigned = False  # whether the values of written variables are left out

    def describe(self, value: Any) -> str:
        """Raise TypeError for an object without a value, unless it is captured."""
        if (kind := type(value)) in PRINTABLE:
            return repr(value)
        if kind is bytes:
            return f"bytes#{hashed(value)}" if len(value) > LARGE_BYTES else repr(value)
        if seen := self.seen.get(place := (id(value), self.is_captured)):
            text, _ = seen
            self.repeated.add(text)
            return text
        label = f"@{len(self.seen)}"  # stands for an object inside itself
        self.seen[place] = label, value
        try:
            text = self._contents(value)
        except Exception as error:  # a lazy proxy may raise anything
            pass_interrupt(error)
            if not self.is_captured or isinstance(error, RecursionError):
                raise
            text = self.stand_in(value)
        text = f"{label}={text}" if label in self.repeated else text
        text = f"#{digest(text)}" if len(text) > LONG_TEXT else text
        self.seen[place] = text, value
        return text

    def is_of_notebook(self, kind: type) -> bool:
        return self.in_notebook and kind.__module__ in SCRIPTS

    def unassigned_variables(self) -> list[Variable]:
        """Return the variables that the functions read, except such as a counter of their calls."""
        return [variable for name, variable in self.variables if name not in self.assigned]

    def _contents(self, value: Any) -> str:
        kind: type = type(value)
        # joblib passes large arrays as memory maps, which must get the same key as the array.
        if kind is numpy_class("memmap") and value.nbytes > LARGE_BYTES:
            return self._contents(value.view(numpy_class("ndarray")))
        if kind in (list, tuple):
            parts = [*map(self.describe, value)]
        elif kind in (set, frozenset):
            parts = sorted(map(self.describe, value))
        elif kind in (dict, ByName):
            parts = [f"{self.describe(key)}:{self.describe(each)}" for key, each in value.items()]
            # The order of a dict counts. Version 0.9 stored results for any order under "dict", so
            # this form needs another name.
            if kind is dict and len(parts) > 1:
                return f"ordered({','.join(parts)})"
            return f"dict({','.join(sorted(parts))})"
        else:
            parts = self._parts(value)
            if issubclass(kind, tuple):
                parts.append(shape_of(kind))
            if "<locals>" in kind.__qualname__:
                parts.append(self.captured(body_of(kind)))
            if self.is_of_notebook(kind):
                parts.append(self.captured(kind))
            return f"{class_name(kind)}({','.join(parts)})"
        return f"{kind.__name__}({','.join(parts)})"

    def captured(self, value: object) -> str:
        """Describe a value that the caller did not pass, and that is therefore never refused."""
        before = self.is_captured
        self.is_captured = True
        try:
            return self.describe(value)
        except (RecursionError, ValueError):  # too deep, or too many digits
            return self.stand_in(value)
        finally:
            self.is_captured = before

    def _parts(self, value: Any) -> list[str]:
        kind: Any = type(value)
        if kind in (datetime, time):
            return [repr(value), str(value.utcoffset())]
        if kind is memoryview:
            if value.nbytes > LARGE_BYTES:
                return [repr((value.format, value.shape)), hashed(value)]
            return [repr((value.format, value.shape, value.tobytes()))]
        if kind is PickleBuffer or (kind is bytearray and len(value) > LARGE_BYTES):
            return [hashed(PickleBuffer(value).raw())]
        if isinstance(value, Enum):
            return [repr(value.name), self.captured(value.value)]
        if isinstance(value, ModuleType):
            return [value.__name__]
        if isinstance(value, type) and self.is_of_notebook(value):
            if self.known_body:
                return [self.known_body(value)]
            return [class_name(value), shape_of(value), self.captured(notebook_body_of(value))]
        if isinstance(value, type) and "<locals>" not in value.__qualname__:
            return [class_name(value), shape_of(value)]
        if kind is FunctionType:
            return self._function(value)
        if kind is CodeType:
            return [examine_code(value).hash]
        records = dengine._values.records
        if (fields := records.fields_of(value)) is not None and not isinstance(
            value, (dict, list, set)
        ):
            if not (records.is_model(kind) and value.model_extra):
                # The order of the fields does not count, since the class determines it.
                fields = ByName(fields)
            parts = [self.describe([fields, records.is_model(kind) and value.model_fields_set])]
            slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
            for name in sorted({*getattr(value, "__dict__", ()), *slots} - {*fields}):
                if name.startswith("__") or isinstance(getattr(kind, name, None), cached_property):
                    continue
                parts.append(f"{name}={self.captured(getattr(value, name, None))}")
            return parts
        is_wrapper = "__wrapped__" in getattr(value, "__dict__", ())
        if is_wrapper and kind.__module__.startswith(("functools", "dengine.")):  # another cache
            return [self.describe(value.__wrapped__)]
        if value is self.store:
            return []
        is_view = kind.__module__.partition(".")[0] == "dengine" and hasattr(value, "_codec")
        if (
            kind.__eq__ in (object.__eq__, Mapping.__eq__)
            and not is_view
            and not isinstance(
                value, (tzinfo, partial, getattr(sys.modules.get("logging"), "Logger", ()))
            )
        ):
            raise TypeError(f"objects of type {kind.__qualname__} cannot be compared by value")
        return self._pickled(value)

    def _pickled(self, value: object) -> list[str]:
        """Describe what pickle would store. Its own bytes differ between equal values."""
        try:
            reducer = copyreg.dispatch_table.get(type(value))
            size = getattr(value, "nbytes", 0) if hasattr(type(value), "nbytes") else 0
            # Protocol 5 does not copy a large buffer.
            protocol = 5 if type(size) is int and size > LARGE_BYTES else 4
            reduced: Any = reducer(value) if reducer else value.__reduce_ex__(protocol)
        except Exception as error:
            pass_interrupt(error)
            raise TypeError(reason(error)) from None
        if isinstance(reduced, str):
            return [f"{getattr(value, '__module__', '')}.{reduced}"]
        build, arguments, *rest = reduced
        if rest and isinstance(value, (dict, list, tuple, set, frozenset)):
            rest[0] = self.captured(rest[0])  # the attributes of a subclass, as for a record
        is_array = isinstance(value, numpy_class("ndarray"))
        if (
            is_array
            and getattr(value, "__dict__", None)
            and not class_name(type(value)).startswith("numpy.")
        ):
            # numpy does not pickle the attributes of a subclass, so they are added here.
            rest.append(self.captured(vars(value)))
        return [
            getattr(build, "__qualname__", ""),
            self.describe([each for each in arguments if each is not type(value)]),
            *(self.describe([*each] if isinstance(each, Iterator) else each) for each in rest),
        ]

    def _function(self, function: FunctionType) -> list[str]:
        code, used, assigned = examine_code(function.__code__)
        self.assigned |= assigned
        cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
        readers: list[tuple[str, Callable[[], object]]]
        readers = [(name, partial(contents, cell)) for name, cell in cells]
        # The globals that the function reads count in two cases: all notebooks have the same module
        # name, and a script's lambda may read the variable of a loop.
        if (title := name_of(function)).startswith(NOTEBOOK) or (
            title.endswith("<lambda>") and not self.is_captured
        ):
            readers += [
                (name, partial(function.__globals__.get, name))
                for name in sorted(used)
                if function.__globals__.get("__name__") in SCRIPTS
            ]
        variables = [(name, (read, read())) for name, read in readers]
        self.variables += variables
        if "IPython" in sys.modules:  # its autoreload replaces the code of functions
            self.variables.append(("", (partial(getattr, function, "__code__"), function.__code__)))
        skipped = self.assigned if self.skips_assigned else ()
        values = [
            *(function.__defaults__ or ()),
            *(function.__kwdefaults__ or {}).values(),
            *(value for name, (_, value) in variables if name not in skipped),
        ]
        return [digest(repr([title, code, *map(self.captured, values)]))]


class CodeSummary(NamedTuple):
    """What a function's code does, including that of the functions inside it."""

    hash: str  # ignores line numbers
    used: set[str]  # the globals that it reads
    assigned: set[str]  # the globals and captured variables that it writes


@lru_cache(FUNCTIONS)
def examine_code(code: CodeType) -> CodeSummary:
    steps = [*dis.get_instructions(code)]
    used = {each.argval for each in steps if each.opname == "LOAD_GLOBAL"}
    assigned = {each.argval for each in steps if each.opname in ("STORE_GLOBAL", "STORE_DEREF")}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            inner = examine_code(constant)
            used |= inner.used
            assigned |= inner.assigned
    parts = (
        code.co_code,
        code.co_consts,
        code.co_names,
        code.co_varnames,
        code.co_argcount,
        code.co_kwonlyargcount,
        code.co_exceptiontable,
    )
    return CodeSummary(digest(Describer().describe(parts)), used, assigned - {*code.co_cellvars})


def numpy_class(name: str) -> Any:
    return getattr(sys.modules.get("numpy"), name, ())


def hashed(buffer: Any) -> str:
    return blake2b(buffer if memoryview(buffer).c_contiguous else buffer.tobytes(), 20).hex()


def name_of(function: Any) -> str:
    """Return the module and name of a callable. A script's module is its path."""
    while isinstance(function, partial):
        function = function.func
    if not hasattr(function, "__qualname__"):
        function = type(function)
    if (module := getattr(function, "__module__", None)) in SCRIPTS:
        script = getattr(unwrap(function), "__globals__", {}).get("__file__", "<stdin>")
        module = "__main__" if script == "<stdin>" else os.path.realpath(script)
    return f"{module}.{function.__qualname__}"


def class_name(kind: type) -> str:
    return f"{'' if kind.__module__ in SCRIPTS else kind.__module__}.{kind.__qualname__}"


@lru_cache(FUNCTIONS)
def shape_of(kind: type) -> str:
    """Hash the fields or members of a class. Generated classes, as for rows, share their names."""
    records = dengine._values.records
    parts: list[object] = []
    with suppress(AttributeError, NameError, SyntaxError):  # from evaluating an annotation
        parts += records.field_names(kind) or getattr(kind, "_fields", ())
        for each in records.types_in(kind):
            if isinstance(each, type):
                parts.append(records.field_types(each))
                parts += (getattr(each, name, None) for name in ("__members__", "model_fields"))
    return digest(re.sub(r" at 0x\w+|__(mp_)?main__", "", repr(parts)))[:16]


def body_of(kind: type) -> dict[str, object]:
    """Return the methods and constants of a class, in which those of one factory may differ."""
    return ByName(
        (name, each)
        for name, each in vars(kind).copy().items()
        if not name.startswith("__annotate")  # lazy annotations, which capture the whole class
        if (type(each) in PLAIN and not name.startswith("__"))
        or (type(each) is FunctionType and each.__code__.co_qualname.startswith(kind.__qualname__))
    )


def notebook_body_of(kind: type) -> list[object]:
    """Return what a notebook's cell has defined for a class: bases, defaults, values and code."""
    records = dengine._values.records
    defaults = []
    if records.field_names(kind) or issubclass(
        kind, tuple
    ):  # with slots, only `signature` has them
        with ignoring(TypeError, ValueError):
            defaults = [each.default for each in signature(kind).parameters.values()]
    body = ByName()
    for name, each in vars(kind).copy().items():
        if name.startswith("__annotate"):
            continue
        if functions := functions_in(each):
            body[name] = functions
        elif not (BOOKKEEPING.match(name) or hasattr(type(each), "__get__")):
            body[name] = each
    constants = [
        each for each in defaults if type(each) in PRINTABLE or isinstance(each, (tuple, Enum))
    ]
    return [kind.__bases__, constants, records.default_factories(kind), body]


def functions_in(member: object) -> list[FunctionType]:
    """Return the functions of a method or property, unless a library has generated them."""
    inner = (getattr(member, name, None) for name in ("__wrapped__", "fget", "fset", "func"))
    found = [member, *inner] if hasattr(type(member), "__get__") else []
    functions = [each for each in found if type(each) is FunctionType]
    return [f for f in functions if f.__module__ in SCRIPTS and not is_generated(f.__code__)]


def is_generated(code: CodeType) -> bool:
    return code.co_qualname.startswith("__create_fn__") or code.co_filename.startswith("<attrs")


def contents(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:  # not assigned yet
        return ...


@lru_cache(FUNCTIONS)
def warn_unshared(name: str, why: str) -> None:
    log.warning(
        "other processes cannot use the results of %s, as %s; pass key= to memoize", name, why
    )
