"""Saves and loads the attributes of a state machine that has no `save` and `load` of its own.

The format is pickle, which keeps types and shared references. Only plain data is written or read,
so loading a snapshot cannot call arbitrary functions.

A digest precedes the pickle. digests.py defines it, except while a member runs 0.10. The one here
must equal what that release computes, and depends on the version of Python. Either covers leftover
attributes and pydantic's set of given fields. A state with a cycle is loaded back and compared,
because a half-built record can lose fields in silence.
"""

from __future__ import annotations

import dataclasses
import io
import pathlib
import pickle
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from contextvars import ContextVar
from copy import copy as shallow_copy
from datetime import time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cache, cached_property, partial
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgspec

from dengine import _later as later
from dengine._digest import blake2b
from dengine._model.interrupts import ignoring
from dengine._system.reasons import reason
from dengine._system.unpatched import DATE_TYPES, date, datetime
from dengine._values.differences import are_equal
from dengine._values.records import is_model, is_table

if TYPE_CHECKING:
    from pydantic import BaseModel
    from pydantic.fields import FieldInfo

Values = dict[str, Any]  # the saved fields of a record, by name
MakeDefault = Callable[[Values], object]  # makes a field's default from the other fields
# By class, whether each field is at its default in all records. "" stands for the machine itself.
Defaults = dict[str, dict[str, bool]]
Unused = dict[type, Values]  # by class, the defaults that all its records have
DigestOf = Callable[[Values, bool], bytes]  # see `digest_of`

log = later.Logger("dengine.machines")
reading: ContextVar[Reading | None] = ContextVar("reading", default=None)
on_dump: ContextVar[Callable[[Values, bytes], None] | None] = ContextVar("on_dump", default=None)

PROTOCOL = 5
DIGEST = 8  # size of the leading hash, which is equal for equal data even if the pickles differ
# Among a record's saved fields, this key holds the names of those that must not get a default.
UNSET = "-"
# Among a model's saved fields, this key holds the names of the fields that were set, its extra
# fields and its private attributes.
MODEL = ""
# This marker precedes the second pickle, which lists the deleted attributes. It is needed because a
# subclass may append data of its own.
DELETED = b"\0deleted"
PLAIN = frozenset(
    (
        type(None),
        bool,
        int,
        float,
        complex,
        str,
        bytes,
        bytearray,
        list,
        tuple,
        dict,
        set,
        frozenset,
        Counter,
        OrderedDict,
        defaultdict,
        deque,
        *DATE_TYPES.values(),
        time,
        timedelta,
        timezone,
        Decimal,
        Fraction,
        UUID,
        re.Pattern,
    )
)
CONTAINERS = (list, dict, deque)  # the mutable containers that can be part of a cycle
SAVE_ERRORS = (TypeError, ValueError, KeyError, AttributeError, RecursionError, pickle.PickleError)
PATHS = (
    pathlib.PurePath,
    pathlib.PurePosixPath,
    pathlib.PureWindowsPath,
    pathlib.Path,
    pathlib.PosixPath,
    pathlib.WindowsPath,
)
PUBLIC_MODULES = {"pathlib._local": "pathlib"}  # only Python 3.13 has pathlib._local
TEXT = (pathlib.PurePath, IPv4Address, IPv4Network, IPv6Address, IPv6Network)
SCRIPTS = ("__main__", "__mp_main__")  # the second is the script in a child of multiprocessing
PYDANTIC_TYPES = ("pydantic.types", "pydantic.networks")  # such as ByteSize and NameEmail


@dataclasses.dataclass
class Reading:
    """What the writer of a state has noted, and what the program that loads it finds."""

    defaults: Defaults
    lacking: set[str] = dataclasses.field(default_factory=set)  # Class.field, if it has a value
    added: set[str] = dataclasses.field(default_factory=set)  # attributes that were not saved
    gone: dict[type, set[str]] = dataclasses.field(default_factory=dict)  # see `gone_from`

    def gone_from(self, kind: type) -> set[str]:
        """Return the fields that the writer's class had, and this one lacks."""
        if kind not in self.gone:
            fields = self.defaults.get(full_name(kind), {})
            self.gone[kind] = gone = fields.keys() - (field_names(kind) or ())
            self.lacking |= {f"{kind.__name__}.{name}" for name in gone if not fields[name]}
        return self.gone[kind]


