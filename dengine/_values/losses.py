"""One rule: a value must be read back equal to what was written.

These are no differences:

- Plain data stands for the declared type, as a dict does for a model, and none of its keys is lost.
- A tuple becomes a list where no type is declared.
- NaN stays NaN.
- The class derives the field.
- A model has validated a field's default, or has replaced an enum by its value.

Each write decodes what it has encoded, and compares the two values. Inspecting the class would be
cheaper, but no list of pydantic's options stays complete. Add no further checks for particular
types: pickle is there for the rest.
"""

from __future__ import annotations

import dataclasses
import marshal
from collections.abc import Callable, Mapping
from enum import Enum
from functools import cache
from math import isfinite
from typing import Any, get_origin

from dengine._model.interrupts import ignoring
from dengine._values import records
from dengine._values.differences import (
    MISSING,
    Part,
    are_equal,
    are_same,
    differences,
    hints_of,
    is_reliable,
    is_resized,
    root_of,
)
from dengine._values.records import SCALARS, SEQUENCES, is_record

AS_LISTS = bytes.maketrans(b"(", b"[")
Check = Callable[[object, object], None]  # takes what was written and what was read


class LossError(ValueError):
    """A part of a value would not be read back equal."""

    def __init__(self, message: str, part: Part) -> None:
        super().__init__(message)
        self.part = part


def checker(kind: object, *, is_declared_only: bool = False) -> Check:
    """Return a function that raises LossError unless a value of this type was read back equal.

    With `is_declared_only`, what has no declared type may become plain data. A secret or a private
    attribute may not, since it is never written.
    """
    # This is evaluated lazily, because forward references are resolved by the first decoding.
    trusts_eq = cache(lambda: is_reliable(kind))

    def check(written: object, read: object) -> None:
        if (trusts_eq() and are_equal(written, read)) or differ_only_in_tuples(written, read):
            return
        for part in differences(root_of(written, read, kind)):
            if is_declared_only and is_undeclared(part):
                continue
            if any(map(is_derived, part.lineage[1:])) or not (loss := loss_in(part)):
                continue
            if not (is_enum_value(part) or any(map(is_validated_default, part.lineage[1:]))):
                raise LossError(loss, part)

    return check


def differ_only_in_tuples(written: Any, read: Any) -> bool:
    """A shortcut for large plain data. marshal takes only builtin types, and tags each with one."""
    try:
        first, second = marshal.dumps(written, 2), marshal.dumps(read, 2)
    except ValueError:
        return False
    return first.translate(AS_LISTS) == second.translate(AS_LISTS)


def is_undeclared(part: Part) -> bool:
    is_hidden = hasattr(part.written, "get_secret_value") or any(
        each.parent and each.key in getattr(each.parent.read, "__private_attributes__", ())
        for each in part.lineage
    )
    return not is_hidden and any(
        not is_record(each.read) and any(hint in (Any, object) for hint in hints_of(each) or [Any])
        for each in part.lineage
        if each.read is not MISSING
    )


def is_derived(part: Part) -> bool:
    assert part.parent is not None
    kind = type(part.parent.read)
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    # A class without an initializer derives nothing, and so would lose the field.
    return (hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")) and any(
        each.name == part.key and not each.init for each in getattr(kind, "__attrs_attrs__", fields)
    )


def is_enum_value(part: Part) -> bool:
    """Return whether `use_enum_values` has converted a member, as it does in the initializer."""
    written = part.written
    return (
        isinstance(written, Enum)
        and type(written) in hints_of(part)
        and are_equal(written.value, part.read)
        and any(
            records.is_model(kind := type(each.read)) and kind.model_config.get("use_enum_values")
            for each in part.lineage[:-1]
        )
    )


def is_validated_default(part: Part) -> bool:
    """Return whether a part is a model's default, and was read as what its validators make of it.

    pydantic does not validate a default until it has been stored and read.
    """
    assert part.parent is not None
    model = part.parent.written
    if not records.is_model(kind := type(model)) or part.key in model.model_fields_set:
        return False
    # This raises for a private attribute, and for a validator that takes only plain data.
    with ignoring(Exception):
        fields = {name: getattr(model, name) for name in kind.model_fields}
        default = kind.model_fields[part.key].get_default(
            call_default_factory=True, validated_data=fields
        )
        # A factory's results may differ, but only a container can have been changed in place.
        if records.members(part.written) is None or are_same(default, part.written):
            return are_same(getattr(kind.model_validate(fields, by_name=True), part.key), part.read)
    return False


def loss_in(part: Part) -> str:
    """Describe a difference, or return "" if it is none by the rule. No value is quoted."""
    written, read = part.written, part.read
    if read is MISSING:
        return f"the field `${part.path}` would be lost"
    is_built = is_record(read) and isinstance(written, Mapping)
    if is_built and (unknown := records.unknown_keys(read, written)):
        return f"`{type(read).__name__}` has no field `${part.path}.{unknown[0]!s:.50}`"
    if is_built or stands_for_declared(part):
        return ""
    other = "a different " if type(written) is type(read) else ""
    return (
        f"`{type(written).__name__}` would be read as {other}`{type(read).__name__}` - "
        f"at `${part.path}`"
    )


def stands_for_declared(part: Part) -> bool:
    written, read = part.written, part.read
    declared = [get_origin(each) or each for each in hints_of(part)]
    if isinstance(written, Mapping) and isinstance(read, Mapping):
        # A lost key is allowed here, because it is reported as a part of its own.
        return len(read) <= len(written) or any(hasattr(each, "__total__") for each in declared)
    if isinstance(written, SEQUENCES) and records.members(read) is not None:
        is_declared = type(read) is not list or list in declared
        return (is_declared or type(written) is tuple) and not is_resized(part)
    if isinstance(written, bytes) or (type(written) is float and not isfinite(written)):
        # JSON has neither bytes nor infinities and NaN.
        return False
    is_text_key = part.is_key and type(read) is str
    is_plain = type(written) in SCALARS and not (isinstance(read, bytes) or is_text_key)
    if is_validated_first(part):
        return is_plain or type(written) is type(read)
    is_converted = type(read) in declared or type(read) not in SCALARS
    return is_plain and is_converted and type(written) not in declared


def is_validated_first(part: Part) -> bool:
    """Return whether the innermost record around a part was written as plain data."""
    outer = next((each for each in reversed(part.lineage[:-1]) if is_record(each.read)), None)
    return outer is not None and not is_record(outer.written)
