"""The fields of a command's arguments, by class, and how to leave out those that a peer lacks.

A command's *shape* lists argument positions, field names, and since release 0.9, CLASS::FIELD.
Names alone would miss a new field that has the name of one in another class. A class that only one
of two shapes has may have been renamed, so it is compared with the classes that only the other has.

Since release 0.11, it also lists the values of enums as CLASS::=VALUE, and those of all `Literal`
types as Literal::=VALUE. A program that lacks one could not decode it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, Flag
from typing import Any, Literal, get_args, get_origin

from dengine._values.differences import Part, hints_of, paired
from dengine._values.records import (
    SCALARS,
    field_names,
    field_types,
    is_model,
    keys_of,
    members,
    within,
)

SEPARATOR = "::"


def class_fields(kinds: Iterable[object]) -> set[str]:
    """Return the parts of a shape for those of the types that have fields."""
    return {
        part_for(kind, key)
        for kind in kinds
        if isinstance(kind, type) and (keys := encoded_keys(kind)) is not None
        for key in ("", *keys)
    }


def allowed_values(kinds: Iterable[object]) -> set[str]:
    """Return the parts of a shape for those of the types that allow only certain values."""
    found: set[str] = set()
    for kind in kinds:
        if get_origin(kind) is Literal:
            found.update(["Literal" + SEPARATOR], *map(value_parts, get_args(kind)))
        elif isinstance(kind, type) and issubclass(kind, Enum):
            found.update([part_for(kind, "")], *map(value_parts, kind.__members__.values()))
    return found


def value_parts(value: object) -> list[str]:
    """Return the parts that a program may need in its shape to decode this value."""
    if isinstance(value, Enum):
        named = [*value] if isinstance(value, Flag) else [value]
        return [part_for(type(value), f"={each.value!a}") for each in named]
    return [f"Literal{SEPARATOR}={value!a}"] if type(value) in SCALARS else []


def has_unknown_value(arguments: object, unknown: Collection[str]) -> bool:
    """Return whether the arguments have a value that is among the `unknown` parts of a shape."""
    if not any(f"{SEPARATOR}=" in part for part in unknown):
        return False
    for holder in within(arguments):
        inner = members(holder) or {}
        for value in (*inner.values(), *(inner if isinstance(holder, Mapping) else ())):
            if any(part in unknown for part in value_parts(value)):
                return True
    return False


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

    def is_lacking(part: str) -> bool:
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
