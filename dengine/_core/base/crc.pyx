"""CRC-32C. Selects the fastest implementation in crc32c.h for this CPU at import."""
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer

cdef extern from "crc32c.h" nogil:
    ctypedef uint32_t (*crc32c_function)(const void *p, size_t n, uint32_t seed) noexcept nogil
    crc32c_function crc32c_choose()
    uint32_t crc32c_portable(const void *p, size_t n, uint32_t seed)

cdef crc32c_function best = crc32c_choose()


cdef uint32_t crc32c(const void *p, size_t n, uint32_t seed) noexcept nogil:
    return best(p, n, seed)


def checksum(data, uint32_t seed=0, bint portable=False) -> int:
    """Return the CRC-32C of a bytes-like object, continuing from `seed`.

    `portable` selects the software implementation, which gives the same result.
    """
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        return (crc32c_portable if portable else best)(view.buf, view.len, seed)
    finally:
        PyBuffer_Release(&view)
