"""Puts together the JSON or MessagePack codec of a type, which checks each value by reading it."""

from __future__ import annotations

from collections import OrderedDict
from functools import lru_cache, partial

import msgspec

from dengine._model.interrupts import ignoring
from dengine._model.types import Decode, RoundTrip
from dengine._values import decoders, losses, memoized, offsets, records
from dengine._values.differences import are_same
from dengine._values.models import is_constant, keeping_unset, model_codec
from dengine._values.unknown_fields import Merger


@lru_cache(256)  # a program may make a view for each request
def new_codec(name: str, kind: object, for_result: bool) -> tuple[RoundTrip, Decode, Merger | None]:
    module = getattr(msgspec, name)
    types = records.types_in(kind)
    models = tuple(filter(records.is_model, types))
    decodable = decoders.decodable(kind)
    checks = models, records.is_untyped(kind)
    model_hook = records.hook_for(kind)
    hook = (
        records.hook_for(kind, partial(memoized.encode_model, *checks))
        if for_result
        else model_hook
    )
    encode = module.Encoder(enc_hook=hook).encode
    has_others = any(map(records.is_iterable, types)) or records.declares_paths(kind)
    decode_other = partial(decoders.decode_other, module) if has_others else decoders.decode_model
    decode = decoders.decoder_of(module, decodable, decode_other)
    if name == "json" and records.is_model(kind) and not records.is_table(kind):
        check_model = partial(memoized.check_model, *checks) if for_result else None
        encode, decode = model_codec(kind, encode, check_model)
    if for_result and models:
        encode = partial(keeping_unset(module, encode, is_constant, model_hook), decode=decode)
    check = losses.checker(decodable)
    has_timestamps = name == "msgpack" and offsets.may_have_datetimes(kind)
    has_factories = any(map(records.default_factories, types))

    def write(value: object) -> tuple[bytes, object]:
        data: bytes = encode(value)
        read = decode(data)  # msgspec checks types only when decoding
        if has_timestamps and offsets.has_lost_offsets(value, data, read):
            data = encode(offsets.with_offsets(value, model_hook))
            read = decode(data)
        return data, read

    def round_trip(value: object) -> tuple[bytes, object]:
        # An OrderedDict is copied, because msgspec ignores the order that `move_to_end` gives.
        if type(value) is OrderedDict:
            value = dict(value)
        data, read = write(value)
        check(value, read)
        if has_factories and encode(read) != data:
            # Store the defaults that the plain data lacks, or each read would generate new ones.
            with ignoring(ValueError):
                complete, completed = write(read)
                if are_same(read, completed):
                    return complete, completed
        return data, read

    if for_result and models:
        converting = memoized.converting(kind, round_trip)
        if any(map(memoized.may_write_unset, models)):
            return *memoized.keeping_unset_defaults(converting, decode), None
        return converting, decode, None
    has_fields = any(records.field_names(t) is not None or hasattr(t, "__total__") for t in types)
    return round_trip, decode, Merger(name, encode, decode, decodable) if has_fields else None
