"""Prepares the models in a memoized result, without loading rows or using up iterators."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import Decode, RoundTrip
from dengine._values import records
from dengine._values.decoders import validator_of
from dengine._values.differences import Part, differences
from dengine._values.records import is_model, related_rows, rows_in, state_of, types_in, within

if TYPE_CHECKING:
    from pydantic import BaseModel

UNSET = b"\xc1"  # a byte that begins neither JSON nor msgpack


def encode_model(declared: tuple[type, ...], is_untyped: bool, value: object) -> object:
    """The `enc_hook` of msgspec."""
    check_model(declared, is_untyped, value)
    return records.encode_model(value)


def check_model(declared: tuple[type, ...], is_untyped: bool, value: object) -> None:
    """Raise ValueError if a caller could miss a part of a model. This loads nothing."""
    if is_model(type(value)) and not isinstance(value, declared):
        raise ValueError(f"`{type(value).__name__}` is not the declared type")
    if is_untyped and has_iterator(value):
        raise ValueError("encoding it would use up an iterator")
    for row in rows_in(value):
        check_row(row)


def check_row(row: Any) -> None:
    kind = row.__class__
    state = state_of(row)
    if state.async_session and state.expired_attributes & {*kind.model_fields}:
        raise ValueError(f"a commit has expired a {kind.__name__}, and its session is async")
    lazy = state.unloaded & {*state.mapper.relationships.keys()} if state.persistent else ()
    if related := [*related_rows(row), *lazy]:
        raise ValueError(f"the related rows in {kind.__name__}.{related[0]} would be lost")
    deferred = (state.unloaded - state.expired_attributes) & {*kind.model_fields}
    if state.has_identity and deferred:
        raise ValueError(f"the column {kind.__name__}.{min(deferred)} is not loaded")


def has_iterator(value: object) -> bool:
    return any(isinstance(each, Iterator) for each in within(value))


def may_write_unset(model: type[BaseModel]) -> bool:
    """Return whether a model has defaults that another reader might not get."""
    fields = model.model_fields.values()
    return bool(records.default_factories(model)) or any(
        each.validate_default or model.model_config.get("validate_default") for each in fields
    )


def keeping_unset_defaults(round_trip: RoundTrip, decode: Decode) -> tuple[RoundTrip, Decode]:
    """Extend a codec to store which fields are unset although their values had to be written.

    Such data begins with UNSET, followed by the names for each model and the rest as msgpack.
    """

    def round_trip_with_names(value: object) -> tuple[bytes, object]:
        data, read = round_trip(value)
        written, models = models_in(value), models_in(read)
        # Some models were written as plain data, so the two lists cannot be paired.
        if [*map(type, written)] != [*map(type, models)]:
            return data, read
        names = [
            [*model.model_fields_set - original.model_fields_set]
            for original, model in zip(written, models, strict=True)
        ]
        if not any(names):
            return data, read
        return UNSET + msgspec.msgpack.encode((names, data)), unset(names, read)

    def decode_with_names(data: bytes) -> object:
        if data[:1] != UNSET:
            return decode(data)
        names, data = msgspec.msgpack.decode(data[1:])
        return unset(names, decode(data))

    return round_trip_with_names, decode_with_names


def models_in(value: Any) -> list[Any]:
    """Return the declared models in a value. A hit needs this to be quicker than `within`."""
    models = []
    parts = [value]
    for each in parts:
        if (plan := plan_for(each.__class__)) is not None:
            is_a_model, names = plan
            if is_a_model:
                models.append(each)
            if names:
                parts += [getattr(each, name, None) for name in names]
        elif isinstance(each, (list, tuple, dict)):
            parts += each.values() if isinstance(each, dict) else each
    return models


@records.cached_by_type
def plan_for(kind: type) -> tuple[bool, list[str]] | None:
    """For a record, return whether it is a model, and the fields that may hold one."""
    if records.field_names(kind) is None:
        return None
    hints = records.field_types(kind).items()
    return is_model(kind), [name for name, hint in hints if any(map(is_model, types_in(hint)))]


def unset(names: list[list[str]], value: object) -> object:
    for model, fields in zip(models_in(value), names, strict=True):
        model.__pydantic_fields_set__.difference_update(fields)
    return value


def converting(kind: object, round_trip: RoundTrip) -> RoundTrip:
    """Convert an object of another class than its declared model from its attributes."""
    fields = {name for each in filter(is_model, types_in(kind)) for name in each.model_fields}

    def converting_round_trip(value: object) -> tuple[bytes, object]:
        try:
            return round_trip(value)
        except Exception as error:
            pass_interrupt(error)
            if (expected := converted(kind, fields, value)) is None:
                raise
        return round_trip(expected)

    return converting_round_trip


def foreign_parts(value: object, read: object) -> list[Part]:
    """Return the objects that are read as a model, and are neither of its class nor a dict."""
    models = (part for part in differences(Part(value, read)) if is_model(type(part.read)))
    return [part for part in models if not isinstance(part.written, (type(part.read), dict))]


def converted(kind: object, fields: set[str], value: object) -> object:
    """Return the value with its foreign objects as models, or None if it has none that fit."""
    with ignoring(Exception):
        # Validation must not make an async session load a field, which would roll it back, nor use
        # up an iterator.
        states = [state for state in map(state_of, rows_in(value)) if state.async_session]
        if not any(state.unloaded & fields for state in states) and not has_iterator(value):
            found = validator_of(kind).validate_python(value, from_attributes=True, by_name=True)
            parts = foreign_parts(value, found)
            # A handler may return a response, which is callable, in place of its model.
            if parts and all(p.read.model_fields_set and not callable(p.written) for p in parts):
                return found
    return None
