"""Refuses a value that encoding would destroy. Every other conversion is up to its library.

- In JSON, undeclared bytes become base64 text, and text is read as base64 if bytes are declared.
- A field is omitted or masked: a private one of attrs, or a private, excluded or secret one of
  pydantic, which also turns NaN and infinity into None.
- A field with an alias is not found under its name, or another field's value is.
- A member of a union of models is read as another member that has the same fields.

Comparing two values in Python is slow, so the type and the encoded data decide when it is needed.
"""

from __future__ import annotations

from collections import abc, deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from math import isfinite
from types import NoneType
from typing import Any, get_args

import msgspec

from dengine._model.records import (
    CLASSES,
    field_names,
    field_types,
    fields_of,
    is_model,
    is_untyped,
    types_in,
)

BINARY = (bytes, bytearray, memoryview)
SETS = (set, frozenset)
MASK = b"*" * 10  # what pydantic writes for a secret
pack = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
Part = tuple[str, Any, Any, bool]  # its path, as written, as read, and whether a model holds it


def loss_check(kind: Any, is_json: bool = False) -> Callable[[Any, bytes, Any], None]:
    """Return a function that raises ValueError if encoding a value as `data` destroyed it."""
    types = types_in(kind)
    omits = any(map(omitted_fields, classes(types)))
    loses_nan = any(is_model(each) and watched_fields(each) for each in types)
    compares_bytes = is_json and not is_model(kind)  # pydantic writes bytes as their own text
    declares_bytes = any(each in BINARY for each in types)
    unions = [{*filter(is_model, get_args(each))} for each in types]
    alternatives = {member for union in unions if len(union) > 1 for member in union}
    checks_classes = alternatives or any(map(is_base_model, types))

    def check(written: Any, data: bytes, read: Any) -> None:
        for path, given, found, _ in parts(written, read) if checks_classes else ():
            is_other = {type(given), type(found)} <= alternatives
            if (is_other and not isinstance(given, type(found))) or is_base_model(type(found)):
                raise changed(given, found, path)
        is_masked = MASK[0] in data and MASK in data  # one byte is found much faster
        if is_masked or (compares_bytes and may_differ_in_bytes(written, read)):
            refuse_losses(parts(written, read))
        elif omits or (loses_nan and (not is_json or b"null" in data)):
            refuse_losses(parts(written, read, watched_fields))

    def may_differ_in_bytes(written: Any, read: Any) -> bool:
        try:
            packed = pack(written)
            has_marker = 0xC4 in packed or 0xC5 in packed or 0xC6 in packed  # as all bytes have
            return (declares_bytes or has_marker) and packed != pack(read)
        except (OverflowError, TypeError):  # JSON has larger integers
            return True

    return check


def refuse_losses(found: Iterator[Part]) -> None:
    for path, written, read, in_model in found:
        if isinstance(written, BINARY) and isinstance(read, str):
            is_lost = written != read.encode()
        elif isinstance(written, str) and isinstance(read, BINARY):
            is_lost = written.encode() != read
        elif isinstance(written, float):
            is_lost = in_model and read is None and not isfinite(written)
        else:
            is_lost = is_secret(type(written)) and written != read
        if is_lost:
            raise changed(written, read, path)
        if (omitted := omitted_fields(read.__class__)) and (given := fields_of(written)):
            kept = fields_of(read) or {}
            for name in omitted:
                if name in given and (name not in kept or given[name] != kept[name]):
                    raise ValueError(f"the encoding omits or alters the field `${path}.{name}`")


def changed(written: Any, read: Any, path: str) -> ValueError:
    other = "a different " if type(written) is type(read) else ""
    return ValueError(
        f"`{type(written).__name__}` would be read as {other}`{type(read).__name__}` - at `${path}`"
    )


