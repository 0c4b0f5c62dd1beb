def prefers(accept: bytes, wanted: bytes) -> bool:
    """Return whether the Accept header prefers this `application` type to JSON."""
