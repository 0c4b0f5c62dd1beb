# Replicated time: the total time for which the cluster has had a leader. Only leaders measure it,
# so it pauses while there is none. All nodes have the same time at a given log entry.
#
# Tick entries carry the time, as do entries that need it to the millisecond. The leader stamps
# those when it appends them (`stamp_time` in command.pxd).
cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef enum:
    TICK_US = 100000            # interval between ticks


@cython.final
cdef class Clock:
    cdef uint64_t now_ms                    # replicated: from the latest applied entry with a time
    cdef bint continuous                    # single node only: `stop` has no effect
    cdef int64_t wall_offset_ms             # then: the wall clock minus this one, for backups; or 0
    # leader only
    cdef uint64_t since_us                  # local clock at `since_ms`; 0 while not counting
    cdef uint64_t since_ms
    cdef uint64_t ticked_us                 # local clock at the latest tick

    cdef void advance(self, uint64_t ms) noexcept               # apply an entry's time
    # Return the time for an entry being appended. The first call after `stop` starts counting.
    cdef uint64_t stamp(self, uint64_t now_us) noexcept
    cdef bint is_due(self, uint64_t now_us) noexcept            # whether the next tick is due
    cdef void stop(self) noexcept                               # nothing can expire, or not leader
