"""The Protocol Buffers encoding of etcd's messages."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dengine._core.http.protobuf import Codec, DecodeError, TooManyElements
from dengine._server.etcd.errors import INTERNAL, EtcdError, over_limit
from dengine._server.etcd.messages import ENUMS, FIELD_NUMBERS, MESSAGES

PIECE_BYTES = 64 << 10  # a long list is encoded this much at a time


def build_codecs() -> dict[str, Codec]:
    codecs = {message: Codec() for message in MESSAGES}
    kinds: dict[str, Codec | int] = codecs | {name: len(values) for name, values in ENUMS.items()}
    for message, fields in MESSAGES.items():
        for number, (name, kind) in enumerate(fields.items(), 1):
            element = kind[0] if isinstance(kind, list) else kind
            codecs[message].add_field(
                name,
                FIELD_NUMBERS.get((message, name), number),
                kinds.get(element, element),
                isinstance(kind, list),
            )
    return codecs


CODECS = build_codecs()


def decode(message: str, data: bytes) -> tuple[Any, int]:
    """Return the request and an estimate of its size in memory. Raise EtcdError if invalid."""
    try:
        return CODECS[message].decode(data)
    except TooManyElements as error:
        raise over_limit(str(error)) from None
    except DecodeError as error:
        raise EtcdError(INTERNAL, f"grpc: error unmarshalling request: {error}") from None


def pieces(message: str, fields: Mapping[str, object]) -> Iterator[bytes]:
    """Encode a response in pieces, consuming its iterators only as far as each piece needs."""
    codec = CODECS[message]
    yield (piece := codec.encode(fields, PIECE_BYTES))
    while len(piece) >= PIECE_BYTES:
        rest = {name: value for name, value in fields.items() if isinstance(value, Iterator)}
        yield (piece := codec.encode(rest, PIECE_BYTES))
