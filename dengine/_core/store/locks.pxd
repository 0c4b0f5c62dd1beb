# Recognises lock keys. A lock key has the form NAME/lock@ID, where ID is the key's own lease in 16
# hexadecimal digits (see dengine/_recipes/locks.py). From cluster version 3 on, such a key is
# removed only when its lease ends.
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcmp

cdef enum:
    LOCK_SUFFIX = 22            # bytes of "/lock@" and the id


cdef inline bint is_lock_key(const char *key, uint32_t size, uint64_t lease) noexcept nogil:
    cdef const char *digits = b"0123456789abcdef"
    cdef uint32_t i
    if lease == 0 or size <= LOCK_SUFFIX or memcmp(key + size - LOCK_SUFFIX, b"/lock@", 6):
        return False
    for i in range(16):
        if key[size - 1 - i] != digits[lease >> 4 * i & 15]:
            return False
    return True
