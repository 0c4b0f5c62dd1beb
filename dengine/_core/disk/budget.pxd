# Budget: how much of the disk the log may take.
#
# Only a snapshot gives space back, so the next one always has to fit. Old segments, the second
# snapshot and prepared segments therefore shrink on a small or nearly full disk. And the data stops
# growing while a second copy of it still fits, so that deletes can be followed by a snapshot.
#
# budget decides sizes; it knows no files. The turn asks it.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Io

cdef enum:
    SEGMENT_FIRST = 64 << 10    # bytes of a new log's first segment

cdef enum:
    PART = 16                   # of the free room that the next segment may take


cdef class Budget:
    cdef const Io *io
    cdef bytes directory
    cdef uint64_t free          # bytes that the file system had left when it was asked last
    cdef uint64_t due_bytes     # it is asked again when the log has written so many
    cdef uint64_t due_us        # or at this time
    cdef uint64_t kept          # bytes for the rest of the next snapshot, and a margin
    cdef uint64_t lacks_us      # since when that snapshot does not fit; 0
    cdef bint hopeless          # for so long that it will not: the log may have what there is
    cdef uint64_t floor         # bytes that even then stay free for entries under way
    cdef bint lacked            # a large record was refused: a snapshot may make room for it

    cdef int open(self, const Io *io, bytes directory) except -1
    cdef uint64_t ask(self) noexcept        # `free`, as it is now
    # The size of the next segment, of which the log wants `size`: one of a few, so that old
    # segments fit where a new one is due.
    cdef uint64_t segment(self, uint64_t size) noexcept
    # The next snapshot needs `bytes` more, and `margin` is to stay free beside it. The log has
    # `written` so many by now. `settled`: nothing is under way that makes room.
    cdef int keep(self, uint64_t bytes, uint64_t margin, bint settled, uint64_t written,
                  uint64_t now_us) noexcept
    # May the log and the next snapshot together take so many bytes more?
    cdef bint allows(self, uint64_t size) noexcept
    # Is it time for a snapshot of `next` bytes, though the log is short? Later it might not fit
    # beside what is written meanwhile, in segments of `segment` bytes.
    cdef bint is_short(self, uint64_t next, uint64_t segment) noexcept
    # Is there room for the snapshot before the newest, and the log behind it?
    cdef bint has_two(self, uint64_t next, uint64_t segment) noexcept


cdef inline bint is_due(Budget budget, uint64_t written, uint64_t now_us) noexcept:
    """Has the log grown, or time gone by, since the file system was asked?"""
    return written >= budget.due_bytes or now_us >= budget.due_us
