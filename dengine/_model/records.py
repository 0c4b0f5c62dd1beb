"""Classes with named fields: dataclasses, attrs classes, msgspec structs and pydantic models.

The classes of attrs and pydantic are recognized by their attributes, so neither is imported unless
the program uses it.
"""

from __future__ import annotations

import dataclasses
from collections import abc
from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal, TypeVar, get_args, get_origin, get_type_hints

import msgspec

CLASSES = 1024  # bounds the caches, as programs may create classes without end
UNTYPED = (Any, object, dict, list, tuple, set, frozenset)


def is_model(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


@lru_cache(CLASSES)
def field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the names of a record's fields, or None for any other class."""
    if dataclasses.is_dataclass(kind):
        return tuple(each.name for each in dataclasses.fields(kind))
    if hasattr(kind, "__attrs_attrs__"):
        return tuple(each.name for each in kind.__attrs_attrs__ if each.eq or each.name[0] != "_")
    return tuple(kind.model_fields) if is_model(kind) else getattr(kind, "__struct_fields__", None)


def fields_of(value: Any) -> dict[str, Any] | None:
    """Return the fields that are set in a record, or None for any other value."""
    if (names := field_names(value.__class__)) is None:
        return None
    fields = {
        name: each
        for name in names
        if (each := getattr(value, name, msgspec.UNSET)) is not msgspec.UNSET
    }
    if hasattr(value.__class__, "__pydantic_extra__"):
        fields |= (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
    return fields


@lru_cache(CLASSES)
def field_types(kind: Any) -> dict[str, Any]:
    """Return the annotations of a class, as far as they can be resolved."""
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        return get_type_hints(kind)
    except (NameError, TypeError):
        return {}


def has_default_factory(kind: Any) -> bool:
    """Return whether a default of a record may differ each time, as an ID or a timestamp does."""
    if dataclasses.is_dataclass(kind):
        found = [each.default_factory for each in dataclasses.fields(kind)]
    elif is_model(kind):
        found = [each.default_factory for each in kind.model_fields.values()]
    else:
        defaults = [each.default for each in getattr(kind, "__attrs_attrs__", ())]
        defaults += getattr(kind, "__struct_defaults__", ())
        found = [each.factory for each in defaults if hasattr(each, "factory")]
    return any(callable(each) and each not in (list, dict, set) for each in found)


def types_in(kind: Any, *, in_records: bool = True) -> list[Any]:
    """Return a type and all those that it is made of. `list[int]` does not yield a bare `list`."""
    found = [kind]
    for each in found:
        origin = get_origin(each)
        parts = [*map(type, get_args(each))] if origin is Literal else [*get_args(each)]
        if origin is not None and (not parts or field_types(origin)):
            parts.append(origin)
        if not isinstance(each, type):  # a NewType or an alias
            parts += filter(
                None, (getattr(each, name, None) for name in ("__supertype__", "__value__"))
            )
        elif in_records or field_names(each) is None:
            parts += field_types(each).values()
        found += [part for part in parts if part not in found]
    return found


def is_untyped(kind: Any) -> bool:
    """Return whether a type leaves a part of its values undeclared."""
    return any(
        each in UNTYPED
        or isinstance(each, TypeVar)
        or (isinstance(each, type) and each.__module__ == abc.__name__)
        for each in types_in(kind)
    )


def are_same(first: Any, second: Any) -> bool:
    """Compare two decoded values, which may hold NaN or records without an `__eq__`."""
    return bool(first == second) or repr(first) == repr(second)


def encode_model(value: Any, **options: Any) -> Any:
    """The `enc_hook` of msgspec."""
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    options = {"by_alias": False, "round_trip": True} | options
    return value.model_dump(mode="json", warnings=False, **options)


class PydanticType(type):
    """Stands in for a type that msgspec lacks, such as a union of models."""

    declared: Any

    def __instancecheck__(cls, _: object) -> bool:
        return True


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
    from pydantic import TypeAdapter

    adapter = TypeAdapter(kind.declared if isinstance(kind, PydanticType) else kind)
    adapter.rebuild()
    return adapter


def decode_model(kind: Any, value: Any, validator_of: Any = validator_of) -> Any:
    """The `dec_hook` of msgspec, which rejects a result that is not of the type `kind`."""
    if isinstance(kind, PydanticType) or (is_model(kind) and not isinstance(value, kind)):
        data = msgspec.json.encode(value, enc_hook=encode_model)
        return validator_of(kind).validate_json(data, by_name=True)
    return value


def decoder_of(module: Any, kind: Any, hook: Any = decode_model) -> Any:
    """Return a decoder of `msgspec.json` or `msgspec.msgpack`, leaving the classes as they were.

    msgspec caches an object in each class that keeps joblib, Dask and Ray from pickling it.
    """
    decoder = module.Decoder(kind, dec_hook=hook)
    for each in types_in(kind):
        if "__msgspec_cache__" in getattr(each, "__dict__", ()):
            with suppress(AttributeError):  # another thread was faster
                del each.__msgspec_cache__
    return decoder
