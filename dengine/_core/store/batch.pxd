# A batch of changes that becomes one atomic command: one record, one revision.
#
# Each change is encoded directly into the command, without creating an object for it.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

cdef enum Stage:
    CLOSED = 0                  # the `with` block has ended, or batch() did not create it
    CREATED = 1
    OPEN = 2                    # inside the `with` block: accepts changes


cdef class Changes:
    cdef uint8_t stage
    cdef uint32_t count
    cdef bytes command          # private buffer with `used` bytes filled; None while empty
    cdef size_t used
    # The revision of the batch once it is written; 0 if nothing was written.
    cdef readonly uint64_t revision

    cdef int begin(self) except -1                      # raises RuntimeError unless CREATED
    # Close the batch and return its command, or None if it is empty.
    cdef bytes end(self)
    # On TooLargeError, TypeError or RuntimeError, the earlier changes stay in the batch.
    cdef int add(self, uint8_t op, object key, object value) except -1
    cdef int reserve(self, size_t n) except -1
