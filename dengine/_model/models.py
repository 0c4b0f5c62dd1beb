"""pydantic models as the arguments of commands, which must mean the same whenever they are run."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec

from dengine._model.decoders import decode_model, typing_rows, validator_of
from dengine._model.differences import are_same
from dengine._model.records import CLASSES, encode_model, fields_of, is_model

encode_whole = msgspec.msgpack.Encoder(enc_hook=encode_model).encode
encode_sparse = msgspec.msgpack.Encoder(
    enc_hook=lambda value: encode_model(value, exclude=unset_fields(value))
).encode


def encode_given(value: Any, decode: Callable[[bytes], Any]) -> bytes:
    """Encode a value so that the fields of its models that default to None stay unset.

    Otherwise a command that applies a partial update would erase them.
    """
    whole, sparse = encode_whole(value), encode_sparse(value)
    with suppress(msgspec.ValidationError):  # a union may need those fields to find its member
        if sparse == whole or are_same(decode(sparse), decode(whole)):
            return sparse
    return whole


def encode_argument(value: Any) -> Any:
    """The `enc_hook` of a caller that does not know the declared types."""
    decoder = msgspec.msgpack.Decoder(type(value), dec_hook=decode_model)
    return msgspec.Raw(encode_given(value, decoder.decode))


def unset_fields(value: Any) -> dict[Any, Any]:
    """Return pydantic's `exclude` for the unset fields whose value and default are None."""
    if getattr(value, "__pydantic_root_model__", False):
        return unset_fields(value.root)
    parts = dict(enumerate(value)) if isinstance(value, (list, tuple)) else value
    parts = parts if isinstance(parts, dict) else fields_of(value) or {}
    found: dict[Any, Any] = {n: below for n, each in parts.items() if (below := unset_fields(each))}
    for name, field in type(value).model_fields.items() if is_model(type(value)) else ():
        if name not in value.model_fields_set and parts.get(name) is field.default is None:
            found[name] = True
    return found


@lru_cache(CLASSES)
def timeless_validator(kind: Any) -> Any:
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
    return typing_rows(kind, SchemaValidator(schema)) if any(checks) else validator_of(kind)


decode_logged_model = partial(decode_model, validator_of=timeless_validator)
