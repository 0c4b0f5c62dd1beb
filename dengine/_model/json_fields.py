"""How keys and values appear in JSON that people and scripts read."""

from binascii import b2a_base64


def json_field(name: str, data: bytes | None) -> dict[str, object]:
    """Return one field. Bytes that are not UTF-8 are base64-encoded under NAME_base64."""
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b2a_base64(data or b"", newline=False).decode()}
