# Bounds-checked reading and writing of little-endian, unpadded fields in a buffer.
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

cdef enum:
    NEWER_FORMAT = -2           # from decoders, which otherwise return 0, or -1 for malformed data

ctypedef struct Reader:
    # Every take_* checks bounds. After the first overrun `bad` stays set and reads return zero.
    const uint8_t *at
    const uint8_t *end
    bint bad

cdef inline void read_from(Reader *r, const char *p, size_t n) noexcept nogil:
    r.at = <const uint8_t *>p
    r.end = r.at + n
    r.bad = False

cdef inline const char *take_bytes(Reader *r, size_t n) noexcept nogil:
    cdef const char *at = <const char *>r.at
    if n > <size_t>(r.end - r.at):
        r.bad = True
        r.at = r.end
        return NULL
    r.at += n
    return at

cdef inline uint8_t take_u8(Reader *r) noexcept nogil:
    cdef const char *at = take_bytes(r, 1)
    return 0 if at == NULL else (<const uint8_t *>at)[0]

cdef inline uint16_t take_u16(Reader *r) noexcept nogil:
    cdef uint16_t x = 0
    cdef const char *at = take_bytes(r, sizeof(x))
    if at != NULL:
        memcpy(&x, at, sizeof(x))
    return x

cdef inline uint32_t take_u32(Reader *r) noexcept nogil:
    cdef uint32_t x = 0
    cdef const char *at = take_bytes(r, sizeof(x))
    if at != NULL:
        memcpy(&x, at, sizeof(x))
    return x

cdef inline uint64_t take_u64(Reader *r) noexcept nogil:
    cdef uint64_t x = 0
    cdef const char *at = take_bytes(r, sizeof(x))
    if at != NULL:
        memcpy(&x, at, sizeof(x))
    return x

ctypedef struct Writer:
    # The caller sizes the buffer. A write that would overrun it sets `bad` instead.
    uint8_t *at
    uint8_t *end
    bint bad

cdef inline void put_bytes(Writer *w, const void *p, size_t n) noexcept nogil:
    if n > <size_t>(w.end - w.at):
        w.bad = True
        w.at = w.end
        return
    memcpy(w.at, p, n)
    w.at += n

cdef inline void put_u8(Writer *w, uint8_t x) noexcept nogil:
    put_bytes(w, &x, sizeof(x))

cdef inline void put_u16(Writer *w, uint16_t x) noexcept nogil:
    put_bytes(w, &x, sizeof(x))

cdef inline void put_u32(Writer *w, uint32_t x) noexcept nogil:
    put_bytes(w, &x, sizeof(x))

cdef inline void put_u64(Writer *w, uint64_t x) noexcept nogil:
    put_bytes(w, &x, sizeof(x))

cdef inline size_t padded(size_t n) noexcept nogil:
    return (n + 7) & ~<size_t>7

cdef inline int order_of(int64_t a, int64_t b) noexcept nogil:
    """Return -1, 0 or 1, as memcmp does for bytes."""
    return -1 if a < b else 1 if a > b else 0

cdef inline int compare_bytes(const char *a, size_t a_size, const char *b,
                              size_t b_size) noexcept nogil:
    """Like memcmp, for keys or values of different sizes."""
    cdef int order = memcmp(a, b, min(a_size, b_size))
    return order if order else order_of(a_size, b_size)
