"""Encodes pydantic models, and validates them so that a logged command keeps its meaning."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any

import msgspec

from dengine import _later as later
from dengine._model.interrupts import ignoring
from dengine._model.types import Decode, Encode
from dengine._system.reasons import reason
from dengine._values.decoders import (
    ValidateJson,
    decode_model,
    json_validator_of,
    typing_rows,
    validator_of,
)
from dengine._values.differences import are_equal, are_same
from dengine._values.offsets import for_sending
from dengine._values.records import (
    SCALARS,
    cached_by_type,
    encode_model,
    fields_of,
    is_model,
    makes_empty,
    members,
    refresh_rows,
)
from dengine.errors import RequestError

if TYPE_CHECKING:
    from pydantic import BaseModel
    from pydantic.fields import FieldInfo

Path = tuple[str | int, ...]  # leads to a field; see `steps_of`
MAP_OF_TWO = 0x82  # the first byte of a MessagePack map with two entries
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


def keeping_unset(
    module: ModuleType,
    encode: Encode,
    may_omit: MayOmit,
    hook: Callable[..., object] = encode_model,
) -> Callable[..., bytes]:
    """Extend `encode` to leave out unset fields of models, if the value is still read the same."""
    encode_sparse = module.Encoder(
        enc_hook=lambda model: hook(model, exclude=unset_fields(model, may_omit))
    ).encode

    def dumps(value: object, decode: Decode) -> bytes:
        whole = encode(value)
        # Decoding can fail, because a union may need the omitted fields to find its member.
        with ignoring(ValueError):
            sparse: bytes = encode_sparse(value)
            if sparse != whole and are_same(decode(sparse), decode(whole)):
                return sparse
        return whole

    return dumps


def is_none_by_default(field: FieldInfo, value: object) -> bool:
    return value is None and field.default is None


def is_constant(field: FieldInfo, value: object) -> bool:
    """Return whether every reader gives an unset field this value, so that it can stay unset."""
    if field.default_factory is None:
        return are_equal(field.default, value)
    return makes_empty(field.default_factory) and not value


encode_whole = msgspec.msgpack.Encoder(enc_hook=encode_model).encode
# The first encodes for the log, which must keep its meaning if a default changes. The second
# encodes a call that is sent to a node.
encode_logged = keeping_unset(msgspec.msgpack, encode_whole, is_none_by_default)
encode_sent = keeping_unset(msgspec.msgpack, encode_whole, is_constant)


def encode_call(arguments: object) -> bytes:
    """Encode the arguments of a call to a node as MessagePack. Raise RequestError."""
    try:
        return msgspec.msgpack.encode(for_sending(arguments), enc_hook=encode_argument)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise RequestError(
            f"the arguments cannot be encoded as JSON or MessagePack ({reason(error)}); "
            "use plain data"
        ) from None


def encode_argument(value: object) -> msgspec.Raw:
    """The `enc_hook` of a caller that does not know the declared types."""
    decoder = msgspec.msgpack.Decoder(type(value), dec_hook=decode_model)
    return msgspec.Raw(encode_sent(value, decoder.decode))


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


def steps_of(value: object) -> dict[Any, object]:
    """Return a value's members. Keys other than text are replaced by their positions."""
    found = members(value) or {}
    if isinstance(value, (set, frozenset)):  # a set's members have no order
        return {}
    if isinstance(value, Mapping):
        return {k if type(k) is str else n: each for n, (k, each) in enumerate(found.items())}
    return dict(found)


def unset_paths(value: Any, path: Path = ()) -> Iterator[Path]:
    """Yield the path of each unset field of the models in a value."""
    if is_model(type(value)):
        yield from (
            (*path, name) for name in type(value).model_fields.keys() - value.model_fields_set
        )
    for step, each in steps_of(value).items():
        if type(each) not in SCALARS:
            yield from unset_paths(each, (*path, step))


def with_unset(data: bytes, paths: Iterable[Path]) -> bytes:
    """Add the paths of unset fields to an encoded array, in which they have values."""
    unset = [*paths]
    return encode_whole({"values": msgspec.Raw(data), "unset": unset}) if unset else data


def split_unset(data: bytes) -> tuple[bytes, list[Path]]:
    """Return the arguments of `with_unset`."""
    if data[0] != MAP_OF_TWO:
        return data, []
    parts = msgspec.msgpack.decode(data, type=dict[str, msgspec.Raw])
    return bytes(parts["values"]), msgspec.msgpack.decode(parts["unset"], type=list[Path])


def decode_with_unset(decode: Decode, data: bytes) -> object:
    """Decode a result of `with_unset`. The classes may have gained or lost fields since."""
    data, paths = split_unset(data)
    value = decode(data)
    known: dict[Path, dict[Any, object]] = {}  # the members at each path
    for path in paths:
        part: Any = value
        for end, step in enumerate(path[:-1]):
            if path[:end] not in known:
                known[path[:end]] = steps_of(part)
            part = known[path[:end]].get(step)
        if is_model(type(part)):
            part.model_fields_set.discard(path[-1])
    return value


@cached_by_type
def timeless_validator(kind: type) -> ValidateJson:
    """Return a validator that skips the checks for future and past times."""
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
            # A stand-in replaces the class, because pydantic would otherwise take the class's own
            # validator, and ignore the modified schema.
            real = part["cls"]
            part["cls"] = type(real.__name__, (), {"__new__": lambda _: object.__new__(real)})
            part.pop("custom_init", None)
        return part

    schema = copied(validator_of(kind).core_schema)
    if not any(checks):
        return json_validator_of(kind)
    return typing_rows(kind, later.pydantic_core.SchemaValidator(schema).validate_json)


decode_logged_model = partial(decode_model, json_validator_of=timeless_validator)
