"""Conversion between Python values and the bytes that a store holds."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple

from dengine.errors import ArgumentError, DecodeError

CodecName = Literal["json", "msgpack", "pickle"]
# The byte "7" is 7 in JSON and 55 in msgpack. After one of these, only its own codec can read it.
DIGIT_PREFIXES = {"json": b" ", "msgpack": b"\xcc"}


class Codec(NamedTuple):
    """A pair of functions that convert the values of one type."""

    dumps: Callable[[Any], bytes]
    loads: Callable[[bytes], Any]

    def encode(self, key: str, value: Any) -> bytes:
        """Return the bytes to store. Raise ArgumentError if the value cannot be encoded."""
        try:
            return self.dumps(value)
        except Exception as error:
            raise ArgumentError(
                f"cannot encode the value for {key!r:.200}: {error}; nothing was changed"
            ) from error

    def decode(self, key: str, data: bytes) -> Any:
        """Return the value. Raise DecodeError if the stored bytes do not fit the type."""
        try:
            return self.loads(data)
        except Exception as error:
            raise decode_error(key, error) from error


def decode_error(key: str, error: Exception) -> DecodeError:
    return DecodeError(f"cannot decode the value of {key!r:.200}: {error}")


def codec_of(name: CodecName, kind: Any = Any, *, for_cache: bool = True) -> Codec:
    """Return the named codec for values of the type `kind`, which pickle does not check.

    The others refuse a value that would not be read as it was written; see round_trip.py.
    """
    if name == "pickle":
        import pickle

        return Codec(partial(pickle.dumps, protocol=5), pickle.loads)
    if name not in ("json", "msgpack"):
        raise ArgumentError(f"codec must be 'json', 'msgpack' or 'pickle', not {name!r}")
    try:
        encode, decode = msgspec_codec(name, kind)
    except TypeError as error:
        raise TypeError(f"{error}; codec='pickle' accepts any type") from None

    def dumps(value: Any) -> bytes:
        try:
            data = encode(value)
        except Exception as error:
            raise ValueError(f"{error}; {advice(name, kind, value)}") from error
        if len(data) == 1 and for_cache and data.isdigit():
            return DIGIT_PREFIXES[name] + data
        return data

    return Codec(dumps, decode)


def checked_codec(name: CodecName, kind: Any) -> Codec:
    """Return `codec_of`, but refuse a pickle that cannot be loaded. To a cache that is a miss."""
    codec = codec_of(name, kind, for_cache=False)

    def dumps(value: Any) -> bytes:
        codec.loads(data := codec.dumps(value))
        return data

    return Codec(dumps, codec.loads) if name == "pickle" else codec


def msgspec_codec(name: str, kind: Any) -> Codec:
    with suppress(TypeError):  # an annotation need not be hashable
        return new_codec(name, kind)
    return new_codec.__wrapped__(name, kind)


@lru_cache(256)  # a program may make a view for each request
def new_codec(name: str, kind: Any) -> Codec:
    import msgspec  # lazy, so that importing a client stays fast

    from dengine._model.records import decoder_of, encode_model, has_default_factory, types_in
    from dengine._model.round_trip import RoundTrip

    module = getattr(msgspec, name)
    encode, decode = module.Encoder(enc_hook=encode_model).encode, decoder_of(module, kind).decode
    check = RoundTrip(kind, keeps_nan=name == "msgpack").check  # pydantic drops it even then
    has_factories = any(map(has_default_factory, types_in(kind)))

    def dumps(value: Any) -> bytes:
        if type(value) is OrderedDict:  # msgspec ignores `move_to_end`
            value = dict(value)
        data: bytes = encode(value)
        check(value, read := decode(data))
        if has_factories and (with_defaults := encode(read)) != data:
            check(read, decode(data := with_defaults))  # or each read would make other defaults
        return data

    return Codec(dumps, decode)


def advice(failed: str, kind: Any, value: Any) -> str:
    """Name a codec that can store the value, after trying it."""
    from dengine._model.round_trip import Changed, RoundTrip

    with suppress(ArgumentError, TypeError, Changed):
        codec = msgspec_codec(other := "json" if failed == "msgpack" else "msgpack", kind)
        RoundTrip(kind, keeps_nan=True).check(value, codec.loads(codec.encode("", value)))
        return f"codec={other!r} can store it"
    with suppress(ArgumentError):
        checked_codec("pickle", kind).encode("", value)
        return "declare its exact type, or use codec='pickle'"
    return "codec='pickle' cannot store it either"
