# Transactions from what a program says: Python objects in, the bytes of a command out.
#
# A Script writes one command, part by part in the order of steps.pxd. What is wrong with an
# argument is said where it is read, so that nothing malformed is ever proposed.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

cdef class Script:
    cdef char *data
    cdef size_t size
    cdef size_t capacity
    cdef size_t branches        # where those that are open stand
    cdef int part               # of them: 0 comparisons, 1 `then`, 2 `otherwise`
    cdef size_t part_at
    cdef uint32_t count         # comparisons and steps
    cdef bint timed             # has a step with a TTL

    cdef int open(self, uint8_t flags) except -1
    cdef int next_part(self) except -1
    cdef int compare(self, uint8_t what, uint8_t relation, bint ranged, bytes key, bytes end,
                     bytes value, uint64_t number) except -1
    cdef int step(self, uint8_t deed, uint8_t flags, bytes key, bytes end, bytes value,
                  uint64_t number) except -1
    cdef bytes command(self)    # raises TooLargeError
    # private
    cdef int add(self, const void *head, size_t n, bytes key, bytes end, bytes value) except -1
    cdef int reserve(self, size_t n) except -1
    cdef void append(self, bytes part) noexcept
    cdef int give(self, const void *p, size_t n) except -1
