"""Classes with named fields: dataclasses, attrs classes, msgspec structs and pydantic models.

The classes of attrs and pydantic are recognized by their attributes, so neither is imported unless
the program uses it.

Throughout this package, a `type` is a class. A `kind` or `hint` that is an `object` may be any
annotation, such as `list[int]`, a union or a type variable.
"""

from __future__ import annotations

import dataclasses
import sys
from collections import abc, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from types import NoneType
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    TypeGuard,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

if TYPE_CHECKING:
    from pydantic import BaseModel
    from pydantic.fields import FieldInfo

K = TypeVar("K")
R = TypeVar("R")

CLASSES = 1024  # bounds the caches, as programs may create classes without end
UNTYPED = (Any, object, dict, list, tuple, set, frozenset)
SEQUENCES = (list, tuple, deque, set, frozenset)
SCALARS = frozenset((str, int, float, bool, bytes, NoneType))
# msgspec ignores the item type of these types. For some of them, pydantic makes an iterator that
# encoding uses up.
ITERABLES = (abc.Iterable, abc.Container, abc.Reversible, abc.Generator)
EMPTY_LAMBDAS = (lambda: []).__code__.co_code, (lambda: {}).__code__.co_code


class PydanticType(type):
    """Stands in for a type that msgspec lacks, such as a union of models."""

    declared: object

    def __instancecheck__(cls, _: object) -> bool:
        return True


def cached_by_type(function: Callable[[K], R]) -> Callable[[K], R]:
    """Cache a function of a class or annotation. Unlike `lru_cache`, this keeps its signature."""
    return lru_cache(CLASSES)(function)


def is_model(kind: object) -> TypeGuard[type[BaseModel]]:
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


@cached_by_type
def is_table(kind: object) -> bool:
    """Return whether this is a table class of SQLModel, whose instances are rows."""
    return is_model(kind) and hasattr(kind, "__mapper__")


def is_record(value: object) -> bool:
    return field_names(value.__class__) is not None


@cached_by_type
def field_names(kind: object) -> tuple[str, ...] | None:
    """Return the names of a record's fields, or None for any other class."""
    if dataclasses.is_dataclass(kind):
        return tuple(each.name for each in dataclasses.fields(kind))
    if hasattr(kind, "__attrs_attrs__"):
        fields = kind.__attrs_attrs__
        return tuple(each.name for each in fields if each.eq or not each.name.startswith("_"))
    return tuple(kind.model_fields) if is_model(kind) else getattr(kind, "__struct_fields__", None)


def fields_of(value: Any) -> dict[str, object] | None:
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


def members(value: Any) -> Mapping[Any, object] | None:
    """Return the items of a container or the fields of a record, or None for any other value."""
    if isinstance(value, SEQUENCES):
        return dict(enumerate(value))
    if is_table(value.__class__):
        # Only the columns that are already loaded are returned.
        columns = type(value).model_fields
        return {name: each for name, each in vars(value).items() if name in columns}
    return value if isinstance(value, Mapping) else fields_of(value)


def within(value: object, skipped: tuple[type, ...] = ()) -> Iterator[object]:
    """Yield a value, its members, theirs and so on, each once, except scalars and some classes."""
    found = [value]
    seen = {id(value)}
    for each in found:
        if type(each) in skipped:
            continue
        yield each
        for member in (members(each) or {}).values():
            if type(member) not in SCALARS and id(member) not in seen:
                seen.add(id(member))
                found.append(member)


def rows_in(value: object, skipped: tuple[type, ...] = ()) -> list[Any]:
    found = within(value, skipped) if "sqlmodel" in sys.modules else ()
    return [each for each in found if is_table(each.__class__)]


def by_field(kind: type, names: Iterable[str], data: object) -> dict[str, object]:
    """Return the parts of a record's plain form by field name."""
    if getattr(kind, "__pydantic_root_model__", False):
        return {"root": data}
    if isinstance(data, (list, tuple)) and issubclass(kind, msgspec.Struct):
        fields = data if kind.__struct_config__.tag is None else data[1:]
        return dict(zip(kind.__struct_fields__, fields, strict=False))
    if not isinstance(data, Mapping):
        return {}
    return {name: data[key] for name in names for key in keys_of(kind, name) if key in data}


def keys_of(kind: type, name: str) -> list[str]:
    """Return the keys that a field may have in a record's plain form. We write the last one."""
    if issubclass(kind, msgspec.Struct) and name in (names := kind.__struct_fields__):
        return [kind.__struct_encode_fields__[names.index(name)]]
    if is_model(kind) and (field := kind.model_fields.get(name)):
        return [field.serialization_alias or name, *aliases_of(field), name]
    return [name]


def unknown_keys(value: Any, plain: object) -> list[Any]:
    """Return the keys or indexes of plain data that the record or dict made from it lacks."""
    kind = value.__class__
    config = getattr(kind, "__struct_config__", None)
    if config and isinstance(plain, list):
        return [*range(len(kind.__struct_fields__) + (config.tag is not None), len(plain))]
    if not isinstance(plain, Mapping) or getattr(kind, "__pydantic_root_model__", False):
        return []
    if (names := field_names(kind)) is None:
        # A dict that is shorter than the plain data is a TypedDict that has dropped keys.
        is_shorter = isinstance(value, dict) and len(value) < len(plain)
        return [key for key in plain if key not in value] if is_shorter else []
    known = {key for name in names for key in keys_of(kind, name)}
    known.update(
        getattr(value, "model_extra", None) or (), getattr(kind, "model_computed_fields", ())
    )
    return [key for key in plain if key not in known and key != getattr(config, "tag_field", None)]


