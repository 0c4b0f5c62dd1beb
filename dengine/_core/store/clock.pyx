"""Replicated time. See clock.pxd."""
cimport cython


@cython.final
cdef class Clock:
    cdef void advance(self, uint64_t ms) noexcept:
        self.now_ms = max(self.now_ms, ms)

    cdef uint64_t stamp(self, uint64_t now_us) noexcept:
        cdef uint64_t ms = counted_ms(self, now_us)
        if self.since_us == 0:
            self.ticked_us = self.event_us = now_us
        if self.since_us == 0 or ms < self.now_ms:      # an earlier leader stamped a later time
            self.since_us = now_us
            self.since_ms = ms = self.now_ms
        return ms

    cdef bint is_due(self, uint64_t now_us, uint64_t deadline_ms) noexcept:
        cdef uint64_t ms = self.stamp(now_us)
        if not self.is_stale(now_us):
            return False
        if self.continuous:
            return (ms >= deadline_ms or self.ticked_us == 0
                    or now_us - self.ticked_us >= CONTINUOUS_TICK_US)
        if ms >= deadline_ms:
            self.event_us = now_us
        # The interval between ticks is at most the time from `event_us` to the last tick, so the
        # intervals double after each event. Followers thus learn soon that an expiry is committed,
        # and even a leader with a short term advances the time.
        return now_us - self.ticked_us >= min(interval_us(ms, deadline_ms),
                                              max(self.ticked_us, self.event_us) - self.event_us)

    cdef bint is_stale(self, uint64_t now_us) noexcept:
        return self.since_us != 0 and now_us >= self.ticked_us + TICK_US

    cdef void observe(self, uint64_t now_us) noexcept:
        if self.seen_ms != self.now_ms or self.seen_us == 0:
            self.seen_ms = self.now_ms
            self.seen_us = now_us

    cdef uint64_t estimate_ms(self, uint64_t now_us, uint64_t deadline_ms) noexcept:
        if self.since_us:
            return max(self.now_ms, counted_ms(self, now_us))
        if self.seen_ms != self.now_ms or self.seen_us == 0:
            return self.now_ms
        # If a tick is overdue, there is no leader, and the time stands still.
        return self.now_ms + min(now_us - self.seen_us,
                                 interval_us(self.now_ms, deadline_ms)) // 1000

    cdef void stop(self) noexcept:
        if not self.continuous:
            self.since_us = 0


cdef inline uint64_t counted_ms(Clock clock, uint64_t now_us) noexcept:
    """`now_us` may be the start of a step, and so earlier than a write that started the clock."""
    return clock.since_ms + (max(now_us, clock.since_us) - clock.since_us) // 1000


cdef uint64_t interval_us(uint64_t now_ms, uint64_t deadline_ms) noexcept:
    cdef uint64_t share_ms = (max(deadline_ms, now_ms) - now_ms) // TICKS_PER_DEADLINE
    return max(1000 * min(share_ms, <uint64_t>MAX_TICK_US // 1000), <uint64_t>TICK_US)
