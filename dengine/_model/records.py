"""Classes with named fields: dataclasses, attrs classes, msgspec structs and pydantic models.

Neither attrs nor pydantic is imported; their classes are recognized by their attributes.
"""

from __future__ import annotations

import dataclasses
from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal, get_args, get_origin, get_type_hints

import msgspec

CLASSES = 1024  # bounds the caches, as programs may create classes without end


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


def encode_model(value: Any) -> Any:
    """The `enc_hook` of msgspec."""
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return value.model_dump(mode="json", by_alias=False, round_trip=True, warnings=False)


def decode_model(kind: Any, value: Any) -> Any:
    """The `dec_hook` of msgspec, which rejects a result that is not of the type `kind`."""
    if not is_model(kind) or isinstance(value, kind):
        return value
    return kind.model_validate_json(msgspec.json.encode(value), by_name=True)


def decoder_of(module: Any, kind: Any) -> Any:
    """Return a decoder of `msgspec.json` or `msgspec.msgpack`, leaving the classes as they were.

    msgspec caches an object in each class that keeps joblib, Dask and Ray from pickling it.
    """
    decoder = module.Decoder(kind, dec_hook=decode_model)
    for each in types_in(kind):
        if "__msgspec_cache__" in getattr(each, "__dict__", ()):
            with suppress(AttributeError):  # another thread was faster
                del each.__msgspec_cache__
    return decoder
