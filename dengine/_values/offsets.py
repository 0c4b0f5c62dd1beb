"""Keeps the offsets of aware datetimes in msgpack, whose timestamps are in UTC.

Such a datetime is written as text, which msgspec reads where a datetime is declared.

An extension type would keep it elsewhere too, but older releases would take that for another value,
and a log would replay differently.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._system.unpatched import DATE_TYPES, datetime
from dengine._values.records import encode_model, is_model, is_untyped, types_in, within

KEPT = (bytes, bytearray, memoryview, msgspec.msgpack.Ext, msgspec.Raw)
pack = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
find_timestamp = re.compile(rb"\xff(?<=[\xd6\xd7\x0c]\xff)").search
to_json = msgspec.json.Encoder(enc_hook=encode_model).encode
find_offset = re.compile(rb':\d\d"(?<=[+-]\d\d:\d\d")').search
pack_whole = msgspec.msgpack.Encoder(enc_hook=encode_model).encode


def may_have_datetimes(kind: object) -> bool:
    return is_untyped(kind) or DATE_TYPES["datetime"] in types_in(kind)


def has_lost_offsets(written: object, data: bytes, read: object) -> bool:
    # The test for one byte comes first, because it is much faster than the search.
    if 0xFF in data and find_timestamp(data):
        with ignoring(TypeError):
            return as_plain(written) != as_plain(read)
        # `as_plain` has failed because a record is the key of a dict.
        return offsets_in(written) != offsets_in(read)
    return False


def may_have_offsets(value: object, data: bytes) -> bool:
    """Return False if `data`, the value as MessagePack, has certainly lost no offset."""
    if isinstance(value, datetime):
        return bool(value.utcoffset())
    if 0xFF not in data or not find_timestamp(data):
        return False
    try:
        return find_offset(to_json(value)) is not None
    except (TypeError, ValueError):
        # The value has keys that JSON cannot encode.
        return bool(offsets_in(value))


def offsets_in(value: object) -> list[object]:
    """Return the sorted offsets of the datetimes that are not in UTC."""
    found: list[Any] = []
    for part in within(value):
        if isinstance(part, dict):  # `within` leaves out the keys of a dict
            found += offsets_in([*part])
        elif isinstance(part, datetime) and part.utcoffset():
            found.append(part.utcoffset())
    return sorted(found)


def packed(value: object) -> bytes:
    """Return a result as MessagePack, with its offsets."""
    data = pack_whole(value)
    return pack_whole(with_offsets(value)) if may_have_offsets(value, data) else data


def with_offsets(value: object, hook: Callable[..., object] = encode_model) -> Any:
    """Return a value as plain data and models, with text for each datetime that is not in UTC."""

    def convert(part: object) -> object:
        if isinstance(part, dict):
            return {convert(key): convert(each) for key, each in part.items()}
        if isinstance(part, (list, tuple)):
            return tuple(map(convert, part))
        return part.isoformat() if isinstance(part, datetime) and part.utcoffset() else part

    models = filter(is_model, {*map(type, within(value))})
    try:
        return convert(as_plain(value, DATE_TYPES["datetime"], *models, hook=hook))
    except TypeError as error:
        # A record is the key of a dict. It would become a dict itself, which cannot be a key.
        pass_interrupt(error)
        raise ValueError(
            "a datetime would lose its offset, since a record is the key of a dict; use a tuple as "
            "the key, or convert the datetime to UTC"
        ) from None


def for_sending(arguments: Any) -> Any:
    """The same for a caller that does not know the declared types, and only if it is needed."""
    # Errors are ignored here, because sending the arguments reports them.
    with ignoring(TypeError, ValueError, OverflowError, RecursionError):
        if find_timestamp(data := pack(arguments)) and data != pack(
            kept := with_offsets(arguments)
        ):
            return kept
    return arguments


def as_plain(value: object, *kept: type, hook: Callable[..., object] = encode_model) -> object:
    return msgspec.to_builtins(value, builtin_types=(*KEPT, *kept), enc_hook=hook)
