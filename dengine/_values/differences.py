"""Finds the places where a value differs from what it was read as. losses.py judges them."""

from __future__ import annotations

import dataclasses
import pickle
import re
import typing
from collections.abc import Iterator, Mapping
from itertools import zip_longest
from types import UnionType
from typing import Any, ForwardRef, Literal, TypeVar, Union, get_args, get_origin

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._system.unpatched import datetime
from dengine._values import records
from dengine._values.records import (
    SEQUENCES,
    cached_by_type,
    field_names,
    is_record,
    is_table,
    members,
)

MISSING = object()  # what a part is read as if it is gone
# These are the qualified names of the `__eq__` that attrs and dataclasses generate.
GENERATED = ("__eq__", "__create_fn__.<locals>.__eq__")
WORDS = re.compile("[A-Za-z_]{1,30}")  # plain words, unlike an ID, a token or an address
Members = Mapping[Any, object]  # of a container or record, by index, key or name
Place = tuple[tuple[object, bool], ...]  # the `key` and `is_key` of each part that leads there


@dataclasses.dataclass(slots=True, eq=False)
class Part:
    """A value or a part of it, as it was written and as it was read."""

    written: Any
    read: Any
    parent: Part | None = None
    key: Any = None  # its name, index or key in the parent
    is_key: bool = False  # it is that key of a dict, and not the value under it
    hints: list[object] | None = None  # the types that may be declared for it, once they are known

    @property
    def lineage(self) -> list[Part]:
        """This part and those that contain it, the outermost first."""
        return [*self.parent.lineage, self] if self.parent else [self]

    @property
    def place(self) -> Place:
        return tuple((each.key, each.is_key) for each in self.lineage[1:])

    @property
    def path(self) -> str:
        return "".join(map(step_to, self.lineage[1:]))


def step_to(part: Part) -> str:
    """Return a part's name or index. The key of a dict is data, unless it serves as a field."""
    assert part.parent is not None
    outer, key = part.parent, part.key
    if isinstance(outer.written, Mapping) and not is_record(outer.read):
        hints = hints_of(outer)
        is_declared = any(hasattr(get_origin(each) or each, "__total__") for each in hints)
        is_uniform = any(get_args(each)[1:] not in ((), (Any,), (object,)) for each in hints)
        if not is_declared and (is_uniform or type(key) is not str or not WORDS.fullmatch(key)):
            return "[...]"
    return f".{key:.50}" if type(key) is str else f"[{key!r:.50}]"


def are_equal(written: object, read: object) -> bool:
    try:
        # For an array, the result is another array, which ignores the dtype and so proves nothing.
        result = read == written
        return result is True or (not hasattr(result, "__len__") and bool(result))
    except Exception as error:
        pass_interrupt(error)
        return False


def are_alike(written: Any, read: Any) -> bool:
    """Compare two values that have no members. Where `==` cannot tell, their pickles do."""
    # During a repeated hour, `==` finds datetimes in different time zones unequal.
    if isinstance(written, datetime) and isinstance(read, datetime):
        return written.utcoffset() == read.utcoffset() and not written - read
    if are_equal(written, read):
        return True
    if type(written) is type(read) and not (are_equal(written, written) and has_eq(written)):
        # `==` cannot compare NaN, an array or an object without `__eq__`.
        with ignoring(Exception):
            return (
                pickle.dumps(written) == pickle.dumps(read) or repr(read) == repr(written) == "nan"
            )
    return False


def has_eq(value: object) -> bool:
    return type(value).__eq__ is not object.__eq__


def differences(part: Part, is_reliable: bool = False) -> Iterator[Part]:
    """Yield the unequal scalars, and the containers and records whose class or size has changed.

    It does not enter a part whose values are equal, if their `==` is reliable.
    """
    written = part.written
    read = part.read
    kind = part.read.__class__
    if written is read or ((is_reliable or has_reliable_eq(kind)) and are_equal(written, read)):
        return
    given, kept = paired(written, read)
    if given is None or kept is None:
        if given is not kept or not are_alike(written, read):
            yield part
        return
    is_mapping = isinstance(written, Mapping) and isinstance(read, Mapping)
    if type(written) is not type(read) or is_resized(part):
        yield part
    if is_mapping:
        # The encoding may change some keys. Those keep their order, so they are paired by it.
        old, new = [k for k in given if k not in kept], [k for k in kept if k not in given]
        renamed = dict(zip_longest(old, new[: len(old)], fillvalue=MISSING))
    reliable = reliable_fields(kind)
    # A record of the same class has every field, so a missing one has been lost.
    is_same_record = is_record(read) and isinstance(read, type(written))
    for name, value in given.items():
        key = renamed.get(name, name) if is_mapping else name
        if key is not name and key is not MISSING:
            yield from differences(Part(name, key, part, key, is_key=True))
        if key in kept:
            if not (type(value) in records.SCALARS and are_equal(value, kept[key])):
                inner = Part(value, kept[key], part, key)
                yield from differences(inner, is_reliable or key in reliable)
        elif is_mapping or is_same_record or name in getattr(read, "__private_attributes__", ()):
            yield Part(value, MISSING, part, name)


def are_same(first: object, second: object) -> bool:
    """Compare two decoded values, which may hold NaN or records with an `__eq__` of their own."""
    return not any(differences(Part(first, second)))


