"""Decoders that give a value its declared types and defaults, whichever library defines them.

Table classes of SQLModel and pydantic dataclasses are repaired after decoding. Reading either with
its own validators would reject or change values that are already stored.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from types import ModuleType
from typing import TYPE_CHECKING, Annotated, Any, ForwardRef, Protocol, TypeVar, get_args

import msgspec

from dengine import _later as later
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import Decode
from dengine._system.reasons import declared_names
from dengine._values import records
from dengine._values.records import (
    CLASSES,
    PydanticType,
    cached_by_type,
    encode_model,
    is_model,
    types_in,
)

if TYPE_CHECKING:
    from pydantic import BaseModel, ConfigDict, TypeAdapter

CONTAINERS = (dict, *records.SEQUENCES)
T = TypeVar("T")
DecodeHook = Callable[[type, object], object]  # the `dec_hook` of msgspec
Repair = Callable[[object], None]  # corrects a decoded record in place
RepairOf = Callable[[type], Repair | None]  # gives None for a class that needs no repair


class ValidateJson(Protocol):
    """The method `validate_json` of pydantic's validators."""

    def __call__(self, data: bytes, /, *, by_name: bool) -> object: ...


def decodable(kind: object) -> object:
    """Return the type, or a stand-in if only pydantic can decode it."""
    if any(map(is_model, types_in(kind))):
        try:
            decoder_of(msgspec.msgpack, kind)
        except TypeError:
            return PydanticType("PydanticType", (), {"declared": kind})
    return kind


@cached_by_type
def validator_of(kind: object) -> TypeAdapter[object]:
    """Return pydantic's validator for a model or a stand-in."""
    adapter = adapter_of(kind.declared if isinstance(kind, PydanticType) else kind)
    # A nested model keeps its forward references until it is used alone.
    tried: set[type[BaseModel]] = set()
    while models := {*filter(has_forward_references, filter(is_model, types_in(kind)))} - tried:
        tried |= models
        for model in models:
            model.model_rebuild(raise_errors=False)
    for each in types_in(kind):
        # The class's name is noted too, because an error's path names the member of a union.
        if isinstance(each, type):
            fields = records.field_names(each) or getattr(each, "__annotations__", ())
            declared_names.update(fields, [each.__name__])
    return adapter


@cached_by_type
def json_validator_of(kind: object) -> ValidateJson:
    """Return the function that reads a model or a stand-in from JSON."""
    return typing_rows(kind, validator_of(kind).validate_json)


def adapter_of(hint: Any, config: ConfigDict | None = None) -> TypeAdapter[object]:
    """Return pydantic's adapter for a type. Raise TypeError if it has none."""
    try:
        adapter: TypeAdapter[object] = later.pydantic.TypeAdapter(hint, config=config)
        adapter.rebuild()
    except (later.pydantic.PydanticUndefinedAnnotation, later.pydantic.PydanticUserError) as error:
        raise TypeError(error.message) from None
    return adapter


def has_forward_references(model: type[BaseModel]) -> bool:
    hints = records.field_types(model).values()
    found = (each for hint in hints for each in types_in(hint, in_records=False))
    return any(isinstance(each, (ForwardRef, str)) for each in found)


def decode_model(
    kind: type, value: object, json_validator_of: Callable[[type], ValidateJson] = json_validator_of
) -> object:
    """The `dec_hook` of msgspec, which rejects a result that is not of the type `kind`."""
    if isinstance(kind, PydanticType) or (is_model(kind) and not isinstance(value, kind)):
        data = msgspec.json.encode(value, enc_hook=encode_model)
        return json_validator_of(kind)(data, by_name=True)
    return value


def decode_other(module: ModuleType, kind: type, value: object) -> object:
    """The same, but it reads paths, and `Iterable[X]` as `list[X]`. No state machine may use it."""
    if type(value) is str and records.is_path(kind):
        return kind(value)
    if type(value) is list and records.is_iterable(kind):
        with ignoring(Exception):
            return list_decoder(module, get_args(kind)[0])(module.encode(value))
    return decode_model(kind, value)


def unsupported_field(kind: object) -> str:
    """Return the innermost field, as Class.field, whose type has no decoder, or ""."""
    for holder in [each for each in reversed(types_in(kind)) if isinstance(each, type)]:
        for name, hint in records.field_types(holder).items():
            try:
                decoder_of(msgspec.msgpack, decodable(hint))
            except TypeError:
                return f"{holder.__name__}.{name}"
    return ""


