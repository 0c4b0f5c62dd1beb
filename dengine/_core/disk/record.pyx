"""Encodes and validates log records. See record.pxd for the layout."""
from libc.string cimport memcpy, memset

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport MAX_RECORD, RECORD_HEADER

cdef enum:
    CRC_FROM = 8                # skips the crc itself and the length, which it covers implicitly


cdef uint32_t record_encode(char *to, uint64_t term, uint64_t index, uint8_t kind,
                            const char *payload, size_t n, uint32_t crc) noexcept nogil:
    cdef Record *r = <Record *>to
    cdef size_t length = RECORD_HEADER + n
    r.length = <uint32_t>length
    r.term = term
    r.index = index
    r.kind = kind
    r.flags = 0
    r.zero = 0
    r.raw_length = 0
    if n:
        # Zero the last 8 bytes to clear the padding. The payload overwrites those that it covers.
        memset(to + padded(length) - 8, 0, 8)
        memcpy(to + RECORD_HEADER, payload, n)
    r.crc = crc32c(to + CRC_FROM, length - CRC_FROM, crc)
    return r.crc


cdef int record_check(const char *p, size_t n, uint64_t index, uint64_t term,
                      uint32_t crc) noexcept nogil:
    cdef const Record *r = <const Record *>p
    if n < sizeof(uint32_t):
        return RECORD_SHORT
    if r.length == 0:
        return RECORD_END
    if r.length < RECORD_HEADER or r.length > MAX_RECORD:
        return RECORD_LENGTH
    if padded(r.length) > n:
        return RECORD_SHORT
    if crc32c(p + CRC_FROM, r.length - CRC_FROM, crc) != r.crc:
        return RECORD_CRC
    if r.index != index or r.term < term or r.term == 0:
        return RECORD_ORDER
    if (r.kind < ENTRY_NOOP or r.kind > ENTRY_SWITCH5 or r.flags != 0 or r.zero != 0
            or r.raw_length != 0):
        return RECORD_KIND
    return RECORD_OK


cdef bint records_check(const char *at, size_t n, uint64_t first, uint64_t term,
                        uint32_t crc) noexcept nogil:
    cdef const Record *r
    while n:
        if record_check(at, n, first, term, crc):
            return False
        r = <const Record *>at
        first += 1
        term = r.term
        crc = r.crc
        at += padded(r.length)
        n -= padded(r.length)
    return True
