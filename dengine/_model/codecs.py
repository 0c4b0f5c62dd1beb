"""Conversion between Python values and the bytes that a store holds."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine.errors import ArgumentError, DecodeError

CodecName = Literal["json", "msgpack", "pickle", "npy"]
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
            pass_interrupt(error)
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
    pass_interrupt(error)
    return DecodeError(f"cannot decode the value of {key!r:.200}: {error}")


def codec_of(
    name: CodecName, kind: Any = Any, *, for_cache: bool = True, for_result: bool = False
) -> Codec:
    """Return the named codec for values of the type `kind`, which pickle does not check.

    JSON and msgpack refuse a value that does not decode, and report what it loses; see losses.py.
    With `for_result`, they are for a memoized function, and refuse every loss; see results.py.
    """
    if name == "pickle":
        import pickle

        return Codec(partial(pickle.dumps, protocol=5), pickle.loads)
    if name not in ("json", "msgpack", "npy"):
        raise ArgumentError(f"codec must be 'json', 'msgpack', 'pickle' or 'npy', not {name!r}")
    from dengine._model.numpy_types import dumps_with_numbers, is_array, numbers_in

    if name == "npy" or (for_result and is_array(kind)):
        if kind is not Any and not is_array(kind):
            raise TypeError(f"codec='npy' is for the type numpy.ndarray, not {kind!r}")
        return npy_codec()
    try:
        encode, decode = msgspec_codec(name, kind, for_result)
    except TypeError as error:
        raise TypeError(f"{error}; codec='pickle' accepts any type") from None

    def dumps(value: Any) -> bytes:
        try:
            try:
                data = encode(value)
            except Exception as error:
                pass_interrupt(error)
                if not numbers_in(value):
                    raise
                data = dumps_with_numbers(kind, encode, decode, value)
        except Exception as error:
            pass_interrupt(error)
            raise ValueError(f"{error}; {advice(name, kind, value, for_result)}") from error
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


def npy_codec() -> Codec:
    try:
        from dengine._model import npy
    except ImportError as error:
        raise ImportError("codec='npy' needs numpy, which is an extra; install it") from error
    return Codec(npy.dumps, npy.reader())


def msgspec_codec(name: str, kind: Any, for_result: bool = False) -> Codec:
    with suppress(TypeError):  # an annotation need not be hashable
        return new_codec(name, kind, for_result)
    return new_codec.__wrapped__(name, kind, for_result)


@lru_cache(256)  # a program may make a view for each request
def new_codec(name: str, kind: Any, for_result: bool) -> Codec:
    import msgspec  # lazy, so that importing a client stays fast

    from dengine._model import decoders, losses, records, results
    from dengine._model.differences import are_same

    module, types = getattr(msgspec, name), records.types_in(kind)
    models, decodable = tuple(filter(records.is_model, types)), decoders.decodable(kind)
    is_shown = for_result and records.is_untyped(kind)
    hook = partial(results.encode_model, models, is_shown) if for_result else records.encode_model
    encode = module.Encoder(enc_hook=hook).encode
    decode = decoders.decoder_of(module, decodable).decode
    if name == "json" and records.is_model(kind) and not records.is_table(kind):
        check = partial(results.check_rows, models, is_shown) if for_result else None
        encode, decode = model_codec(kind, encode, check)
    if for_result and models:
        encode = results.keeping_unset(module, encode, decode)
    find_losses = losses.finder(decodable, decode, is_json=name == "json")
    report = losses.refuse if for_result else losses.warn
    has_factories = any(map(records.has_default_factory, types))

    def dumps(value: Any) -> bytes:
        if type(value) is OrderedDict:  # msgspec ignores `move_to_end`
            value = dict(value)
        data: bytes = encode(value)
        read = decode(data)  # msgspec checks types only when decoding
        if lost := find_losses(value, data, read):
            report(lost)
        if is_shown and models:
            results.check_aliases(value, read)
        if has_factories and (complete := encode(read)) != data:
            # Store the defaults that plain data lacks, or each read would make others.
            with ignoring(ValueError):
                data = complete if are_same(read, decode(complete)) else data
        return data

    if not models:
        return Codec(dumps, decode)
    convert = results.converting(kind, dumps, decode)
    return Codec(convert if for_result else results.converting_rows(models, convert, dumps), decode)


def model_codec(
    kind: Any, encode: Callable[[Any], bytes], check: Callable[[Any], None] | None
) -> Codec:
    """Let pydantic read and write the JSON of a model. `encode` is for plain data."""
    from dengine._model.decoders import validator_of
    from dengine._model.records import refresh_rows

    def dumps(value: Any) -> bytes:
        if not isinstance(value, kind):
            return encode(value)
        if check:
            check(value)
        refresh_rows(value)
        data: bytes = validator_of(kind).dump_json(
            value, by_alias=False, round_trip=True, warnings=False
        )
        return data

    return Codec(dumps, lambda data: validator_of(kind).validate_json(data, by_name=True))


def advice(failed: str, kind: Any, value: Any, for_result: bool) -> str:
    """Name a codec that can store the value, after trying it."""
    from dengine._model.records import rows_in

    if for_result and rows_in(value):  # a pickled row could not load its related rows
        return "annotate the function with a model that holds no table class"
    if type(value).__name__ == "ndarray":
        with suppress(ArgumentError, ImportError):
            npy_codec().encode("", value)
            return "annotate it as numpy.ndarray" if for_result else "codec='npy' can store it"
    other = "json" if failed == "msgpack" else "msgpack"
    with suppress(ArgumentError, TypeError):
        codec = msgspec_codec(other, kind, for_result=True)  # which logs nothing
        if codec.loads(codec.encode("", value)) == value:
            return f"codec={other!r} can store it"
    with suppress(ArgumentError):
        checked_codec("pickle", kind).encode("", value)
        return "use codec='pickle', unless declaring its exact type helps"
    return "codec='pickle' cannot store it either"
