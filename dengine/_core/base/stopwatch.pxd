# Measures a node's longest step: thread CPU time plus time spent in blocking system calls.
#
# Wall time also includes time when the process was preempted or paused, so it is only recorded
# separately. Reading a thread's CPU clock costs a system call. It is therefore read before a step
# only if the last reading is older than STALE_US or came from another thread, and after a step only
# if that step may be the longest. This overestimates a step by at most STALE_US. Log writes are
# timed with a coarse clock, which is accurate to one kernel tick (1 to 4 ms).
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Io, unlikely

cdef extern from "<pthread.h>" nogil:
    unsigned long pthread_self "(unsigned long)pthread_self"()     # a pointer on macOS and musl

cdef enum:
    STALE_US = 500              # 2,000 readings per second cost 0.1 % of a core
    BLOCKED_US = 10000          # longer file I/O by a thread that slept counts as a disk wait

ctypedef struct Stopwatch:
    uint64_t longest_us
    uint64_t longest_wall_us
    uint64_t blocked            # steps that waited for the disk
    uint64_t cpu_us             # of `thread`, at read_us
    uint64_t sleeps             # voluntary context switches of `thread`, at read_us
    uint64_t read_us
    uint64_t blocked_us         # total time in system calls when the step began
    unsigned long thread

# Return a coarse timestamp for timing a blocking call, or 0 if there is no such clock.
cdef inline uint64_t coarse_us(const Io *io) noexcept:
    return io.coarse_us(io.ctx) if io.coarse_us != NULL else 0

cdef void read_clocks(Stopwatch *w, const Io *io, uint64_t now_us) noexcept
cdef void record_step(Stopwatch *w, const Io *io, uint64_t wall_us, uint64_t blocked_us) noexcept

# Call at the start and end of a step. blocked_us is the running total of time in system calls.
cdef inline void start_stopwatch(Stopwatch *w, const Io *io, uint64_t now_us,
                                 uint64_t blocked_us) noexcept:
    w.blocked_us = blocked_us
    if now_us - w.read_us > STALE_US or w.thread != pthread_self():
        read_clocks(w, io, now_us)

cdef inline void stop_stopwatch(Stopwatch *w, const Io *io, uint64_t wall_us,
                                uint64_t blocked_us) noexcept:
    if unlikely(wall_us > w.longest_us or wall_us > BLOCKED_US):
        record_step(w, io, wall_us, blocked_us)
