# Encodes transactions from Python arguments.
#
# A TxnBuilder writes one command, part by part, in the layout of txn_codec.pxd. Arguments are
# validated as they are read, so a malformed command is never proposed.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

cdef class TxnBuilder:
    cdef char *data
    cdef size_t size
    cdef size_t capacity
    cdef size_t header_at       # offset of the current TxnHeader
    cdef int part               # current part: 0 comparisons, 1 `then`, 2 `otherwise`
    cdef size_t part_at
    cdef uint32_t count         # comparisons and operations
    cdef uint8_t flags          # TIMED and TOUCHES, as the operations so far require them

    cdef int open(self, uint8_t flags) except -1
    cdef int next_part(self) except -1
    cdef int compare(self, uint8_t target, uint8_t relation, bint ranged, bytes key, bytes end,
                     bytes value, uint64_t number) except -1
    cdef int operation(self, uint8_t kind, uint8_t flags, bytes key, bytes end, bytes value,
                       uint64_t number) except -1
    cdef bytes command(self)    # raises TooLargeError
    # private
    cdef int add(self, const void *head, size_t n, bytes key, bytes end, bytes value) except -1
    cdef int reserve(self, size_t n) except -1
    cdef void append(self, bytes part) noexcept
    cdef int write(self, const void *p, size_t n) except -1
