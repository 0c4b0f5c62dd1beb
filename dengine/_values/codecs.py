"""Conversion between Python values and the bytes that a store holds."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import dengine
from dengine import _later as later
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.names import masked
from dengine._model.types import Decode, Encode, RoundTrip
from dengine._system.reasons import reason
from dengine.errors import ArgumentError, DecodeError

if TYPE_CHECKING:
    from dengine._values.unknown_fields import Merger

CodecName = Literal["json", "msgpack", "pickle", "npy"]
# The byte "7" is 7 in JSON and 55 in msgpack. With one of these prefixes, a digit can be read only
# by its own codec. A view leaves JSON's digits bare, since they may be the counters of `add`.
DIGIT_PREFIXES = {"json": b" ", "msgpack": b"\xcc"}


class Codec(NamedTuple):
    """A pair of functions that convert the values of one type."""

    dumps: Encode
    loads: Decode
    round_trip: RoundTrip | None = None  # set if `dumps` decodes its result anyway
    merger: Merger | None = None  # set if a stored value may have fields that its class lacks

    def encode(self, key: str, value: object, stored: bytes | None = None) -> bytes:
        """Return the bytes to store, with the unknown fields of `stored`. Raise ArgumentError."""
        try:
            if self.round_trip is None:
                return self.dumps(value)
            data, _ = self.round_trip(value)
            return data if stored is None or not self.merger else self.merger.merge(stored, data)
        except Exception as error:
            pass_interrupt(error)
            raise ArgumentError(
                f"cannot encode the value for {masked(key)!r:.200}: {reason(error)}; "
                "nothing was changed"
            ) from None

    def decode(self, key: str, data: bytes) -> Any:
        """Return the value. Raise DecodeError if the stored bytes do not fit the type."""
        try:
            return self.loads(data)
        except Exception as error:
            raise decode_error(key, error) from None


def decode_error(key: str, error: Exception) -> DecodeError:
    pass_interrupt(error)
    made = DecodeError(f"cannot decode the value of {masked(key)!r:.200}: {reason(error)}")
    made.key = key
    return made


def codec_of(
    name: CodecName, kind: object = Any, *, for_cache: bool = True, for_result: bool = False
) -> Codec:
    """Return the named codec for values of the type `kind`, which pickle does not check.

    JSON and msgpack refuse a value that would not be read back equal; see losses.py. With
    `for_result`, they are for a memoized function; see memoized.py.
    """
    if name == "pickle":
        return Codec(partial(later.pickle.dumps, protocol=5), later.pickle.loads)
    if name not in ("json", "msgpack", "npy"):
        raise ArgumentError(f"codec must be 'json', 'msgpack', 'pickle' or 'npy', not {name!r}")
    if name == "npy" or (for_result and dengine._values.numpy_types.is_array(kind)):
        if kind is not Any and not dengine._values.numpy_types.is_array(kind):
            raise TypeError(f"codec='npy' is for the type numpy.ndarray, not {kind!r}")
        return npy_codec()
    try:
        copy, decode, merger = msgspec_codec(name, kind, for_result)
    except TypeError as error:
        field = dengine._values.decoders.unsupported_field(kind)
        where = f" - at `{field}`" if field else ""
        owner = "a cache with " if for_cache else ""
        raise TypeError(f"{error}{where}; {owner}codec='pickle' accepts any type") from None

    def round_trip(value: object) -> tuple[bytes, object]:
        try:
            try:
                data, read = copy(value)
            except Exception as error:
                pass_interrupt(error)
                if not dengine._values.numpy_types.numbers_in(value):
                    raise
                data, read = dengine._values.numpy_types.round_trip_numbers(kind, copy, value)
        except Exception as error:
            pass_interrupt(error)
            why = dengine._values.refusals.explain(
                error,
                name,
                kind,
                value,
                for_cache=for_cache,
                for_result=for_result,
                can_store=partial(can_store, for_result),
            )
            raise ValueError(why) from None
        if len(data) == 1 and (for_cache or name != "json") and data.isdigit():
            data = DIGIT_PREFIXES[name] + data
        return data, read

    return Codec(lambda value: round_trip(value)[0], decode, round_trip, merger)


def checked_codec(name: CodecName, kind: object) -> Codec:
    """Return `codec_of`, but refuse a pickle that cannot be loaded. To a cache that is a miss."""
    codec = codec_of(name, kind, for_cache=False)

    def dumps(value: object) -> bytes:
        codec.loads(data := codec.dumps(value))
        return data

    return Codec(dumps, codec.loads) if name == "pickle" else codec


def npy_codec() -> Codec:
    try:
        npy = dengine._values.npy
    except ImportError as error:
        raise ImportError("codec='npy' needs numpy, which is an extra; install it") from error
    return Codec(npy.dumps, npy.reader())


def msgspec_codec(
    name: str, kind: object, for_result: bool
) -> tuple[RoundTrip, Decode, Merger | None]:
    with suppress(TypeError):  # an annotation need not be hashable
        return dengine._values.round_trips.new_codec(name, kind, for_result)
    return dengine._values.round_trips.new_codec.__wrapped__(name, kind, for_result)


def can_store(for_result: bool, name: str, kind: object, value: object) -> bool:
    with ignoring(Exception):
        if name in ("json", "msgpack"):
            round_trip, _, _ = msgspec_codec(name, kind, for_result)
            round_trip(value)
        else:
            checked_codec("npy" if name == "npy" else "pickle", kind).dumps(value)
        return True
    return False
