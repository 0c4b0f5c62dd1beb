"""Disk space budget of the log. See budget.pxd."""
from libc.stdint cimport int64_t


cdef enum:
    GRACE_US = 1500000          # time for files to be deleted and a snapshot to be retried
    REFRESH_US = 1000000        # maximum time between free space checks
    REFRESH_BYTES = 1 << 20     # maximum log bytes between free space checks
    SLACK = 4 << 20             # bytes that may be written while a small snapshot is taken


cdef class Budget:
    cdef int open(self, const Io *io, bytes directory) except -1:
        self.io = io
        self.directory = directory
        self.refresh()
        return 0

    cdef uint64_t refresh(self) noexcept:
        cdef int64_t free = self.io.free_space(self.io.ctx, self.directory)
        self.free = free if free >= 0 else <uint64_t>1 << 62    # if unknown, assume plenty
        return self.free

    cdef uint64_t segment_size(self, uint64_t size) noexcept:
        cdef uint64_t limit = SEGMENT_FIRST
        while limit < size and 2 * limit * SEGMENT_DIVISOR <= self.free:
            limit *= 2
        return min(size, limit)

    cdef int reserve(self, uint64_t bytes, uint64_t margin, bint settled, uint64_t written,
                     uint64_t now_us) noexcept:
        self.reserved = bytes + margin
        self.due_bytes = written + min(<uint64_t>REFRESH_BYTES, margin // 2)
        self.due_us = now_us + REFRESH_US
        if self.refresh() >= bytes or not settled:
            self.short_since_us = 0
        elif self.short_since_us == 0:
            self.short_since_us = now_us
        self.gave_up = self.short_since_us != 0 and now_us > self.short_since_us + GRACE_US
        return 0

    cdef bint allows(self, uint64_t size) noexcept:
        if self.gave_up:
            return self.floor == 0 or self.free >= size + min(self.floor, self.reserved)
        return self.free >= size + self.reserved

    cdef bint is_low(self, uint64_t next, uint64_t segment) noexcept:
        return self.free < next + next // 2 + 4 * segment + SLACK

    cdef bint fits_two_snapshots(self, uint64_t next, uint64_t segment) noexcept:
        return self.free >= 2 * next + 4 * segment + SLACK
