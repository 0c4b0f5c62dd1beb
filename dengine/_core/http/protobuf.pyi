from collections.abc import Mapping
from typing import Any

class DecodeError(ValueError):
    """The data is not a valid message."""

class TooManyElements(DecodeError):
    """The decoded message would take too much memory."""

class Codec:
    """The encoder and decoder of one message type."""

    def add_field(self, name: str, number: int, kind: Codec | int | str, repeated: bool) -> None:
        """Define a field. `kind` is the codec of a message, the number of an enum's values, or one
        of "int", "bool", "bytes" and "text"."""

    def decode(self, data: bytes) -> tuple[Any, int]:
        """Return an object with an attribute for every field, and an estimate of its size in bytes.

        Absent messages are None, and unknown values of an enum are ignored. Raises DecodeError.
        """

    def encode(self, fields: Mapping[str, object], max_bytes: int = ...) -> bytes:
        """Encode a message, omitting None and default values. It must be a dict or a TypedDict.

        A repeated field whose value is an iterator is consumed only until the output reaches
        `max_bytes`. The rest can be encoded by another call, and appended.
        """
