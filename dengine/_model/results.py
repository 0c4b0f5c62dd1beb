"""Encodes the models in a memoized result so that a web framework sends what it did before."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from dengine._model import records
from dengine._model.decoders import validator_of
from dengine._model.differences import Part, are_same, differences, json_of
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.losses import changed_places, is_dumped
from dengine._model.records import is_model, related_rows, rows_in, within

Encode = Callable[[Any], bytes]
Decode = Callable[[bytes], Any]


def encode_model(declared: tuple[type, ...], is_shown: bool, value: Any) -> Any:
    """The `enc_hook` of msgspec. With `is_shown`, an undeclared model gets its aliases."""
    check_rows(declared, is_shown, value)
    is_shown = is_shown and not isinstance(value, declared)
    return records.encode_model(value, by_alias=is_shown, round_trip=not is_shown)


def check_rows(declared: tuple[type, ...], is_shown: bool, value: Any) -> None:
    """Raise ValueError if a model is or holds a row of which a caller could miss something."""
    for row in rows_in(value) if is_model(type(value)) else ():
        from sqlalchemy import inspect

        kind, state = row.__class__, inspect(row)
        if kind in declared or not isinstance(row, declared):
            for name in related_rows(row, load=True):
                raise ValueError(f"the related rows in {kind.__name__}.{name} would be lost")
            if state.has_identity and (is_shown or kind in declared):
                for name in (state.unloaded - state.expired_attributes) & {*kind.model_fields}:
                    raise ValueError(f"the column {kind.__name__}.{name} is not loaded")
            for name in not_dumped(kind) if is_shown and kind not in declared else ():
                raise ValueError(f"a dict would lack the attribute {kind.__name__}.{name}")


def not_dumped(table: Any) -> Iterator[str]:
    """Yield the attributes that a response model finds in a row, but not in its dict."""
    yield from table.__mapper__.relationships.keys()
    for name, field in table.model_fields.items():
        if field.serialization_alias not in (None, name):
            yield name
    for base in table.__mro__:
        for name, each in vars(base).items():
            is_own = not name.startswith(("_", "model_"))
            if is_own and isinstance(each, property) and name not in table.model_computed_fields:
                yield name


def check_aliases(value: Any, read: Any) -> None:
    """Raise ValueError if an undeclared model has lost its aliases inside a declared one."""
    for part in filter(is_dumped, differences(Part(value, read))):
        if any(is_model(type(p.written)) and not is_dumped(p) for p in part.lineage):
            shown = records.encode_model(part.written, by_alias=True, round_trip=False)
            if json_of(shown) != json_of(records.encode_model(part.written)):
                raise ValueError(f"`${part.path}` would lose its aliases or computed fields")


def keeping_unset(module: Any, encode: Encode, decode: Decode) -> Encode:
    """Leave out the unset fields of models if nothing else changes, for `exclude_unset`."""
    encode_set = module.Encoder(enc_hook=partial(records.encode_model, exclude_unset=True)).encode

    def dumps(value: Any) -> bytes:
        whole = encode(value)
        with ignoring(ValueError):
            read, expected = decode(sparse := encode_set(value)), decode(whole)
            if are_same(read, expected) and encode(read) == encode(expected):
                return bytes(sparse)
        return whole

    return dumps


def converting(kind: Any, dumps: Encode, decode: Decode) -> Encode:
    """Convert an object of another class than its declared model from its attributes."""

    def converting_dumps(value: Any) -> bytes:
        try:
            data = dumps(value)
        except Exception as error:
            pass_interrupt(error)
            if (expected := converted(kind, value)) is None:
                raise
        else:
            read = decode(data)
            if not any(map(is_foreign, differences(Part(value, read)))):
                return data
            expected = converted(kind, value)
            if expected is None or not changed_places(Part(expected, read, hints=[])):
                return data
        data = dumps(expected)
        if changed_places(Part(expected, decode(data), hints=[])):
            raise ValueError("its validators change it each time that it is read")
        return data

    return converting_dumps


def converting_rows(declared: tuple[type, ...], convert: Encode, dumps: Encode) -> Encode:
    """Use `convert` for rows in the place of other models, which may declare their related rows."""

    def rows_dumps(value: Any) -> bytes:
        if type(value) not in declared and rows_in(value, declared):
            with ignoring(Exception):
                return convert(value)
        return dumps(value)

    return rows_dumps


def is_foreign(part: Part) -> bool:
    read = type(part.read)
    return is_model(read) and not isinstance(part.written, (read, dict))


def converted(kind: Any, value: Any) -> Any:
    """Return the value with its foreign objects as models, or None if it has none that fit."""
    with ignoring(Exception):
        if not any(isinstance(each, Iterator) for each in within(value)):  # it would be used up
            found = validator_of(kind).validate_python(value, from_attributes=True, by_name=True)
            parts = [*filter(is_foreign, differences(Part(value, found)))]
            # A handler may return a response, which is callable, in place of its model.
            if parts and all(p.read.model_fields_set and not callable(p.written) for p in parts):
                return found
    return None
