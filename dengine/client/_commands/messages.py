"""The JSON of calls with many keys. It is imported on first use, as msgspec takes a while.

msgspec converts between bytes and base64. A node sends either NAME or NAME_base64.
"""

from __future__ import annotations

from typing import Any

import msgspec

encode = msgspec.json.Encoder().encode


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
    revision: int = 0


class Key(msgspec.Struct, gc=False):
    key_base64: bytes


class Pair(Key):
    value_base64: bytes


class GroupedPut(Pair):
    idempotency_key: str


class PutResults(msgspec.Struct):
    revisions: list[int]
    codes: list[str]


class Put(msgspec.Struct, gc=False):
    put: Pair


class Delete(msgspec.Struct, gc=False):
    delete: Key


Change = Put | Delete
decode_rows = msgspec.json.Decoder(Row).decode_lines
decode_put_results = msgspec.json.Decoder(PutResults).decode
decode_page = msgspec.json.Decoder(Page).decode
decode_reads = msgspec.json.Decoder(Reads).decode


def shortest(changes: list[Change]) -> bytes:
    """Encode the changes of a batch with text as text, unless base64 is shorter."""
    return b"[%b]" % b",".join(
        b'{"put":{"key%b,"value%b}}' % (member(each.put.key_base64), member(each.put.value_base64))
        if isinstance(each, Put)
        else b'{"delete":{"key%b}}' % member(each.delete.key_base64)
        for each in changes
    )


def member(data: bytes) -> bytes:
    """Return what follows the name of a key or value in JSON."""
    try:
        if len(text := encode(data.decode())) <= len(data) * 4 // 3 + len('_base64""'):
            return b'":' + text
    except UnicodeDecodeError:
        pass
    return b'_base64":' + encode(data)
