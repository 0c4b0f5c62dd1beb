"""The JSON of calls with many keys. It is imported on first use, as msgspec takes a while.

msgspec converts between bytes and base64. A node sends either NAME or NAME_base64.
"""

from __future__ import annotations

from typing import Any

import msgspec

Raw, encode = msgspec.Raw, msgspec.json.Encoder().encode


class Row(msgspec.Struct, gc=False):
    """A key with its value or, without a key, the last line of a streamed range."""

    key: Any = None
    key_base64: bytes = b""
    value: Any = None
    value_base64: bytes = b""
    revision: Any = None
    code: Any = None
    detail: Any = None


class Page(msgspec.Struct):
    items: list[Row]
    revision: int
    next: str | None = None
    next_base64: bytes | None = None


class Reads(msgspec.Struct):
    results: list[Row | None]


decode_rows = msgspec.json.Decoder(Row).decode_lines
decode_page = msgspec.json.Decoder(Page).decode
decode_reads = msgspec.json.Decoder(Reads).decode
