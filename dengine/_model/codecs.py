"""Conversion between Python values and the bytes that a store holds."""
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Literal, NamedTuple

from dengine.errors import ArgumentError, DecodeError

CodecName = Literal["json", "msgpack", "pickle"]


class Codec(NamedTuple):
    """A pair of functions that convert the values of one type."""

    dumps: Callable[[Any], bytes]
    loads: Callable[[bytes], Any]

    def encode(self, key: str, value: Any) -> bytes:
        """Return the bytes to store. Raise ArgumentError if the value cannot be encoded."""
        try:
            return self.dumps(value)
        except Exception as error:
            raise ArgumentError(f"cannot encode the value for {key!r:.200}: {error}; nothing was "
                                "changed") from error

    def decode(self, key: str, data: bytes) -> Any:
        """Return the value. Raise DecodeError if the stored bytes do not fit the type."""
        try:
            return self.loads(data)
        except Exception as error:
            raise decode_error(key, error) from error


def decode_error(key: str, error: Exception) -> DecodeError:
    return DecodeError(f"cannot decode the value of {key!r:.200}: {error}")


def codec_of(name: CodecName, kind: Any = Any) -> Codec:
    """Return the named codec for values of the type `kind`, which pickle does not check."""
    if name == "pickle":
        import pickle

        return Codec(partial(pickle.dumps, protocol=5), pickle.loads)
    if name not in ("json", "msgpack"):
        raise ArgumentError(f"codec must be 'json', 'msgpack' or 'pickle', not {name!r}")
    import msgspec  # lazy, so that importing a client stays fast

    module = getattr(msgspec, name)
    encode, decode = module.Encoder().encode, module.Decoder(kind).decode

    def dumps(value: Any) -> bytes:
        data: bytes = encode(value)
        decode(data)  # msgspec checks types only when decoding
        return data

    return Codec(dumps, decode)
