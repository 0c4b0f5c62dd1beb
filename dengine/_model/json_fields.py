"""How keys and values appear in JSON that people and scripts read."""

from base64 import b64encode


def json_field(name: str, data: bytes | None) -> dict[str, object]:
    """Return one field. Bytes that are not UTF-8 are base64-encoded under NAME_base64."""
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data or b"").decode()}
