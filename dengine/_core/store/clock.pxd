# Replicated time: the total time for which the cluster has had a leader. Only leaders measure it,
# so it pauses while there is none. All nodes have the same time at a given log entry.
#
# Tick entries carry the time, as do entries that need it to the millisecond. The leader stamps
# those when it appends them (`stamp_time` in command.pxd).
#
# Ticks are rare while the next deadline is far away, so `now_ms` may be a second old, or minutes on
# a continuous clock. Whatever reports a time must use `estimate_ms`.
#
# The interval is a twentieth of the time that is left, from 100 ms to 1 s. It must not be longer,
# because a leader whose lease lapses loses the time since its last tick.
cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef enum:
    TICK_US = 100000            # shortest regular interval between ticks
    MAX_TICK_US = 1000000       # longest: a leader that stops loses the time since its last tick
    TICKS_PER_DEADLINE = 20     # between those, the time that is left is divided by this
    # The longest interval of a continuous clock. It loses the time since its last tick only if it
    # crashes, and the downtime cannot be measured afterwards.
    CONTINUOUS_TICK_US = 300000000


@cython.final
cdef class Clock:
    cdef uint64_t now_ms                    # replicated: from the latest applied entry with a time
    cdef bint continuous                    # single node only: `stop` has no effect
    cdef int64_t wall_offset_ms             # then: the wall clock minus this one, for backups; or 0
    cdef uint64_t seen_ms                   # `now_ms` as of `observe`,
    cdef uint64_t seen_us                   # and the local clock when it first had that value, or 0
    # leader only
    cdef uint64_t since_us                  # local clock at `since_ms`; 0 while not counting
    cdef uint64_t since_ms
    cdef uint64_t ticked_us                 # local clock at the latest tick
    cdef uint64_t event_us                   # when it began to count, or a deadline last passed

    cdef void advance(self, uint64_t ms) noexcept               # apply an entry's time
    # Return the time for an entry being appended. The first call after `stop` starts counting.
    cdef uint64_t stamp(self, uint64_t now_us) noexcept
    # Return whether the next tick is due, if the next thing to expire does so at `deadline_ms`.
    cdef bint is_due(self, uint64_t now_us, uint64_t deadline_ms) noexcept
    cdef bint is_stale(self, uint64_t now_us) noexcept          # the last tick is over TICK_US old
    cdef void observe(self, uint64_t now_us) noexcept           # call regularly, on every node
    # Return the time that a tick would have now. It may go back if the leader is lost before one.
    cdef uint64_t estimate_ms(self, uint64_t now_us, uint64_t deadline_ms) noexcept
    cdef void stop(self) noexcept                               # nothing can expire, or not leader
