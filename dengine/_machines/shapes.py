"""The fields of a command's arguments, by class, and how to leave out those that a peer lacks.

A command's *shape* lists argument positions, field names, and since release 0.9, CLASS::FIELD.
Names alone would miss a new field that has the name of one in another class. A class that only one
of two shapes has may have been renamed, so it is compared with the classes that only the other has.

Since release 0.11, it also lists the values that enums and `Literal` types allow, as PLACE::=VALUE.
The place is an argument's position, or CLASS.FIELD. A program that lacks a value could not decode
it. One that lists none for a place either ignores that place, or is of an earlier release.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum, Flag
from typing import Any, Literal, get_args, get_origin

from dengine._values.differences import Part, hints_of, paired
from dengine._values.records import (
    SCALARS,
    field_names,
    field_types,
    is_model,
    is_record,
    keys_of,
    members,
    types_in,
)

SEPARATOR = "::"
VALUE = "::="


def class_fields(kinds: Iterable[object]) -> set[str]:
    """Return the parts of a shape for those of the types that have fields."""
    return {
        part_for(kind, key)
        for kind in kinds
        if isinstance(kind, type) and (keys := encoded_keys(kind)) is not None
        for key in ("", *keys)
    }


def allowed_values(arguments: Sequence[object], kinds: Iterable[object]) -> set[str]:
    """Return the parts of a shape for the types of the arguments, and all `kinds` within them."""
    places = [(str(position), hint, False) for position, hint in enumerate(arguments)]
    for kind in kinds:
        if isinstance(kind, type) and field_names(kind) is not None:
            hints = field_types(kind).items()
            places += (
                (f"{kind.__qualname__}.{name}", hint, is_model(kind)) for name, hint in hints
            )
    found: set[str] = set()
    for place, hint, is_in_model in places:
        for kind in types_in(hint, in_records=False):
            values = [*get_args(kind)] if get_origin(kind) is Literal else []
            if isinstance(kind, type) and issubclass(kind, Enum):
                values += kind.__members__.values()
                # With `use_enum_values`, a pydantic model holds the plain value.
                values += [each.value for each in values] * is_in_model
            found.update(part for value in values for part in value_parts(place, value))
    return found


def value_parts(place: str, value: object) -> Iterator[str]:
    """Yield the parts that a program may need in its shape to decode this value."""
    if isinstance(value, Enum):
        for each in value if isinstance(value, Flag) else [value]:
            yield f"{place}{VALUE}member {each.value!a}"
    elif type(value) in SCALARS:
        yield f"{place}{VALUE}{value!a}"
    else:
        for key, member in (members(value) or {}).items():
            if is_record(value):
                yield from value_parts(f"{type(value).__qualname__}.{key}", member)
            else:
                yield from value_parts(place, member)
                yield from value_parts(place, key) if isinstance(value, Mapping) else ()


def has_unknown_value(arguments: Sequence[object], unknown: Collection[str]) -> bool:
    """Return whether the arguments have a value that is among the `unknown` parts of a shape."""
    return any(VALUE in part for part in unknown) and any(
        part in unknown
        for position, value in enumerate(arguments)
        for part in value_parts(str(position), value)
    )


def part_for(kind: type, key: object) -> str:
    return f"{kind.__qualname__}{SEPARATOR}{key}"


def encoded_keys(kind: Any) -> Iterable[str | int] | None:
    """Return the keys or positions in the plain form of a class, or None if it has no fields."""
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return range(len(kind._fields))
    if (names := field_names(kind)) is None:
        return field_types(kind) if hasattr(kind, "__total__") else None  # a TypedDict
    if (config := getattr(kind, "__struct_config__", None)) and config.array_like:
        return range(len(names) + (config.tag is not None))
    return [keys_of(kind, name)[-1] for name in names]


def without_classes(shape: Iterable[int | str]) -> list[int | str]:
    return [part for part in shape if SEPARATOR not in str(part)]


def lacking(shape: Collection[object], other: Collection[str]) -> set[str]:
    """Return the parts of the shape `other` that the program with `shape` lacks."""
    classes = classes_in(shape)
    former_names = classes - classes_in(other)
    places = {part.partition(VALUE)[0] for part in map(str, shape) if VALUE in part}

    def is_lacking(part: str) -> bool:
        if VALUE in part:
            return part.partition(VALUE)[0] in places and part not in shape
        name, separator, field = part.partition(SEPARATOR)
        if not separator or name in classes:
            return part not in shape
        candidates = [each + SEPARATOR + field for each in former_names]
        return bool(candidates) and not any(each in shape for each in candidates)

    return set(filter(is_lacking, other))


def classes_in(shape: Iterable[object]) -> set[str]:
    return {part.removesuffix(SEPARATOR) for part in map(str, shape) if part.endswith(SEPARATOR)}


def rejects_unknown_fields(kind: object) -> bool:
    config = kind.model_config if is_model(kind) else getattr(kind, "__pydantic_config__", None)
    return (
        (config or {}).get("extra") == "forbid"
        or getattr(getattr(kind, "__struct_config__", None), "forbid_unknown_fields", False)
        or hasattr(kind, "_field_defaults")  # a named tuple
    )


def remove_class_fields(part: Part, unknown: Collection[str]) -> None:
    """Remove each unknown CLASS::FIELD from `part.written`, the plain form of `part.read`."""
    data, value = part.written, part.read
    given, kept = paired(data, value)
    if given is None or kept is None:
        return
    if isinstance(value, Mapping):
        # The written keys may be encoded, but they keep their order, so match by position.
        given = dict(zip(kept, given.values(), strict=False))
    for key, member in given.items():
        if type(member) not in SCALARS and key in kept:
            remove_class_fields(Part(member, kept[key], part, key), unknown)
    hints = hints_of(part) if isinstance(value, dict) else [type(value)]
    for kind in (get_origin(each) or each for each in hints):
        if isinstance(kind, type) and isinstance(data, dict):
            for key in [key for key in data if part_for(kind, key) in unknown]:
                del data[key]
        elif isinstance(kind, type) and isinstance(data, list):
            while part_for(kind, len(data) - 1) in unknown:
                data.pop()


def stripped(value: object, names: Collection[str]) -> object:
    """Return the value with the named fields removed at every depth."""
    if isinstance(value, dict):
        return {name: stripped(each, names) for name, each in value.items() if name not in names}
    return [stripped(each, names) for each in value] if isinstance(value, list) else value
