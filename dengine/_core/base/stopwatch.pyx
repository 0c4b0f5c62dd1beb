"""Measures the duration of a node's steps. See stopwatch.pxd."""


cdef void read_clocks(Stopwatch *w, const Io *io, uint64_t now_us) noexcept:
    w.read_us = now_us
    w.thread = pthread_self()
    if io.cpu_us != NULL:
        w.cpu_us = io.cpu_us(io.ctx)
        w.sleeps = io.sleeps(io.ctx)


cdef void record_step(Stopwatch *w, const Io *io, uint64_t wall_us, uint64_t blocked_us) noexcept:
    cdef uint64_t took = wall_us
    if wall_us > w.longest_wall_us:
        w.longest_wall_us = wall_us
    if io.cpu_us != NULL:
        # If the thread never slept, it was preempted rather than blocked.
        blocked_us = blocked_us - w.blocked_us if io.sleeps(io.ctx) != w.sleeps else 0
        if blocked_us > BLOCKED_US:
            w.blocked += 1
        # CPU time inside system calls is counted twice, so cap the result at the wall time.
        took = min(took, io.cpu_us(io.ctx) - w.cpu_us + blocked_us)
    if took > w.longest_us:
        w.longest_us = took
