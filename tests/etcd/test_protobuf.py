"""The compiled parts of gRPC on valid and mutated input. `make sanitize` runs this under ASan."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from h2.connection import H2Connection

from dengine._core.http.protobuf import DecodeError, TooManyElements
from dengine._server.etcd.messages import CLASSES, ENUMS, MESSAGES
from dengine._server.etcd.protobuf_encoding import CODECS, PIECE_BYTES, pieces
from tests.etcd.grpc_client import framed, needs_grpc

ZEROS = {"bytes": b"", "text": "", "bool": False, "int": 0} | dict.fromkeys(ENUMS, 0)
DEFAULTS = {
    message: {
        name: () if isinstance(kind, list) else ZEROS.get(kind) for name, kind in fields.items()
    }
    for message, fields in MESSAGES.items()
}
SCALARS: dict[str, list[Any]] = {
    "int": [0, 1, 127, 128, 2**32, 2**63 - 1, -1, -(2**63)],
    "bool": [False, True],
    "bytes": [b"", b"\0", b"k" * 127, b"\xff" * 128, b"v" * 20_000],
    "text": ["", "ключ"],
}
TOKENS = [b"\0", b"\x80", b"\xff" * 9, b"\xff" * 11, b"\xff\xff\xff\xff\x0f", b"\x0b", b"\x7f"]


def generate(rng: Random, kind: Any, depth: int = 0) -> Any:
    if isinstance(kind, list):
        return [generate(rng, kind[0], depth) for _ in range(rng.randrange(3) if depth < 4 else 0)]
    if kind in MESSAGES:
        return {
            name: generate(rng, inner, depth + 1)
            for name, inner in MESSAGES[kind].items()
            if rng.random() < 0.6
        }
    return rng.randrange(len(ENUMS[kind])) if kind in ENUMS else rng.choice(SCALARS[kind])


def expected(kind: Any, value: Any) -> Any:
    """Return what decoding must give for the value."""
    if isinstance(kind, list):
        return [expected(kind[0], each) for each in value] or ()
    if kind in MESSAGES:
        return SimpleNamespace(
            **DEFAULTS[kind]
            | {name: expected(MESSAGES[kind][name], each) for name, each in value.items()}
        )
    return value


def test_classes_of_requests_have_the_attributes_and_defaults_of_decoded_ones() -> None:
    for name, definition in CLASSES.items():
        if issubclass(definition, msgspec.Struct):
            decoded, _ = CODECS[name].decode(b"")
            assert msgspec.structs.asdict(definition()) == vars(decoded), name


def mutate(rng: Random, data: bytes) -> bytes:
    out = bytearray(data)
    for _ in range(rng.choice([1, 1, 2, 5])):
        at = rng.randrange(rng.choice([min(len(out), 40), len(out)]) + 1)
        out[at : at + rng.choice([0, 1, 4, len(out)])] = rng.choice(
            [*TOKENS, rng.randbytes(1), b""]
        )
    return bytes(out)


@pytest.mark.long
def test_messages_survive_a_round_trip_and_mutations_are_rejected_cleanly() -> None:
    rng, rejected = Random(1), 0
    for kind in [*MESSAGES, *["TxnRequest"] * 20] * 20:
        fields = generate(rng, kind)
        data = CODECS[kind].encode(fields)
        assert CODECS[kind].decode(data)[0] == expected(kind, fields)
        for _ in range(20):
            try:
                CODECS[kind].decode(mutate(rng, data))
            except DecodeError:
                rejected += 1
    assert rejected > 10_000


def test_unknown_fields_and_enum_values_are_skipped() -> None:
    unknown = b"\xf8\x07\x01" + b"\xf9\x07" + bytes(8) + b"\xfa\x07\x02ab" + b"\xfd\x07" + bytes(4)
    request, _ = CODECS["WatchCreateRequest"].decode(unknown + b"\x0a\x01k\x2a\x03\x01\x09\x00")
    assert (request.key, request.filters) == (b"k", [1, 0])


def test_nesting_and_the_number_of_elements_are_limited() -> None:
    txn: dict[str, Any] = {}
    for _ in range(40):
        txn = {"success": [{"request_txn": txn}]}
    with pytest.raises(DecodeError, match="nested more than 64"):
        CODECS["TxnRequest"].decode(CODECS["TxnRequest"].encode(txn))
    assert CODECS["TxnRequest"].decode(b"\x0a\0" * 29_999)[1] > 10 << 20
    with pytest.raises(TooManyElements):
        CODECS["TxnRequest"].decode(b"\x0a\0" * 30_000)


def test_long_list_is_encoded_in_pieces() -> None:
    kvs = [{"key": b"%d" % i, "value": bytes(1000)} for i in range(500)]
    parts = list(pieces("RangeResponse", {"kvs": iter(kvs), "count": 500}))
    assert max(map(len, parts)) < PIECE_BYTES + 2000
    assert CODECS["RangeResponse"].decode(b"".join(parts))[0] == expected(
        "RangeResponse", {"kvs": kvs, "count": 500}
    )


@needs_grpc
@pytest.mark.long
def test_mutated_connections_release_their_buffers() -> None:
    from dengine._core.http import http2

    client = H2Connection()
    client.initiate_connection()
    for id in (1, 3, 5):
        client.send_headers(
            id,
            [
                (":method", "POST"),
                (":scheme", "http"),
                (":authority", "a"),
                (":path", "/a"),
                ("content-type", "application/grpc"),
            ],
        )
        client.send_data(id, framed(b"one") + framed(b"two")[:6])
        client.send_data(id, b"wo", end_stream=id == 3)
    client.reset_stream(1)
    client.ping(bytes(8))
    valid, rng, usage, read = client.data_to_send(), Random(2), http2.Usage(), 0
    for _ in range(5000):
        session = http2.Session(usage, 2 + rng.randrange(2), 1000)
        data = valid[:24] + mutate(rng, valid[24:]) if read else valid
        with suppress(http2.ProtocolError, http2.CompressedError, http2.OversizedError):
            for at in range(0, len(data), step := rng.choice([7, 50, 1000])):
                session.receive(data[at : at + step])
                for stream in session.changes():
                    for message in iter(lambda stream=stream: stream.read(100), None):
                        read += 1
                        stream.write([message, bytes(rng.choice([0, 70_000]))])
                    rng.choice([stream.finish, stream.reset, stream.start, stream.start])()
                session.output(rng.choice([1, 1 << 20]))
        session.close()
        assert (usage.received, usage.unsent) == (0, 0)
    assert read > 1000
