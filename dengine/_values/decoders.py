"""Decoders that give a value its declared types and defaults, whichever library defines them."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Annotated, Any, ForwardRef, TypeVar, get_args

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._values import records
from dengine._values.records import CLASSES, PydanticType, encode_model, is_model, types_in

CONTAINERS = (dict, *records.SEQUENCES)
Repair = Callable[[Any], None]


def decodable(kind: Any) -> Any:
    """Return the type, or a stand-in if only pydantic can decode it."""
    if any(map(is_model, types_in(kind))):
        try:
            decoder_of(msgspec.msgpack, kind)
        except TypeError:
            return PydanticType("PydanticType", (), {"declared": kind})
    return kind


@lru_cache(CLASSES)
def validator_of(kind: Any) -> Any:
    """Return pydantic's validator for a model or a stand-in."""
    adapter = adapter_of(kind.declared if isinstance(kind, PydanticType) else kind)
    tried: set[Any] = set()  # a nested model keeps its forward references until it is used alone
    while models := {*filter(has_forward_references, types_in(kind))} - tried:
        tried |= models
        for model in models:
            model.model_rebuild(raise_errors=False)
    return typing_rows(kind, adapter)


def adapter_of(hint: Any, config: Any = None) -> Any:
    """Return pydantic's adapter for a type. Raise TypeError if it has none."""
    from pydantic import PydanticUndefinedAnnotation, PydanticUserError, TypeAdapter

    try:
        (adapter := TypeAdapter(hint, config=config)).rebuild()
    except (PydanticUndefinedAnnotation, PydanticUserError) as error:
        raise TypeError(error.message) from None
    return adapter


def has_forward_references(kind: Any) -> bool:
    hints = records.field_types(kind).values() if is_model(kind) else ()
    found = (each for hint in hints for each in types_in(hint, in_records=False))
    return any(isinstance(each, (ForwardRef, str)) for each in found)


def decode_model(kind: Any, value: Any, validator_of: Any = validator_of) -> Any:
    """The `dec_hook` of msgspec, which rejects a result that is not of the type `kind`."""
    if isinstance(kind, PydanticType) or (is_model(kind) and not isinstance(value, kind)):
        data = msgspec.json.encode(value, enc_hook=encode_model)
        return validator_of(kind).validate_json(data, by_name=True)
    return value


def decode_items(module: Any, kind: Any, value: Any) -> Any:
    """The same, but it reads `Iterable[X]` as `list[X]` if it can. No state machine may use it."""
    if type(value) is list and records.is_iterable(kind):
        with ignoring(Exception):
            return list_decoder(module, get_args(kind)[0]).decode(module.encode(value))
    return decode_model(kind, value)


@lru_cache(CLASSES)
def list_decoder(module: Any, item: Any) -> Any:
    return decoder_of(module, decodable(list[item]), partial(decode_items, module))


def decoder_of(module: Any, kind: Any, hook: Any = decode_model) -> Any:
    """Return a decoder of `msgspec.json` or `msgspec.msgpack`, leaving the classes as they were.

    msgspec caches an object in each class that keeps joblib, Dask and Ray from pickling it.
    """
    decoder, types = module.Decoder(kind, dec_hook=hook), types_in(kind)
    for each in types:
        if "__msgspec_cache__" in getattr(each, "__dict__", ()):
            with suppress(AttributeError):  # another thread was faster
                del each.__msgspec_cache__
    if needs(repair_of_dataclass, kind):
        return SimpleNamespace(decode=lambda data: with_defaults(decoder.decode(data)))
    return decoder


def typing_rows(kind: Any, validator: Any) -> Any:
    """Return the validator, extended to the table classes of SQLModel, which convert nothing."""
    if not needs(repair_of_row, kind):
        return validator

    def validate_json(data: bytes, **options: Any) -> Any:
        return with_typed_rows(validator.validate_json(data, **options))

    shared = ("validate_python", "dump_python", "dump_json", "core_schema")
    methods = {name: getattr(validator, name, None) for name in shared}
    return SimpleNamespace(validate_json=validate_json, **methods)


def repair_of_row(kind: Any) -> Repair | None:
    """Return a function that gives a row's fields their declared types."""
    if not records.is_table(kind):
        return None

    def repair(row: Any) -> None:
        fields = vars(row)
        for name, validator in column_validators(kind):
            if type(given := fields.get(name)) in (str, int, float, list, dict):
                try:
                    data = msgspec.json.encode([given], enc_hook=encode_model)
                    [found] = validator.validate_json(data, by_name=True)
                except (TypeError, ValueError) as error:  # a row may hold any value
                    pass_interrupt(error)
                    continue
                if type(found) is not type(given) or type(given) in (list, dict):
                    fields[name] = found

    return repair


@lru_cache(CLASSES)
def column_validators(kind: Any) -> list[tuple[str, Any]]:
    of_one: Any = tuple  # pydantic takes no configuration for a type that is a model
    hints = {n: Annotated[f.annotation, None, *f.metadata] for n, f in kind.model_fields.items()}
    return [(n, adapter_of(of_one[hint], kind.model_config)) for n, hint in hints.items()]


def repair_of_dataclass(kind: Any) -> Repair | None:
    """Return a function that gives a pydantic dataclass the defaults of its missing fields.

    msgspec takes a `Field` object for the default. It has always encoded these classes, so
    pydantic could not read their stored bytes.
    """
    is_pydantic = dataclasses.is_dataclass(kind) and hasattr(kind, "__pydantic_fields__")
    fields: Any = dataclasses.fields(kind) if is_pydantic else ()
    described = [(f.name, f.default) for f in fields if hasattr(f.default, "is_required")]

    def repair(record: Any) -> None:
        is_changed = False
        for name, field in described:
            if getattr(record, name, field).__class__ is field.__class__:
                if field.is_required():
                    raise msgspec.ValidationError(f"Object missing required field `{name}`")
                others, is_changed = records.fields_of(record), True
                default = field.get_default(call_default_factory=True, validated_data=others)
                object.__setattr__(record, name, default)
        if is_changed and hasattr(record, "__post_init__"):
            record.__post_init__()

    return repair if described else None


def needs(repair_of: Callable[[Any], Repair | None], hint: Any) -> bool:
    return any(repair_of(each) for each in types_in(hint) if isinstance(each, type))


def repairing(repair_of: Callable[[Any], Repair | None]) -> Callable[[Any], Any]:
    """Return a function that repairs the records in a decoded value, and returns that value."""

    @lru_cache(CLASSES)
    def plan_for(kind: Any) -> tuple[list[str], Repair | None] | None:
        if records.field_names(kind) is None:
            return None
        return [
            name
            for name, hint in records.field_types(kind).items()
            if needs(repair_of, hint) or any(isinstance(each, TypeVar) for each in types_in(hint))
        ], repair_of(kind)

    def visit(value: Any) -> Any:
        if (plan := plan_for(value.__class__)) is not None:
            names, repair = plan
            for name in names:
                visit(getattr(value, name, None))
            if repair:
                repair(value)
        elif isinstance(value, CONTAINERS):
            for each in value.values() if isinstance(value, dict) else value:
                visit(each)
        return value

    return visit


with_typed_rows, with_defaults = repairing(repair_of_row), repairing(repair_of_dataclass)
