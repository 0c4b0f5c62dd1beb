"""Encodes the models in a memoized result so that a web framework sends what it did before."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import RoundTrip
from dengine._values import records
from dengine._values.decoders import validator_of
from dengine._values.differences import Part, are_equal, differences
from dengine._values.losses import changed_places
from dengine._values.records import is_model, related_rows, rows_in, state_of, types_in, within

if TYPE_CHECKING:
    from pydantic.fields import FieldInfo


def encode_model(declared: tuple[type, ...], is_shown: bool, value: object) -> object:
    """The `enc_hook` of msgspec. With `is_shown`, an undeclared model gets its aliases."""
    check_model(declared, is_shown, value)
    is_shown = is_shown and not isinstance(value, declared)
    return records.encode_model(value, by_alias=is_shown, round_trip=not is_shown)


def check_model(declared: tuple[type, ...], is_shown: bool, value: object) -> None:
    """Raise ValueError if a caller could miss a part of a model. This loads nothing."""
    if is_shown and declared and has_iterator(value):
        raise ValueError("encoding it would use up an iterator")
    if is_model(type(value)):
        for row in rows_in(value):
            check_row(declared, is_shown, row)


def check_row(declared: tuple[type, ...], is_shown: bool, row: Any) -> None:
    kind = row.__class__
    state = state_of(row)
    if state.async_session and state.expired_attributes & {*kind.model_fields}:
        raise ValueError(f"a commit has expired a {kind.__name__}, and its session is async")
    if kind not in declared and isinstance(row, declared):  # it is read as a base without a table
        return
    lazy = state.unloaded & {*state.mapper.relationships.keys()} if state.persistent else ()
    if related := [*related_rows(row), *lazy]:
        raise ValueError(f"the related rows in {kind.__name__}.{related[0]} would be lost")
    if state.has_identity and (is_shown or kind in declared):
        deferred = (state.unloaded - state.expired_attributes) & {*kind.model_fields}
        if deferred:
            raise ValueError(f"the column {kind.__name__}.{min(deferred)} is not loaded")
    if is_shown and kind not in declared and (name := next(not_dumped(kind), None)):
        raise ValueError(f"a dict would lack the attribute {kind.__name__}.{name}")


def has_iterator(value: object) -> bool:
    return any(isinstance(each, Iterator) for each in within(value))


def not_dumped(table: Any) -> Iterator[str]:
    """Yield the attributes that a response model finds in a row, but not in its dict."""
    yield from table.__mapper__.relationships.keys()
    for name, field in table.model_fields.items():
        if field.serialization_alias not in (None, name):
            yield name
    for base in table.__mro__:
        for name, each in vars(base).copy().items():
            is_own = not name.startswith(("_", "model_"))
            if is_own and isinstance(each, property) and name not in table.model_computed_fields:
                yield name


def is_constant(field: FieldInfo, value: object) -> bool:
    """Return whether every reader gives an unset field this value, so that it can stay unset."""
    if field.default_factory is None:
        return are_equal(field.default, value)
    return records.makes_empty(field.default_factory) and not value


def converting(kind: object, round_trip: RoundTrip) -> RoundTrip:
    """Convert an object of another class than its declared model from its attributes."""
    fields = {name for each in filter(is_model, types_in(kind)) for name in each.model_fields}

    def converting_round_trip(value: object) -> tuple[bytes, object]:
        try:
            data, read = round_trip(value)
        except Exception as error:
            pass_interrupt(error)
            if (expected := converted(kind, fields, value)) is None:
                raise
        else:
            expected = converted(kind, fields, value) if foreign_parts(value, read) else None
            if expected is None or not changed_places(Part(expected, read, hints=[])):
                return data, read
        data, read = round_trip(expected)
        if changed_places(Part(expected, read, hints=[])):
            raise ValueError("its validators change it each time that it is read")
        return data, read

    return converting_round_trip


def converting_rows(declared: tuple[type, ...], convert: RoundTrip, other: RoundTrip) -> RoundTrip:
    """Use `convert` for rows in the place of other models, which may declare their related rows."""

    def round_trip(value: object) -> tuple[bytes, object]:
        if type(value) not in declared and rows_in(value, declared):
            with ignoring(Exception):
                return convert(value)
        return other(value)

    return round_trip


def foreign_parts(value: object, read: object) -> list[Part]:
    """Return the objects that are read as a model, and are neither of its class nor a dict."""
    models = (part for part in differences(Part(value, read)) if is_model(type(part.read)))
    return [part for part in models if not isinstance(part.written, (type(part.read), dict))]


def converted(kind: object, fields: set[str], value: object) -> object:
    """Return the value with its foreign objects as models, or None if it has none that fit."""
    with ignoring(Exception):
        # An async session would roll back if it had to load a field, and an iterator be used up.
        states = [state for state in map(state_of, rows_in(value)) if state.async_session]
        if not any(state.unloaded & fields for state in states) and not has_iterator(value):
            found = validator_of(kind).validate_python(value, from_attributes=True, by_name=True)
            parts = foreign_parts(value, found)
            # A handler may return a response, which is callable, in place of its model.
            if parts and all(p.read.model_fields_set and not callable(p.written) for p in parts):
                return found
    return None
