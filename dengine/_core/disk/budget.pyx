"""Disk space budget of the log. See budget.pxd."""
from libc.stdint cimport int64_t, uint64_t


cdef enum:
    HOPE_US = 1500000           # time for files to be deleted and a snapshot to be retried
    ASK_US = 1000000            # maximum time between free space checks
    ASK_BYTES = 1 << 20         # maximum log bytes between free space checks
    SLACK = 4 << 20             # bytes that may be written while a small snapshot is taken


cdef class Budget:
    cdef int open(self, const Io *io, bytes directory) except -1:
        self.io = io
        self.directory = directory
        self.ask()
        return 0

    cdef uint64_t ask(self) noexcept:
        cdef int64_t free = self.io.room(self.io.ctx, self.directory)
        self.free = free if free >= 0 else <uint64_t>1 << 62    # if unknown, assume plenty
        return self.free

    cdef uint64_t segment(self, uint64_t size) noexcept:
        cdef uint64_t most = SEGMENT_FIRST
        while most < size and 2 * most * PART <= self.free:
            most *= 2
        return min(size, most)

    cdef int keep(self, uint64_t bytes, uint64_t margin, bint settled, uint64_t written,
                  uint64_t now_us) noexcept:
        self.kept = bytes + margin
        self.due_bytes = written + min(<uint64_t>ASK_BYTES, margin // 2)
        self.due_us = now_us + ASK_US
        if self.ask() >= bytes or not settled:
            self.lacks_us = 0
        elif self.lacks_us == 0:
            self.lacks_us = now_us
        self.hopeless = self.lacks_us != 0 and now_us > self.lacks_us + HOPE_US
        return 0

    cdef bint allows(self, uint64_t size) noexcept:
        if self.hopeless:
            return self.floor == 0 or self.free >= size + min(self.floor, self.kept)
        return self.free >= size + self.kept

    cdef bint is_short(self, uint64_t next, uint64_t segment) noexcept:
        return self.free < next + next // 2 + 4 * segment + SLACK

    cdef bint has_two(self, uint64_t next, uint64_t segment) noexcept:
        return self.free >= 2 * next + 4 * segment + SLACK
