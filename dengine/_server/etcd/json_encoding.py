"""The JSON encoding of etcd's messages.

Field names are accepted as defined or in camel case. 64-bit integers are strings in responses and
may be strings or numbers in requests. Bytes are base64. Zero, false and empty values are omitted
from responses, because clients test for the presence of a field.
"""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Mapping
from typing import Any

import msgspec

from dengine._core.http.body import from_base64
from dengine._server.etcd.errors import INVALID, EtcdError
from dengine._server.etcd.messages import BOOL, BYTES, CLASSES, ENUMS, INT, MESSAGES
from dengine._server.http.handler import check_json_size

INTEGER = re.compile("-?[0-9]{1,19}")
DECODER = json.JSONDecoder()
SPACE = re.compile("[ \t\r\n]*")
DEPTH = 64  # maximum nesting of messages
# Responses that may be long, and are written in pieces. Their lists may be iterators.
LONG = frozenset(
    ("RangeResponse", "DeleteRangeResponse", "TxnResponse", "ResponseOp", "LeaseLeasesResponse")
)


def camel(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(part.capitalize() for part in others)


NAMES = {
    message: {spelled: name for name in fields for spelled in (camel(name), name)}
    for message, fields in MESSAGES.items()
}


# --------------------------------------------------------------------------------------- requests
def read(message: str, body: bytes) -> Any:
    """Decode the first JSON document in the body as the given message."""
    documents = split_documents(body)
    return decode_message(message, documents[0] if documents else None)


def split_documents(body: bytes, limit: int = 1) -> list[object]:
    """Return up to `limit` JSON documents from the start of the body, ignoring the rest."""
    check_json_size(body)
    found: list[object] = []
    text = body.decode("utf-8", "replace").lstrip("\ufeff \t\r\n")
    at = 0
    while at < len(text) and len(found) < limit:
        try:
            value, end = DECODER.raw_decode(text, at)
        except (ValueError, RecursionError) as error:
            if found:
                break
            raise EtcdError(INVALID, f"the body is not valid JSON: {error}") from None
        found.append(value)
        at = space.end() if (space := SPACE.match(text, end)) else end
    return found


def decode_message(message: str, data: object, depth: int = 0) -> Any:
    """Return an instance of the message's class. Absent sub-messages are None."""
    fields = MESSAGES[message]
    found: dict[str, object] = {}
    if data is None:
        return CLASSES[message]()
    if not isinstance(data, dict):
        raise EtcdError(INVALID, f"json: expected {message}, got {kind_of(data)}")
    if depth > DEPTH:
        raise EtcdError(INVALID, f"json: messages are nested more than {DEPTH} levels deep")
    names = NAMES[message]
    for spelled, value in data.items():
        name = names.get(spelled)
        if name is not None and value is not None:
            kind = fields[name]
            if not isinstance(kind, list):
                found[name] = decode_value(kind, value, spelled, depth)
            elif isinstance(value, list):
                found[name] = [decode_value(kind[0], each, spelled, depth) for each in value]
            else:
                raise EtcdError(INVALID, f"json: {spelled}: expected list, got {kind_of(value)}")
    return CLASSES[message](**found)


def decode_value(kind: str, value: object, name: str, depth: int) -> object:
    """Decode one field value. Raise EtcdError if it has the wrong type."""
    if kind in MESSAGES:
        if value is None:
            raise EtcdError(INVALID, f"json: {name} must not contain null")
        return decode_message(kind, value, depth + 1)
    if kind in ENUMS:
        if value in ENUMS[kind]:
            return ENUMS[kind].index(value)
        if type(value) is int:
            return value if 0 <= value < len(ENUMS[kind]) else 0
    elif kind == INT:
        if isinstance(value, str) and INTEGER.fullmatch(value):
            value = int(value)
        if type(value) is int and -(2**63) <= value < 2**63:
            return value
    elif kind == BYTES and isinstance(value, str):
        try:
            return from_base64(value)
        except ValueError:
            kind = "base64 (keys and values must be base64-encoded)"
    elif type(value) is (bool if kind == BOOL else str) and kind != BYTES:
        return value
    raise EtcdError(INVALID, f"json: {name}: expected {kind}, got {kind_of(value)}")


def kind_of(value: object) -> str:
    """Name the JSON type of a value. The value itself may be secret."""
    return {str: "string", list: "list", dict: "object", bool: "bool"}.get(type(value), "number")


# -------------------------------------------------------------------------------------- responses
def encode_message(message: str, data: Mapping[str, object]) -> bytes:
    """Encode a message as JSON."""
    return msgspec.json.encode(plain(message, data))


def pieces(message: str, data: Mapping[str, Any]) -> Generator[bytes, None, None]:
    """Encode a message as JSON in pieces, each with at most one key and value."""
    if message not in LONG:
        yield encode_message(message, data)
        return
    mark = b"{"
    for name, value in data.items():
        kind = MESSAGES[message][name]
        if isinstance(kind, list):
            before = b'%b"%b":[' % (mark, name.encode())
            for each in value:
                yield before
                yield from pieces(kind[0], each)
                before = mark = b","
            if before == b",":
                yield b"]"
        elif kind in LONG:
            yield b'%b"%b":' % (mark, name.encode())
            yield from pieces(kind, value)
            mark = b","
        elif field := encode_message(message, {name: value})[1:-1]:
            yield mark + field
            mark = b","
    yield b"}" if mark == b"," else b"{}"


def plain(message: str, data: Mapping[str, Any]) -> dict[str, object]:
    """Convert a message to JSON-ready values. None, zero, false and empty values are omitted, but
    an empty sub-message is kept."""
    fields = MESSAGES[message]
    found: dict[str, object] = {}
    for name, value in data.items():
        kind = fields[name]
        if isinstance(kind, list):
            if value:
                each = kind[0]
                found[name] = [plain(each, one) for one in value] if each in MESSAGES else value
        elif kind in MESSAGES:
            if value is not None:
                found[name] = plain(kind, value)
        elif value:
            found[name] = (
                str(value) if kind == INT else ENUMS[kind][value] if kind in ENUMS else value
            )
    return found