@lru_cache(CLASSES)
def list_decoder(module: ModuleType, item: object) -> Decode:
    items = decodable(list.__class_getitem__(item))
    return decoder_of(module, items, partial(decode_other, module))


def decoder_of(module: ModuleType, kind: object, hook: DecodeHook = decode_model) -> Decode:
    """Return the `decode` of `msgspec.json` or `msgspec.msgpack`, leaving the classes as they were.

    msgspec caches an object in each class that keeps joblib, Dask and Ray from pickling it.
    """
    decode: Decode = module.Decoder(kind, dec_hook=hook).decode
    for each in types_in(kind):
        if "__msgspec_cache__" in getattr(each, "__dict__", ()):
            with suppress(AttributeError):  # another thread was faster
                delattr(each, "__msgspec_cache__")
    if needs(repair_of_dataclass, kind):
        return lambda data: with_defaults(decode(data))
    return decode


def typing_rows(kind: object, validate_json: ValidateJson) -> ValidateJson:
    """Return the function, extended to the table classes of SQLModel, which convert nothing."""
    if not needs(repair_of_row, kind):
        return validate_json
    return lambda data, by_name: with_typed_rows(validate_json(data, by_name=by_name))


def repair_of_row(kind: type) -> Repair | None:
    """Return a function that gives a row's fields their declared types."""
    if not records.is_table(kind):
        return None

    def repair(row: object) -> None:
        fields = vars(row)
        for name, validator in column_validators(kind):
            if type(given := fields.get(name)) in (str, int, float, list, dict):
                try:
                    data = msgspec.json.encode([given], enc_hook=encode_model)
                    [found] = validator.validate_json(data, by_name=True)
                except (TypeError, ValueError) as error:
                    # A row may hold any value, so one that does not validate is left as it is.
                    pass_interrupt(error)
                    continue
                if type(found) is not type(given) or type(given) in (list, dict):
                    fields[name] = found

    return repair


@cached_by_type
def column_validators(table: type[BaseModel]) -> list[tuple[str, TypeAdapter[Any]]]:
    """Return each column's name, and a validator for a tuple that holds only its value.

    pydantic would take no configuration for a type that is itself a model.
    """
    validators = []
    for name, field in table.model_fields.items():
        hint = tuple.__class_getitem__(Annotated[field.annotation, None, *field.metadata])
        validators.append((name, adapter_of(hint, table.model_config)))
    return validators


def repair_of_dataclass(kind: type) -> Repair | None:
    """Return a function that gives a pydantic dataclass the defaults of its missing fields.

    msgspec takes a `Field` object for the default. It has always encoded these classes, so
    pydantic could not read their stored bytes.
    """
    if not (dataclasses.is_dataclass(kind) and hasattr(kind, "__pydantic_fields__")):
        return None
    fields = dataclasses.fields(kind)
    described: list[tuple[str, Any]]  # names and `Field` objects
    described = [(f.name, f.default) for f in fields if hasattr(f.default, "is_required")]

    def repair(record: object) -> None:
        is_changed = False
        for name, field in described:
            if getattr(record, name, field).__class__ is field.__class__:
                if field.is_required():
                    raise msgspec.ValidationError(f"Object missing required field `{name}`")
                is_changed = True
                others = records.fields_of(record)
                default = field.get_default(call_default_factory=True, validated_data=others)
                object.__setattr__(record, name, default)
        if is_changed and hasattr(record, "__post_init__"):
            record.__post_init__()

    return repair if described else None


def needs(repair_of: RepairOf, hint: object) -> bool:
    return any(repair_of(each) for each in types_in(hint) if isinstance(each, type))


def repairing(repair_of: RepairOf) -> Callable[[T], T]:
    """Return a function that repairs the records in a decoded value, and returns that value."""

    @cached_by_type
    def plan_for(kind: type) -> tuple[list[str], Repair | None] | None:
        """Return the fields of a record that need a visit, and its own repair."""
        if records.field_names(kind) is None:
            return None
        names = [
            name
            for name, hint in records.field_types(kind).items()
            if needs(repair_of, hint) or any(isinstance(each, TypeVar) for each in types_in(hint))
        ]
        return names, repair_of(kind)

    def visit(value: T) -> T:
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


with_typed_rows = repairing(repair_of_row)
with_defaults = repairing(repair_of_dataclass)
