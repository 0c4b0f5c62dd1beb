"""Replicated time. See clock.pxd."""
cimport cython


@cython.final
cdef class Clock:
    cdef void advance(self, uint64_t ms) noexcept:
        self.now_ms = max(self.now_ms, ms)

    cdef uint64_t stamp(self, uint64_t now_us) noexcept:
        cdef uint64_t ms = self.since_ms + (now_us - self.since_us) // 1000
        if self.since_us == 0:
            self.ticked_us = now_us
        if self.since_us == 0 or ms < self.now_ms:      # an earlier leader stamped a later time
            self.since_us = now_us
            self.since_ms = ms = self.now_ms
        return ms

    cdef bint is_due(self, uint64_t now_us) noexcept:
        if self.since_us == 0:
            self.stamp(now_us)
        return now_us - self.ticked_us >= TICK_US

    cdef void stop(self) noexcept:
        if not self.continuous:
            self.since_us = 0
