# Many changes that become one command: one record, one revision, all of it or nothing.
#
# A change is encoded where it is made, straight into the command; no object is made for it.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

cdef enum Stage:
    OVER = 0                    # its `with` has ended; also of one that nobody made properly
    MADE = 1
    OPEN = 2                    # inside its `with`: changes are taken


cdef class Changes:
    cdef uint8_t stage
    cdef uint32_t count
    cdef bytes command          # `used` bytes of it; known to nobody else. None: no change yet
    cdef size_t used
    cdef bint large             # it may exceed 1 MiB, which takes cluster level 3
    # The revision of all that it changed, once it is written; 0: nothing was written.
    cdef readonly uint64_t revision

    cdef int begin(self) except -1                      # RuntimeError: not MADE
    # No more changes are taken. The command; None: there is none.
    cdef bytes end(self)
    # TooLargeError, TypeError, RuntimeError: this change was not taken, the others stay.
    cdef int add(self, uint8_t op, object key, object value) except -1
    cdef int reserve(self, size_t n, bint large) except -1
