"""CRC-32C. Selects the fastest implementation in crc32c.h for this CPU at import."""
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer

cdef extern from "crc32c.h" nogil:
    ctypedef uint32_t (*crc32c_function)(const void *p, size_t n, uint32_t seed) noexcept nogil
    enum:
        CRC32C_THREE_STREAMS
    void crc32c_init() noexcept
    crc32c_function crc32c_choose(int most) noexcept

crc32c_init()
cdef crc32c_function best = crc32c_choose(CRC32C_THREE_STREAMS)


cdef uint32_t crc32c(const void *p, size_t n, uint32_t seed) noexcept nogil:
    return best(p, n, seed)


def checksum(data, uint32_t seed=0, unsigned char most=CRC32C_THREE_STREAMS) -> int:
    """Return the CRC-32C of a bytes-like object, continuing from `seed`.

    `most` selects a slower implementation with the same result: 0 for tables, 1 for one stream.
    """
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        return (best if most == CRC32C_THREE_STREAMS else crc32c_choose(most))(
            view.buf, view.len, seed)
    finally:
        PyBuffer_Release(&view)
