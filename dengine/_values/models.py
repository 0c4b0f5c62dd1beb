"""Encodes pydantic models, and validates them so that a logged command keeps its meaning."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any

import msgspec

from dengine._model.interrupts import ignoring
from dengine._model.types import Decode, Encode
from dengine._values.decoders import (
    ValidateJson,
    decode_model,
    json_validator_of,
    typing_rows,
    validator_of,
)
from dengine._values.differences import are_same
from dengine._values.records import (
    SCALARS,
    cached_by_type,
    encode_model,
    fields_of,
    is_model,
    refresh_rows,
)

if TYPE_CHECKING:
    from pydantic import BaseModel
    from pydantic.fields import FieldInfo

Check = Callable[[object], None]
MayOmit = Callable[["FieldInfo", object], bool]  # takes an unset field and its value


def model_codec(
    kind: type[BaseModel], encode: Encode, check: Check | None
) -> tuple[Encode, Decode]:
    """Let pydantic read and write the JSON of a model. `encode` is for plain data."""

    def dumps(value: object) -> bytes:
        if not isinstance(value, kind):
            return encode(value)
        if check:
            check(value)
        refresh_rows(value)
        return validator_of(kind).dump_json(value, by_alias=False, round_trip=True, warnings=False)

    return dumps, lambda data: json_validator_of(kind)(data, by_name=True)


def keeping_unset(module: ModuleType, encode: Encode, may_omit: MayOmit) -> Callable[..., bytes]:
    """Extend `encode` to leave out unset fields of models, if the value is still read the same."""
    encode_sparse = module.Encoder(
        enc_hook=lambda model: encode_model(model, exclude=unset_fields(model, may_omit))
    ).encode

    def dumps(value: object, decode: Decode) -> bytes:
        whole = encode(value)
        with ignoring(ValueError):  # a union may need those fields to find its member
            sparse: bytes = encode_sparse(value)
            if sparse != whole and are_same(decode(sparse), decode(whole)):
                return sparse
        return whole

    return dumps


def is_none_by_default(field: FieldInfo, value: object) -> bool:
    return value is None and field.default is None


# Fields that default to None stay unset, or a command that applies a partial update erases them.
encode_whole = msgspec.msgpack.Encoder(enc_hook=encode_model).encode
encode_given = keeping_unset(msgspec.msgpack, encode_whole, is_none_by_default)


def encode_argument(value: object) -> msgspec.Raw:
    """The `enc_hook` of a caller that does not know the declared types."""
    decoder = msgspec.msgpack.Decoder(type(value), dec_hook=decode_model)
    return msgspec.Raw(encode_given(value, decoder.decode))


def unset_fields(value: Any, may_omit: MayOmit) -> dict[object, object]:
    """Return pydantic's `exclude` for the unset fields that may be omitted."""
    if getattr(value, "__pydantic_root_model__", False):
        return unset_fields(value.root, may_omit)
    parts = dict(enumerate(value)) if isinstance(value, (list, tuple)) else value
    parts = parts if isinstance(parts, dict) else fields_of(value) or {}
    found: dict[object, object] = {}
    for name, each in parts.items():
        if type(each) not in SCALARS and (below := unset_fields(each, may_omit)):
            found[name] = below
    if is_model(type(value)):
        for name, field in type(value).model_fields.items():
            if name not in value.model_fields_set and may_omit(field, parts.get(name)):
                found[name] = True
    return found


@cached_by_type
def timeless_validator(kind: type) -> ValidateJson:
    """Return a validator that skips the checks for future and past times."""
    from pydantic_core import SchemaValidator

    checks = []

    def copied(part: Any) -> Any:
        if type(part) in (list, tuple):
            return type(part)(map(copied, part))
        if type(part) is not dict:
            return part
        part = {name: each if name == "default" else copied(each) for name, each in part.items()}
        if part.get("type") in ("date", "datetime"):
            checks.append(part.pop("now_op", None))
        elif part.get("type") in ("model", "dataclass"):
            # pydantic would take the validator that the class itself has, and ignore its schema.
            real = part["cls"]
            part["cls"] = type(real.__name__, (), {"__new__": lambda _: object.__new__(real)})
            part.pop("custom_init", None)
        return part

    schema = copied(validator_of(kind).core_schema)
    if not any(checks):
        return json_validator_of(kind)
    return typing_rows(kind, SchemaValidator(schema).validate_json)


decode_logged_model = partial(decode_model, json_validator_of=timeless_validator)