def aliases_of(field: FieldInfo) -> set[str]:
    """Return the keys, other than its name, under which pydantic looks for a field."""
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    return {getattr(each, "path", [each])[0] for each in choices} - {None}


def state_of(row: object) -> Any:
    """Return SQLAlchemy's `InstanceState` of a row."""
    return sys.modules["sqlalchemy"].inspect(row)


def related_rows(row: Any) -> dict[str, object]:
    """Return a row's loaded relationships that are not empty. They are not encoded."""
    names = row.__mapper__.relationships.keys()
    return {name: related for name in names if (related := vars(row).get(name))}


def field_types(kind: object) -> Mapping[str, object]:
    """Return the annotations of a class, as far as they can be resolved."""
    if is_model(kind):  # not cached, as pydantic resolves forward references on first use
        return {name: field.annotation for name, field in kind.model_fields.items()}
    return type_hints(kind)


@cached_by_type
def type_hints(kind: object) -> dict[str, object]:
    try:
        return get_type_hints(kind)
    except (NameError, TypeError):
        return {}


def default_factories(kind: object) -> list[Callable[..., object]]:
    """Return the factories of a record whose results may differ, as an ID or a timestamp does."""
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)  # a default may be pydantic's `Field`
        found = [getattr(f.default, "default_factory", f.default_factory) for f in fields]
    elif is_model(kind):
        found = [each.default_factory for each in kind.model_fields.values()]
    else:
        defaults = [each.default for each in getattr(kind, "__attrs_attrs__", ())]
        defaults += getattr(kind, "__struct_defaults__", ())
        found = [each.factory for each in defaults if hasattr(each, "factory")]
    return [each for each in found if callable(each) and not makes_empty(each)]


def makes_empty(factory: object) -> bool:
    code = getattr(getattr(factory, "__code__", None), "co_code", None)
    return (get_origin(factory) or factory) in (list, dict, set) or code in EMPTY_LAMBDAS


def types_in(kind: object, *, in_records: bool = True) -> list[object]:
    """Return a type and all those that it is made of. `list[int]` does not yield a bare `list`."""
    found = [kind]
    # The index keeps lookups quick, as the models of an API may refer to a thousand types.
    by_hash = {hash_of(kind): [kind]}
    for each in found:
        origin = get_origin(each)
        parts = [*map(type, get_args(each))] if origin is Literal else [*get_args(each)]
        if origin is not None and (not parts or field_types(origin)):
            parts.append(origin)
        if not isinstance(each, type):  # a NewType or an alias
            meanings = (getattr(each, name, None) for name in ("__supertype__", "__value__"))
            parts += filter(None, meanings)
        elif isinstance(each, PydanticType):
            parts.append(each.declared)
        elif in_records or field_names(each) is None:
            parts += field_types(each).values()
        for part in [part for part in parts if part not in by_hash.get(hash_of(part), ())]:
            found.append(part)
            by_hash.setdefault(hash_of(part), []).append(part)
    return found


def hash_of(kind: object) -> int:
    try:
        return hash(kind)
    except TypeError:  # an annotation need not be hashable
        return 0


def is_iterable(kind: object) -> bool:
    return get_origin(kind) in ITERABLES


def is_path(kind: object) -> bool:
    base = getattr(sys.modules.get("pathlib"), "PurePath", ())
    return isinstance(kind, type) and issubclass(kind, base)


def is_typed_dict(kind: object) -> bool:
    return hasattr(get_origin(kind) or kind, "__required_keys__")


def is_bounded(kind: object) -> bool:
    return isinstance(kind, TypeVar) and kind.__bound__ is not None


def is_untyped(kind: object) -> bool:
    """Return whether a type leaves a part of its values undeclared."""
    return any(
        each in UNTYPED
        or isinstance(each, TypeVar)
        or is_iterable(each)
        or (isinstance(each, type) and each.__module__ == abc.__name__)
        for each in types_in(kind)
    )


def encode_model(value: Any, **options: object) -> Any:
    """The `enc_hook` of msgspec."""
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    refresh_rows(value)
    options = {"by_alias": False, "round_trip": True} | options
    return value.model_dump(mode="json", warnings=False, **options)


def hook_for(kind: object, encode: Callable[..., object] = encode_model) -> Callable[..., object]:
    """Extend an `enc_hook` to the paths that a type declares.

    No state machine may use it, since a node of an older release could not run such a command.
    """

    def encode_path(value: object, **options: object) -> object:
        return str(value) if is_path(type(value)) else encode(value, **options)

    return encode_path if declares_paths(kind) else encode


def declares_paths(kind: object) -> bool:
    """Return whether a type has a path outside of its models, which convert their own."""
    classes = [each for each in types_in(kind) if isinstance(each, type) and not is_model(each)]
    hints = [kind, *(hint for each in classes for hint in field_types(each).values())]
    return any(is_path(each) for hint in hints for each in types_in(hint, in_records=False))


def refresh_rows(model: object) -> None:
    """Load the columns that a commit has expired, which pydantic would leave out."""
    if "sqlmodel" in sys.modules and may_hold_rows(model.__class__):
        for row in rows_in(model):
            for name in state_of(row).expired_attributes & {*type(row).model_fields}:
                getattr(row, name)


@cached_by_type
def may_hold_rows(kind: type) -> bool:
    # The class may be missing while another thread is still importing the module.
    base = getattr(sys.modules["sqlmodel"], "SQLModel", ())
    return any(is_model(t) and issubclass(t, base) for t in types_in(kind))
