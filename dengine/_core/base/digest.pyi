def hashed(data: bytes, size: int) -> bytes:
    """Return hashlib.blake2b(data, digest_size=size).digest(). `size` must be 1 to 64."""
