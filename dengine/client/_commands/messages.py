"""The bodies of calls with many keys. It is imported on first use, as msgspec takes a while.

msgspec converts between bytes and base64. A node sends either NAME or NAME_base64.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

import msgspec

from dengine._model.outcomes import Change

encode = msgspec.json.Encoder().encode
pack = msgspec.msgpack.Encoder(enc_hook=attrgetter("id")).encode  # a lease stands for its ID
unpack_reads = msgspec.msgpack.Decoder(tuple[list[bytes | None], list[int]]).decode


class Row(msgspec.Struct, gc=False):
    """A key with its value or, without a key, the last line of a streamed range.

    Decoding does not check the fields of type Any. Using one that is missing or of the wrong type
    raises, which the client reports as a malformed response.
    """

    key: Any = None
    key_base64: bytes = b""
    value: Any = None
    value_base64: bytes = b""
    revision: Any = None
    code: object = None
    detail: object = None


class Page(msgspec.Struct):
    items: list[Row]
    revision: int
    next: str | None = None
    next_base64: bytes | None = None


class Reads(msgspec.Struct):
    results: list[Row | None]


class GroupedPut(msgspec.Struct, gc=False):
    key_base64: bytes
    value_base64: bytes
    idempotency_key: str


class PutResults(msgspec.Struct):
    revisions: list[int]
    codes: list[str]


decode_rows = msgspec.json.Decoder(Row).decode_lines
decode_put_results = msgspec.json.Decoder(PutResults).decode
decode_page = msgspec.json.Decoder(Page).decode
decode_reads = msgspec.json.Decoder(Reads).decode


def shortest(change: Change) -> bytes:
    """Encode a change as JSON, with text as text unless base64 is shorter."""
    key, value = change
    if value is None:
        return b'{"delete":{"key%b}}' % member(key)
    return b'{"put":{"key%b,"value%b}}' % (member(key), member(value))


def member(data: bytes) -> bytes:
    """Return what follows the name of a key or value in JSON."""
    try:
        if len(text := encode(data.decode())) <= len(data) * 4 // 3 + len('_base64""'):
            return b'":' + text
    except UnicodeDecodeError:
        pass
    return b'_base64":' + encode(data)