def parts(
    written: Any,
    read: Any,
    names_of: Callable[[Any], abc.Collection[str] | None] = lambda _: None,
    path: str = "",
    in_model: bool = False,
) -> Iterator[Part]:
    """Yield a value and its parts with what each was read as.

    `names_of` limits the fields of a declared class that are visited.
    """
    yield path, written, read, in_model
    if isinstance(read, SETS) and isinstance(written, (list, tuple, *SETS)):
        written, read = (sorted(each, key=json_of) for each in (written, read))
    given, kept = members(written), members(read)
    if given and kept:
        names, in_model = names_of(read.__class__), in_model or is_model(type(read))
        # A name or key that the encoding changes keeps its place among the others of its kind.
        renamed = dict(
            zip((n for n in given if n not in kept), (n for n in kept if n not in given))  # noqa: B905
        )
        for name, value in given.items():
            other = renamed.get(name, name)
            if other in kept and (names is None or other in names):
                place = f"{path}.{name:.50}" if isinstance(name, str) else f"{path}[{name!r:.50}]"
                if other is not name and isinstance(written, dict) and isinstance(read, dict):
                    yield place, name, other, in_model
                yield from parts(value, kept[other], names_of, place, in_model)


def members(value: Any) -> abc.Mapping[Any, Any] | None:
    if isinstance(value, (list, tuple, deque, *SETS)):
        return dict(enumerate(value))
    return value if isinstance(value, dict) else fields_of(value)


def json_of(value: Any) -> bytes:
    return msgspec.json.encode(value, enc_hook=repr)


def classes(types: list[Any]) -> Iterator[Any]:
    return (each for each in types if isinstance(each, type))


def is_base_model(kind: Any) -> bool:
    """Return whether this is pydantic's BaseModel itself, which keeps no field."""
    return is_model(kind) and not hasattr(kind, "__private_attributes__")


def is_secret(kind: Any) -> bool:
    return hasattr(kind, "get_secret_value")


@lru_cache(CLASSES)
def omitted_fields(kind: Any) -> frozenset[str]:
    """Return the fields that a class does not encode, or encodes by code of its own."""
    if not is_model(kind) or is_base_model(kind):
        private = (name for name in field_names(kind) or () if name[0] == "_")
        return frozenset(private if hasattr(kind, "__attrs_attrs__") else ())
    decorators = kind.__pydantic_decorators__
    serialized = {n for each in decorators.field_serializers.values() for n in each.info.fields}
    return (
        frozenset(kind.__private_attributes__)
        | misread_fields(kind)
        | {
            name
            for name, field in kind.model_fields.items()
            if field.exclude
            or getattr(field, "exclude_if", None)
            or decorators.model_serializers
            or {name, "*"} & serialized
            or any(type(each).__name__.endswith("Serializer") for each in field.metadata)
            or any(map(is_secret, types_in(field.annotation, in_records=False)))
        }
    )


def misread_fields(kind: Any) -> set[str]:
    """Return the fields of a model that may not be read back from the names that we store."""
    fields, types, decorators = kind.model_fields, types_in(kind), kind.__pydantic_decorators__
    validators = *decorators.model_validators.values(), *decorators.field_validators.values()
    annotations = *types, *(each for field in fields.values() for each in field.metadata)
    # Below these, pydantic knows only the aliases. Later versions have fixed that for validators.
    if (
        kind.__pydantic_custom_init__
        or any(each.info.mode == "wrap" for each in validators)
        or any(type(each).__name__ == "WrapValidator" for each in annotations)
    ) and any(
        aliases_of(f) for each in filter(is_model, types) for f in each.model_fields.values()
    ):
        return {*fields}
    return {name for name, field in fields.items() if aliases_of(field) & fields.keys() - {name}}


def aliases_of(field: Any) -> set[Any]:
    """Return the keys, other than its name, under which pydantic looks for a field."""
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    return {getattr(each, "path", [each])[0] for each in choices} - {None}


@lru_cache(CLASSES)
def watched_fields(kind: Any) -> frozenset[str] | None:
    """Return a record's fields below which something may be lost, or None for other classes."""

    def is_watched(declared: Any) -> bool:
        types = types_in(declared)
        return (
            is_untyped(declared)
            or any(map(omitted_fields, classes(types)))
            or any(NoneType in get_args(each) and float in types_in(each) for each in types)
        )

    if (names := field_names(kind)) is None:
        return None
    return frozenset(name for name in names if is_watched(field_types(kind).get(name, Any)))