def paired(written: object, read: object) -> tuple[Members | None, Members | None]:
    """Return the members of both values, such that those that correspond have the same key."""
    if isinstance(read, (set, frozenset)) and isinstance(written, SEQUENCES):
        json_of = msgspec.json.Encoder(enc_hook=repr).encode
        written, read = (sorted(each, key=json_of) for each in (written, read))
    given, kept = members(written), members(read)
    if given is not None and is_record(written) and not is_record(read):
        return given, records.by_field(written.__class__, given, read)
    if kept is not None and is_record(read) and not is_record(written):
        return records.by_field(read.__class__, kept, written), kept
    if extra := getattr(read, "model_extra", None) if is_record(read) else None:
        # A field that is not found under its name leaves an extra one of that name.
        kept = {**(kept or {}), **{name: vars(read)[name] for name in extra if name in vars(read)}}
    if is_table(read.__class__) and is_table(written.__class__):
        given = {**(records.fields_of(written) or {}), **records.related_rows(written)}
        kept = records.fields_of(read)
    return given, kept


def is_resized(part: Part) -> bool:
    sized = (Mapping, *SEQUENCES)
    both = isinstance(part.written, sized) and isinstance(part.read, sized)
    return both and len(part.written) != len(part.read)


# ---------------------------------------------------------------------------- what `==` can prove
@cached_by_type
def has_reliable_eq(kind: type) -> bool:
    """Return whether `==` compares everything in a record. False for any other class."""
    return field_names(kind) is not None and is_reliable(kind)


@cached_by_type
def reliable_fields(kind: type) -> frozenset[str]:
    hints = records.field_types(kind) if field_names(kind) else {}
    return frozenset(name for name, hint in hints.items() if is_reliable(hint))


def is_reliable(hint: object) -> bool:
    """Return whether `==` compares everything in the decoded values of a type."""
    return all(
        compares_all_fields(each)
        if isinstance(each, type) and field_names(each) is not None
        else not isinstance(each, (TypeVar, ForwardRef, str)) and not hasattr(each, "__array__")
        for each in records.types_in(hint)
    )


def compares_all_fields(kind: type) -> bool:
    if issubclass(kind, msgspec.Struct):
        return kind.__eq__ is msgspec.Struct.__eq__
    if getattr(kind.__eq__, "__module__", None) in ("pydantic.main", "pydantic.root_model"):
        # A table's `==` ignores its related rows.
        return not is_table(kind)
    code = getattr(vars(kind).get("__eq__"), "__code__", None)
    if code is None or code.co_qualname not in GENERATED:
        return False
    if dataclasses.is_dataclass(kind):
        return all(each.compare for each in dataclasses.fields(kind))
    return all(each.eq and not each.eq_key for each in getattr(kind, "__attrs_attrs__", ()))


# ---------------------------------------------------------------------------------- declared types
def root_of(written: object, read: object, kind: object) -> Part:
    root = Part(written, read, hints=[kind])
    root.hints = alternatives([kind], root)
    return root


def hints_of(part: Part) -> list[object]:
    """Return the types that are declared for a part: several for a union, and none if unknown."""
    if part.hints is None:
        assert part.parent is not None
        outer = part.parent.read
        hints = hints_of(part.parent)
        if is_record(outer):
            generic = [each for each in hints if get_origin(each) is type(outer)]
            hints = generic or [type(outer)]
        found = [inner for each in hints for inner in member_hints(each, outer, part)]
        part.hints = alternatives(found, part.lineage[0])
    return part.hints


def member_hints(hint: Any, outer: object, part: Part) -> list[object]:
    """Return the type of a part if the value around it, `outer`, was read as the type `hint`."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    is_typed_dict = hasattr(origin, "__total__")
    try:
        if not isinstance(outer, dict if is_typed_dict else origin):
            return []
    except TypeError as error:  # it is Any, a protocol or no class
        pass_interrupt(error)
        return []
    if is_typed_dict or field_names(origin) is not None or hasattr(origin, "_fields"):
        name = origin._fields[part.key] if hasattr(origin, "_fields") else part.key
        fields = {} if part.is_key else records.field_types(origin)
        return [applied(fields[name], hint)] if name in fields else []
    if origin is tuple and ... not in arguments:
        return [*arguments[part.key : part.key + 1]]  # none if the tuple is longer than declared
    is_value = isinstance(outer, Mapping) and not part.is_key
    return list(arguments[1:] if is_value else arguments[:1])


def alternatives(hints: list[object], root: Part) -> list[object]:
    """Return the types with what their unions, aliases and wrappers stand for."""
    found = [*hints]
    for each in found:
        origin = get_origin(each)
        arguments = get_args(each)
        inner = []
        if origin in (Union, UnionType):
            inner = [*arguments]
        elif origin in (typing.Annotated, typing.Final, typing.Required, typing.NotRequired):
            inner = [arguments[0]]
        elif origin is Literal:
            inner = [*map(type, arguments)]
        elif isinstance(each, records.PydanticType):
            inner = [each.declared]
        elif isinstance(each, (ForwardRef, str)) and root.hints:  # as in a recursive alias
            known = records.types_in(root.hints[0])
            inner = [each for each in known if not isinstance(each, records.PydanticType)]
        elif not isinstance(origin or each, type):
            names = [name for name in ("__supertype__", "__value__") if hasattr(each, name)]
            inner = [applied(getattr(each, name), each) for name in names]
        found += [part for part in inner if part not in found]
    return found


def applied(hint: Any, generic: object) -> object:
    """Return a type with the arguments of `generic`, such as `Box[int]`, for its variables."""
    variables = getattr(get_origin(generic), "__parameters__", ())
    known = dict(zip(variables, get_args(generic), strict=False))
    if isinstance(hint, TypeVar):
        return known.get(hint, Any)
    own = getattr(hint, "__parameters__", ()) if known and get_origin(hint) else ()
    return hint[tuple(known.get(each, each) for each in own)] if own else hint
