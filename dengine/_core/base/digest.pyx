"""BLAKE2b digests that identify names and requests. Not used for secrets. See digest.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t

cdef extern from "blake2b.h" nogil:
    void blake2b(uint8_t *out, size_t size, const uint8_t *p, size_t n)


cdef bytes digest(bytes data, size_t size):
    cdef bytes out = PyBytes_FromStringAndSize(NULL, size)
    blake2b(<uint8_t *>PyBytes_AS_STRING(out), size, <const uint8_t *>PyBytes_AS_STRING(data),
            PyBytes_GET_SIZE(data))
    return out


def hashed(bytes data not None, int size) -> bytes:
    """Return hashlib.blake2b(data, digest_size=size).digest(). `size` must be 1 to 64."""
    if not 1 <= size <= 64:
        raise ValueError(f"digest size must be 1 to 64 bytes, got {size}")
    return digest(data, size)
