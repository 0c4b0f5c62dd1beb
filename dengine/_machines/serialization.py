"""Saves and loads the attributes of a state machine that has no `save` and `load` of its own.

The format is pickle, which keeps types and shared references. Only plain data is written or read,
so loading a snapshot cannot call arbitrary functions.
"""

from __future__ import annotations

import dataclasses
import io
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from copy import deepcopy
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cache
from typing import Any
from uuid import UUID

import msgspec

from dengine._digest import blake2b
from dengine._model.records import is_model

PROTOCOL = 5
DIGEST = 8  # size of the leading hash, which is equal for equal data even if the pickles differ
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
        date,
        datetime,
        time,
        timedelta,
        timezone,
        Decimal,
        Fraction,
        UUID,
    )
)


@cache
def is_plain(kind: object) -> bool:
    """Return whether instances of this class count as plain data."""
    if not isinstance(kind, type):
        return False
    fields = field_names(kind)
    return kind in PLAIN or issubclass(kind, Enum) or fields is not None


@cache
def field_names(kind: type) -> tuple[str, ...] | None:
    """Return the field names of a dataclass, struct, pydantic model or named tuple, or None."""
    if issubclass(kind, Enum):
        return None
    if dataclasses.is_dataclass(kind) and not issubclass(kind, (dict, list, set)):
        return tuple(each.name for each in dataclasses.fields(kind))
    if is_model(kind):
        return tuple(kind.model_fields)  # type: ignore[attr-defined]
    if issubclass(kind, msgspec.Struct):
        return kind.__struct_fields__
    return getattr(kind, "_fields", None) if issubclass(kind, tuple) else None


def record(kind: Any, values: dict[str, Any]) -> Any:
    """Build an object from its fields, using defaults for new ones. Pickles refer to this name.

    The application's initializers could alter or reject the values. They run only if the class has
    gained fields, which they may derive.
    """
    names = field_names(kind)
    if names is None:
        raise TypeError(f"{kind} has no fields")
    if is_model(kind):
        return model_from(kind, names, values)
    if not dataclasses.is_dataclass(kind):
        return struct_or_tuple_from(kind, names, values)
    instance: Any = object.__new__(kind)  # type: ignore[arg-type]
    for each in dataclasses.fields(kind):
        if each.name not in values and callable(each.default_factory):
            values[each.name] = each.default_factory()
        elif each.name not in values and each.default is not dataclasses.MISSING:
            values[each.name] = each.default
    for name, value in values.items():
        if name in names or hasattr(instance, "__dict__"):
            object.__setattr__(instance, name, value)
    return instance


def model_from(kind: Any, names: tuple[str, ...], values: dict[str, Any]) -> Any:
    given, extra, private = values.pop("")
    fields = {name: values[name] for name in names if name in values}
    if len(fields) == len(names) and {*(private or ())} == {*kind.__private_attributes__}:
        model = kind.__new__(kind)
        object.__setattr__(model, "__pydantic_fields_set__", given)
        if not kind.__pydantic_root_model__:
            allowed = kind.model_config.get("extra") == "allow"
            object.__setattr__(model, "__pydantic_extra__", (extra or {}) if allowed else None)
        if private is not None or not kind.__pydantic_root_model__:
            object.__setattr__(model, "__pydantic_private__", private)
    else:
        model = kind.model_construct(_fields_set=given, **values, **extra or {})
        for name in (private or {}).keys() & kind.__private_attributes__:
            setattr(model, name, private[name])
    vars(model).update(fields)
    return model


def struct_or_tuple_from(kind: Any, names: tuple[str, ...], values: dict[str, Any]) -> Any:
    fields = {name: values.pop(name) for name in names if name in values}
    is_complete = len(fields) == len(names)
    instance: Any
    if issubclass(kind, tuple):
        instance = tuple.__new__(kind, fields.values()) if is_complete else kind(**fields)
    elif not hasattr(kind, "__post_init__"):
        instance = kind(**fields)
    else:
        instance = None
        if not is_complete:
            with suppress(TypeError, ValueError, AssertionError):  # else new fields get defaults
                instance = kind(**deepcopy(fields))
        if instance is None:
            instance = without_post_init(kind)(**fields)
            vars(object)["__class__"].__set__(instance, kind)  # also if it is frozen
        for name, value in fields.items():
            msgspec.structs.force_setattr(instance, name, value)
    if values and hasattr(instance, "__dict__"):
        vars(instance).update(values)
    return instance


@cache
def without_post_init(kind: Any) -> Any:
    """Return a subclass of a struct, since msgspec has no other way to skip `__post_init__`."""
    return type(kind)(kind.__name__, (kind,), {"__post_init__": lambda _: None})


class ByName(pickle.Pickler):
    """Pickles fields by name, so that a later version of the program can add fields."""

    def reducer_override(self, value: Any) -> Any:
        names = field_names(type(value))  # type: ignore[arg-type]
        if names is None:
            return NotImplemented
        values = {name: getattr(value, name) for name in names if hasattr(value, name)}
        if is_model(type(value)):
            values[""] = value.model_fields_set, value.model_extra, value.__pydantic_private__
        return record, (type(value), values | getattr(value, "__dict__", {}))


class Canonical(ByName):
    """Produces equal bytes for equal data, and rejects anything that is not plain data."""

    def persistent_id(self, value: object) -> object:
        if type(value) in (set, frozenset):  # their order differs between processes
            return sorted(map(canonical, value))  # type: ignore[call-overload]
        if value is not record and not is_plain(value if isinstance(value, type) else type(value)):
            raise TypeError(f"{value!r:.60} is not plain data")
        return None


class Restricted(pickle.Unpickler):
    """An unpickler that resolves only plain data classes and imports nothing."""

    def find_class(self, module: str, name: str) -> Any:
        if module.startswith("dengine.") and name == record.__name__:
            return record
        found: Any = sys.modules.get(module)
        for part in name.split("."):
            found = getattr(found, part, None)
        if not isinstance(found, type) or not is_plain(found):
            raise TypeError(f"the saved state needs the class {module}.{name}")
        return found


def canonical(value: object) -> bytes:
    out = io.BytesIO()
    pickler = Canonical(out, PROTOCOL)
    pickler.fast = True  # no memo: it depends on the identity of objects
    pickler.dump(value)
    return out.getvalue()


def dumps(attributes: dict[str, Any]) -> bytes:
    """Serialize the attributes. Raise TypeError, naming the attribute, if one is not plain data."""
    out = io.BytesIO()
    for name, value in sorted(attributes.items()):
        try:
            out.write(canonical((name, value)))
        except (TypeError, ValueError, AttributeError, RecursionError, pickle.PickleError) as error:
            raise TypeError(f"the attribute {name} cannot be saved: {error}") from None
    digest, out = blake2b(out.getvalue(), DIGEST), io.BytesIO()
    out.write(digest)
    ByName(out, PROTOCOL).dump(attributes)
    return out.getvalue()


def loads(data: bytes) -> dict[str, Any]:
    attributes: dict[str, Any] = Restricted(io.BytesIO(data[DIGEST:])).load()
    return attributes
