# Read-only access to the files of a data directory, for inspection tools.
#
# A Reader follows the records of one segment at a time and leaves their interpretation to the
# caller. It shares only the decoders with recovery (record, segments, jobs, hard_state), so the two
# can be tested against each other.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io
from dengine._core.raft.members cimport Members


cdef class Reader:
    cdef const Io *io
    cdef char *window                   # bytes [base, base + have) of the file `fd`
    cdef int fd
    cdef uint64_t size                  # file size in bytes
    cdef uint64_t base
    cdef uint64_t have
    cdef readonly int fault             # RecordFault that stopped the reader, or 0
    cdef readonly uint64_t offset       # just past the last record read
    cdef readonly uint64_t index        # of that record; initially of the anchor
    cdef readonly uint64_t term
    cdef readonly uint32_t crc
    cdef readonly uint64_t padding      # offset of the first record with non-zero padding, or 0
    cdef readonly uint64_t bad_payload  # index of the first record with an invalid payload, or 0
    cdef readonly uint64_t bad_payload_at   # its offset
    cdef readonly bint newer            # that payload has a newer format
    cdef readonly uint64_t config       # index of the last configuration read, or 0
    cdef Members members                # that configuration

    cdef int get(self, int fd, char *to, size_t n, uint64_t offset) except -1
    cdef int fill(self) except -1
    cdef bint needs_refill(self) noexcept nogil
    cdef size_t needed(self) noexcept nogil
    cdef int take(self) noexcept nogil
