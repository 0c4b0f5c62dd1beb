import msgspec

Post: type[msgspec.Struct]
"""The JSON body of POST /kv."""

def without_bom(body: bytes) -> bytes:
    """Return the body in UTF-8. Raise ValueError if it does not match its byte-order mark."""

def from_base64(text: str) -> bytes:
    """Decode base64, ignoring line breaks. Raise ValueError for other invalid characters."""
