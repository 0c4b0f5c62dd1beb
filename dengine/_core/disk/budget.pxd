# Disk space budget of the log.
#
# Only a snapshot frees space, so the next one must always fit. On a small or nearly full disk the
# node therefore keeps fewer old segments, drops the second snapshot and prepares smaller segments.
# The data stops growing while a second copy still fits, so that a snapshot can follow deletes.
#
# This module only computes sizes for the driver; it manages no files.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Io

cdef enum:
    SEGMENT_FIRST = 64 << 10    # bytes of a new log's first segment

cdef enum:
    SEGMENT_DIVISOR = 16        # the next segment may use at most 1/16 of the free space


cdef class Budget:
    cdef const Io *io
    cdef bytes directory
    cdef uint64_t free          # free bytes at the last refresh
    cdef uint64_t due_bytes     # refresh when the log has written this many bytes in total
    cdef uint64_t due_us        # or at this time
    cdef uint64_t reserved      # bytes for the rest of the next snapshot, plus a margin
    cdef uint64_t short_since_us    # since when that snapshot has not fit, or 0
    # The snapshot has not fit for too long, so the log may use the space reserved for it.
    cdef bint gave_up
    cdef uint64_t floor         # bytes kept free even then, for entries in flight
    cdef bint rejected_record   # a large record was rejected; a snapshot may free space for it

    cdef int open(self, const Io *io, bytes directory) except -1
    cdef uint64_t refresh(self) noexcept    # update and return `free`
    # Return the size of the next segment, at most `size`. There are only a few distinct sizes, so
    # that old segments can be recycled.
    cdef uint64_t segment_size(self, uint64_t size) noexcept
    # Reserve `bytes` for the next snapshot, plus `margin`. `written` is the log's total so far.
    # `settled` means that nothing in progress will free space.
    cdef int reserve(self, uint64_t bytes, uint64_t margin, bint settled, uint64_t written,
                     uint64_t now_us) noexcept
    # Return whether the log and the next snapshot together may grow by `size` bytes.
    cdef bint allows(self, uint64_t size) noexcept
    # Return whether to take a snapshot of `next` bytes early, because later it might not fit next
    # to the segments (of `segment` bytes each) written in the meantime.
    cdef bint is_low(self, uint64_t next, uint64_t segment) noexcept
    # Return whether there is space to keep the previous snapshot and the log after it.
    cdef bint fits_two_snapshots(self, uint64_t next, uint64_t segment) noexcept


cdef inline bint is_due(Budget budget, uint64_t written, uint64_t now_us) noexcept:
    """Return whether enough bytes or time have passed to refresh the free space."""
    return written >= budget.due_bytes or now_us >= budget.due_us
