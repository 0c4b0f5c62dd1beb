"""The hash in stored data, which is the same on a machine that allows only FIPS 140 algorithms."""

import hashlib

import dengine


def blake2b(data: bytes, size: int) -> bytes:
    try:
        return hashlib.blake2b(data, digest_size=size, usedforsecurity=False).digest()
    except (AttributeError, TypeError, ValueError):  # it is missing, replaced or disabled
        return dengine._core.base.digest.hashed(bytes(data), size)