class Unknown:
    """Stands in for a class that the program lacks, in case that only dropped values need it."""

    def __init__(self, *_: object) -> None:
        pass


def full_name(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


@cache
def is_plain(kind: object) -> bool:
    """Return whether instances of this class count as plain data."""
    if not isinstance(kind, type):
        return False
    if field_names(kind) is not None or is_text(kind) or is_offset(kind):
        return True
    # Under freezegun, these two names refer to its subclasses, which PLAIN may lack.
    if kind in (date, datetime):
        return True
    return kind in PLAIN or issubclass(kind, Enum) or kind.__module__ in PYDANTIC_TYPES


@cache
def is_text(kind: type) -> bool:
    """Return whether this is a path, an IP address, a URL or similar, which is saved as text."""
    return issubclass(kind, TEXT) or any(
        base.__module__.startswith(("pydantic.", "pydantic_core.")) and hasattr(base, "scheme")
        for base in kind.__mro__
    )


def is_offset(kind: type) -> bool:
    """Return whether this is pydantic's time zone, which is saved as a `timezone`."""
    return kind.__name__ == "TzInfo" and kind.__module__.startswith("pydantic_core")


@cache
def field_names(kind: type) -> tuple[str, ...] | None:
    """Return the field names of a record or a named tuple, or None."""
    if issubclass(kind, Enum):
        return None
    if dataclasses.is_dataclass(kind) and not issubclass(kind, (dict, list, set)):
        return tuple(each.name for each in dataclasses.fields(kind))
    if hasattr(kind, "__attrs_attrs__") and not issubclass(kind, (dict, list, set)):
        return tuple(each.name for each in kind.__attrs_attrs__)
    if is_model(kind):
        return tuple(kind.model_fields)
    if issubclass(kind, msgspec.Struct):
        return kind.__struct_fields__
    return getattr(kind, "_fields", None) if issubclass(kind, tuple) else None


def record(kind: type, values: Values) -> object:
    """Build an object from its saved fields and any new ones. Pickles refer to this name.

    An initializer may derive new fields, but it could also alter or reject the saved ones. So it is
    tried on a copy first. If it raises, the new fields get their defaults.
    """
    names = field_names(kind) or ()
    private = getattr(kind, "__private_attributes__", {})
    known = values
    if private:
        _given, _extra, saved_private = values[MODEL]
        known = values | (saved_private or {})
    unset = values.get(UNSET, ())
    new = [name for name in (*names, *private) if name not in known and name not in unset]
    if not new or is_dataclass_or_attrs(kind):
        return restore(kind, values)
    copier = ByName(out := io.BytesIO(), PROTOCOL)
    # The copy is made with `restore`, which, unlike `deepcopy`, runs no initializer.
    copier.build = restore
    copier.dump(values)
    copy = pickle.loads(out.getvalue())
    source = initialized(kind, copy)
    found = [name for name in new if hasattr(source, name)]
    # An error means that the initializer has put something into the copy that is not plain data.
    with suppress(TypeError, ValueError, RecursionError):
        if found and canonical(copy) == canonical(values):
            # The initializer left the copy unchanged, so it runs again on the real values. That
            # makes the new fields refer to the loaded objects.
            source = initialized(kind, values)
    derived = {name: getattr(source, name) for name in found}
    instance = restore(kind, values | {name: derived[name] for name in found if name in names})
    for name in filter(private.__contains__, found):
        instance.__pydantic_private__[name] = derived[name]
    return instance


def initialized(kind: type, values: Values) -> object:
    """Run the class's initializer on the fields. If it raises, return what exists by then."""
    instance = None
    try:
        if not is_model(kind):
            return kind(
                **{name: values[name] for name in field_names(kind) or () if name in values}
            )
        instance = restore(kind, values)
        if kind.__private_attributes__:
            # With None here, `model_post_init` gives the private attributes their defaults.
            object.__setattr__(instance, "__pydantic_private__", None)
        instance.model_post_init(None)
    except Exception as error:  # the application's code may raise anything
        warn_once(kind, type(error).__name__)
    return instance


@cache
def warn_once(kind: type, error: str) -> None:
    log.warning("%s raised %s for saved fields; new ones get their defaults", kind.__name__, error)


def restore(kind: type, values: Values) -> Any:
    """Build an object without running its initializer. Missing fields get their defaults."""
    names = field_names(kind)
    if kind is Unknown:
        return Unknown()
    if names is None:
        raise TypeError(f"{kind} has no fields")
    if (found := reading.get()) and (gone := found.gone_from(kind)):
        values = {name: each for name, each in values.items() if name not in gone}
        if MODEL in values:
            values[MODEL] = values[MODEL][0] - gone, *values[MODEL][1:]
    saved, values = values, dict(values)
    unset = [name for name in values.pop(UNSET, ()) if name in names and name not in values]
    values |= dict.fromkeys(unset)
    instance: object
    if is_model(kind):
        instance = model_from(kind, values)
    elif is_dataclass_or_attrs(kind):
        instance = dataclass_from(kind, names, values)
    else:
        instance = struct_or_tuple_from(kind, names, values)
    for name in unset:
        if isinstance(instance, msgspec.Struct):
            delattr(instance, name)
        else:
            # Unlike `delattr`, this works on a frozen instance too.
            object.__delattr__(instance, name)
    if found:
        found.lacking.update(f"{kind.__name__}.{name}" for name in dropped_fields(instance, saved))
    return instance


def dropped_fields(instance: object, saved: Values) -> set[str]:
    """Return the saved values for which an object has no place."""
    kind: type = type(instance)
    if not (names := saved.keys() - (field_names(kind) or ())):
        return names
    if MODEL in names:
        _given, extra, private = saved[MODEL]
        names.update(extra or (), private or ())
    for place in ("__dict__", "__pydantic_extra__", "__pydantic_private__"):
        names.difference_update(getattr(instance, place, None) or ())
    return names.difference((MODEL, UNSET), field_names(kind) or ())


def defaults_in(kind: type, values: Values) -> Values:
    """Return what each field of a record would be if it had not been saved."""
    defaults = {}
    for name in field_names(kind) or ():
        # A field is left out if it has no default, or if a factory or setter raises.
        with ignoring(Exception):
            others = {key: each for key, each in values.items() if key != name}
            defaults[name] = getattr(restore(kind, others), name)
    return defaults


def equal_in(values: Values, others: Values) -> Values:
    """Return those of the `others` that `values` has too."""
    return {
        name: other
        for name, other in others.items()
        if type(value := values.get(name)) is type(other) and are_equal(value, other)
    }


def is_dataclass_or_attrs(kind: type) -> bool:
    return dataclasses.is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")


@cache
def defaults_of(kind: type) -> dict[str, MakeDefault]:
    """Return, for each field that has a default, a function that makes it from the others."""

    def fixed(default: object, _: Values) -> object:
        return default

    def made(factory: Callable[..., object], takes_self: bool, values: Values) -> object:
        return factory(SimpleNamespace(**values)) if takes_self else factory()

    def from_pydantic(field: FieldInfo, values: Values) -> object:
        return field.get_default(call_default_factory=True, validated_data=values)

    found: dict[str, MakeDefault] = {}
    for each in getattr(kind, "__attrs_attrs__", ()):
        if hasattr(each.default, "factory"):
            found[each.name] = partial(made, each.default.factory, each.default.takes_self)
        elif each.default is not sys.modules["attr"].NOTHING:
            found[each.name] = partial(fixed, each.default)
    for each in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        if field := getattr(kind, "__pydantic_fields__", {}).get(each.name):
            if not field.is_required():
                found[each.name] = partial(from_pydantic, field)
        elif callable(each.default_factory):
            found[each.name] = partial(made, each.default_factory, False)
        elif each.default is not dataclasses.MISSING:
            found[each.name] = partial(fixed, each.default)
    return found


def dataclass_from(kind: type, names: tuple[str, ...], values: Values) -> object:
    instance: object = object.__new__(kind)
    for name, default in defaults_of(kind).items():
        if name not in values:
            values[name] = default(values)
    managed = {name: values.pop(name) for name in with_setters(kind) if name in values}
    for name, value in values.items():
        if name in names or hasattr(instance, "__dict__"):
            object.__setattr__(instance, name, value)
    for name, value in managed.items():
        with suppress(AttributeError, KeyError):
            if getattr(instance, name) == value:
                # The value has been restored through another attribute already.
                continue
        object.__setattr__(instance, name, value)
        if name in getattr(instance, "__dict__", ()):
            # The setter may have converted the value a second time, so the saved one is put back.
            vars(instance)[name] = value
    return instance


@cache
def with_setters(kind: type) -> list[str]:
    """Return the fields that are properties or similar descriptors."""
    return [
        name
        for name in field_names(kind) or ()
        if isdatadescriptor(each := getattr_static(kind, name, None))
        and not ismemberdescriptor(each)
    ]


def model_from(kind: type[BaseModel], values: Values) -> BaseModel:
    given, extra, private = values[MODEL]
    model = kind() if is_table(kind) else kind.__new__(kind)
    fields = vars(model)
    for name, field in kind.model_fields.items():
        if name in values or name in (extra or ()):
            fields[name] = values[name] if name in values else extra[name]
        elif not field.is_required():
            fields[name] = field.get_default(call_default_factory=True, validated_data=fields)
    # Without the writer's list of fields, a name that is no field now may be a field that was
    # removed, so it is restored only if it is private or a cached property.
    is_listed = (found := reading.get()) is not None and full_name(kind) in found.defaults
    for name, value in values.items():
        if name == MODEL or name in fields:
            continue
        if is_listed or name[0] == "_" or isinstance(getattr(kind, name, None), cached_property):
            fields[name] = value
    object.__setattr__(model, "__pydantic_fields_set__", set(given))
    if not kind.__pydantic_root_model__:
        extra = {name: each for name, each in (extra or {}).items() if name not in fields}
        allowed = kind.model_config.get("extra") == "allow"
        object.__setattr__(model, "__pydantic_extra__", extra if allowed else None)
    if declared := kind.__private_attributes__:
        private = {name: each for name, each in (private or {}).items() if name in declared}
    if declared or not kind.__pydantic_root_model__:
        object.__setattr__(model, "__pydantic_private__", private if declared else None)
    return model


def struct_or_tuple_from(kind: Any, names: tuple[str, ...], values: Values) -> object:
    fields = {name: values.pop(name) for name in names if name in values}
    instance: object
    if issubclass(kind, tuple):
        fields = getattr(kind, "_field_defaults", {}) | fields
        instance = tuple.__new__(kind, [fields[name] for name in names])
    elif not hasattr(kind, "__post_init__"):
        instance = kind(**fields)
    else:
        instance = without_post_init(kind)(**fields)
        # Setting the class through the descriptor works on a frozen instance too.
        vars(object)["__class__"].__set__(instance, kind)
    if values and hasattr(instance, "__dict__"):
        vars(instance).update(values)
    return instance


@cache
def without_post_init(kind: type) -> type:
    """Return a subclass of a struct, since msgspec has no other way to skip `__post_init__`."""
    return type(kind)(kind.__name__, (kind,), {"__post_init__": lambda _: None})


def is_filled_in(kind: type, name: str) -> bool:
    """Return whether loading would give this field a value if none was saved."""
    return not is_dataclass_or_attrs(kind) or (
        name in defaults_of(kind) and name not in with_setters(kind)
    )


def saved_fields(value: Any) -> Values:
    """Return what is saved of a record."""
    kind: type = type(value)
    names = field_names(kind) or ()
    values = {name: getattr(value, name) for name in names if hasattr(value, name)}
    unset = [name for name in names if name not in values and is_filled_in(kind, name)]
    if is_model(kind):
        values[MODEL] = value.model_fields_set, value.model_extra, value.__pydantic_private__
        unset += [name for name in value.__private_attributes__ if not hasattr(value, name)]
    if unset:
        values[UNSET] = unset
    values |= getattr(value, "__dict__", {})
    values.pop("__orig_class__", None)  # left by a call such as Box[int](1)
    values.pop("_sa_instance_state", None)  # SQLAlchemy's link from a row to its session
    return values


class ByName(pickle.Pickler):
    """Pickles fields by name, so that a later version of the program can add fields."""

    build: Callable[[type, Values], object] = staticmethod(record)
    unused: Unused | None = None  # if set, the pickler collects the unused defaults here

    def reducer_override(self, value: Any) -> Any:
        kind: type = type(value)
        names = field_names(kind)
        # The reduction that early releases of Python 3.11 use for enums refers to `getattr`.
        if isinstance(value, Enum):
            return kind, (value._value_,)
        if is_offset(kind):
            return timezone, (value.utcoffset(None),)
        if kind is re.Pattern:
            return re.compile, (value.pattern, value.flags)
        if is_text(kind):
            return kind, (str(value),)
        if names is None:
            return NotImplemented
        values = saved_fields(value)
        if self.unused is not None and (defaults := self.unused.get(kind)) != {}:
            self.unused[kind] = equal_in(values, defaults or defaults_in(kind, values))
        return self.build, (kind, values)


class Canonical(ByName):
    """Produces equal bytes for equal data, and rejects anything that is not plain data."""

    def persistent_id(self, value: object) -> object:
        # Sets are sorted, because their order differs between processes.
        if type(value) is set or type(value) is frozenset:
            return sorted(map(canonical, value))
        kind = value if isinstance(value, type) else type(value)
        if not (is_plain(kind) or value is record or value is re.compile):
            raise TypeError(f"{kind!r:.60} is not plain data")
        return None


class Acyclic(Canonical):
    """Canonical for data without cycles. Raises ValueError if a record contains itself.

    Pickle notices only a list or dict that does. It would write the record again and again until
    the stack is full, which takes thousands of copies since Python 3.14.
    """

    @cached_property
    def unfinished(self) -> set[int]:
        """The ids of the records that are being written."""
        return set()

    def reducer_override(self, value: Any) -> Any:
        reduced = super().reducer_override(value)
        if reduced is NotImplemented or reduced[0] is not record:
            return reduced
        if id(value) in self.unfinished:
            raise ValueError("a record contains itself")
        self.unfinished.add(id(value))
        return *reduced, None, self.finish(value)

    def finish(self, value: object) -> Iterator[object]:
        """Yield the record's list items: none. Pickle asks for them after writing its fields."""
        self.unfinished.remove(id(value))
        yield from ()


class Numbered(Canonical):
    """Canonical for data with cycles: a mutable object is written once, and then as its number."""

    def __init__(self, out: io.BytesIO) -> None:
        super().__init__(out, PROTOCOL)
        self.fast = True
        # By id, this holds each object's number, and the object itself so that its id is not
        # reused.
        self.visited: dict[int, tuple[int, object]] = {}

    def persistent_id(self, value: object) -> object:
        if id(value) in self.visited:
            number, _ = self.visited[id(value)]
            return number
        kind: type = type(value)
        check_keys(value)
        if is_mutable(kind):
            self.visited[id(value)] = len(self.visited), value
        return super().persistent_id(value)


class Linked(ByName):
    """Pickles data with cycles. An object can be referred to only once it exists."""

    def reducer_override(self, value: Any) -> Any:
        kind: type = type(value)
        reduced = super().reducer_override(value)
        if (names := field_names(kind)) is None:
            return reduced
        _, (_, values) = reduced
        if is_model(kind):
            # A model copies these containers when it is built, so they must be complete by then.
            values[MODEL] = tuple(map(shallow_copy, values[MODEL]))
        if not (is_dataclass_or_attrs(kind) and is_mutable(kind)) or with_setters(kind):
            return reduced
        first = [name for name in names if is_constant(values.get(name))]
        # Constant fields are set when the object is created, because its hash may depend on them.
        fields = {name: values.pop(name) for name in (*first, UNSET) if name in values}
        needs_setattr = hasattr(kind, "__slots__") and not hasattr(kind, "__setstate__")
        return record, (kind, fields), (None, values) if needs_setattr else values


def check_keys(value: object) -> None:
    """Raise TypeError if this is a dict or set in which a key can no longer be found.

    A copy keeps the stored hashes, while keys from an iterator are hashed again. The copy of an
    OrderedDict does not keep them; see `loses_ordered_keys`.
    """
    if isinstance(value, (dict, set, frozenset)):
        copy = set(dict(value) if isinstance(value, dict) else value)
        if copy != set(iter(value)):
            raise TypeError("the hash of a key has changed since it was added")


def is_constant(value: object) -> bool:
    """Return whether a value refers to nothing that can change, and so is not part of a cycle."""
    kind: type = type(value)
    if isinstance(value, (tuple, frozenset)):
        return all(map(is_constant, value))
    if kind is set or is_mutable(kind):
        return False
    return all(is_constant(getattr(value, name, None)) for name in field_names(kind) or ())


@cache
def is_mutable(kind: Any) -> bool:
    """Return whether this is a container, or a record that is not frozen."""
    if field_names(kind) is None or issubclass(kind, tuple):
        return issubclass(kind, CONTAINERS)
    if is_model(kind):
        return not kind.model_config.get("frozen")
    if hasattr(kind, "__attrs_attrs__"):
        return "frozen" not in kind.__setattr__.__name__
    return not (getattr(kind, "__struct_config__", None) or kind.__dataclass_params__).frozen


class Restricted(pickle.Unpickler):
    """An unpickler that resolves only plain data classes and imports nothing.

    A class that was saved by a script is also sought in `machine_module`, where it may have moved.
    """

    def __init__(self, stream: io.BytesIO, machine_module: str = "") -> None:
        super().__init__(stream)
        self.machine_module = machine_module
        self.unknown: list[str] = []  # the classes that are not plain data of this program

    def find_class(self, module: str, name: str) -> object:
        if module.startswith("dengine.") and name == record.__name__:
            return record
        for place in (module, self.machine_module) if module in SCRIPTS else (module,):
            found: object = sys.modules.get(PUBLIC_MODULES.get(place, place))
            for part in name.split("."):
                found = getattr(found, part, None)
            if found is re.compile or (isinstance(found, type) and is_plain(found)):
                return found
        self.unknown.append(f"{module}.{name}")
        return Unknown


def loses_ordered_keys(data: bytes) -> bool:
    """Return whether loading adds a half-built key to an OrderedDict, and then changes its hash."""
    if b"OrderedDict" not in data:
        return False
    hashes: list[tuple[object, int]] = []  # each key, and its hash when it was added

    class Recording(OrderedDict[object, object]):
        def __setitem__(self, key: object, value: object) -> None:
            hashes.append((key, hash(key)))
            super().__setitem__(key, value)

    class Recorder(Restricted):
        def find_class(self, module: str, name: str) -> object:
            found = super().find_class(module, name)
            return Recording if found is OrderedDict else found

    Recorder(io.BytesIO(data[DIGEST:])).load()
    return any(hash(key) != added_with for key, added_with in hashes)


def canonical(value: object) -> bytes:
    out = io.BytesIO()
    pickler = Acyclic(out, PROTOCOL)
    # The memo is turned off, because it would make the bytes depend on the identity of objects.
    pickler.fast = True
    pickler.dump(value)
    return out.getvalue()


def digest_of(attributes: Values, with_cycles: bool) -> bytes:
    """Hash the attributes as 0.10 does. Raise TypeError if one is not plain data.

    Unless `with_cycles`, return b"" if the data refers to itself, or is nested very deeply.
    """
    out = io.BytesIO()
    write = Numbered(out).dump if with_cycles else lambda item: out.write(canonical(item))
    return blake2b(out.getvalue(), DIGEST) if write_each(attributes, write, with_cycles) else b""


def write_each(attributes: Values, write: Callable[[object], object], with_cycles: bool) -> bool:
    """Write each name with its value. Return False or raise in the cases that `digest_of` names."""
    for name, value in sorted(attributes.items()):
        try:
            write((name, value))
        except SAVE_ERRORS as error:
            if isinstance(error, (ValueError, RecursionError)) and not with_cycles:
                return False
            raise TypeError(f"the attribute {name} cannot be saved: {reason(error)}") from None
    return True


def dump_pickle(pickler: type[ByName], attributes: Values, unused: Unused | None) -> bytes:
    out = io.BytesIO()
    writer = pickler(out, PROTOCOL)
    writer.unused = unused
    # Pickle would name these path classes by a module that other versions of Python lack, and there
    # 0.10 could not load them. So they are written first, under their public names, and put into
    # the pickler's memo. `Machine.save` skips this, because its bytes must not change.
    moved = [kind for kind in PATHS if kind.__module__ != "pathlib" and unused is not None]
    for kind in moved:
        out.write(pickle.GLOBAL + f"pathlib\n{kind.__name__}\n".encode())
        out.write(pickle.MEMOIZE + pickle.POP)
    writer.memo = {id(kind): (index, kind) for index, kind in enumerate(moved)}
    writer.dump(attributes)
    return out.getvalue()


def dump_checked(attributes: Values, unused: Unused | None, digest_with: DigestOf) -> bytes:
    """Return the digest and the pickle. Data with cycles is read back, as it can lose fields."""
    if digest := digest_with(attributes, False):
        with suppress(*SAVE_ERRORS):
            return digest + dump_pickle(ByName, attributes, unused)
    digest = digest_with(attributes, True)
    with suppress(*SAVE_ERRORS):
        data = digest + dump_pickle(Linked, attributes, unused)
        if digest_with(loads(data), True) == digest and not loses_ordered_keys(data):
            return data
    # If pickle cannot write an attribute, this call raises an error that names it.
    digest_of(attributes, with_cycles=True)
    raise TypeError("the attributes cannot be saved: they have a cycle that cannot be restored")


def dumps(
    attributes: Values,
    initial: Collection[str] = (),
    unused: Unused | None = None,
    digest_with: DigestOf = digest_of,
) -> bytes:
    """Serialize the attributes. Raise TypeError, naming the attribute, if one is not plain data.

    The `initial` names that have been deleted follow in a second pickle, which 0.3 ignores.
    """
    data = dump_checked(attributes, unused, digest_with)
    if deleted := {*initial} - attributes.keys():
        data += DELETED + pickle.dumps(sorted(deleted), PROTOCOL)
    if (callback := on_dump.get()) is not None:
        callback(attributes, data)
    return data


def dumps_with_defaults(
    attributes: Values, initial: Values, digest_with: DigestOf = digest_of
) -> tuple[bytes, Defaults]:
    """Also note the fields and attributes that another program can drop without a loss."""
    unused: Unused = {}
    data = dumps(attributes, initial, unused, digest_with)
    defaults = {
        full_name(kind): {name: name in found for name in field_names(kind) or ()}
        for kind, found in unused.items()
    }
    return data, defaults | {"": dict.fromkeys(equal_in(attributes, initial), True)}


def can_save(value: object) -> bool:
    with suppress(*SAVE_ERRORS):
        return bool(dumps({"": value}))
    return False


def loads(data: bytes, initial: bytes = b"", machine_module: str = "") -> Values:
    """Return the saved attributes, and those of `initial` that were neither saved nor deleted."""
    attributes = loads(initial) if initial else {}
    stream = io.BytesIO(data)
    stream.seek(DIGEST)
    unpickler = Restricted(stream, machine_module)
    found = reading.get() if initial else None
    try:
        saved: Values = unpickler.load()
        for name in found.defaults.get("", {}).keys() - attributes if found else ():
            saved.pop(name, None)
        if unpickler.unknown:
            # This raises if a remaining value still needs one of the unknown classes.
            digest_of(saved, with_cycles=True)
    except SAVE_ERRORS:
        if unpickler.unknown:
            raise TypeError(
                f"the saved state needs the class {unpickler.unknown[0]}, whose module must be "
                "imported before the node starts"
            ) from None
        raise
    if stream.read(len(DELETED)) == DELETED:
        for name in Restricted(stream).load():
            attributes.pop(name, None)
    if found:
        found.added = attributes.keys() - saved
    return attributes | saved
