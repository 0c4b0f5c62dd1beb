"""Lease renewals waiting for the leader's next tick entry. See renewals.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdlib cimport free
from libc.string cimport memcpy, memmove

from dengine._core.base.memory cimport grown
from dengine._core.disk.record cimport ENTRY_RENEWAL
from dengine._core.store.command cimport MAX_RENEWED


cdef class Renewals:
    def __dealloc__(self):
        free(self.ids)
        free(self.requests)

    cdef int begin(self, uint64_t term, uint64_t ticket) except -1:
        if term != self.term:
            self.clear()
            self.term = term
        self.requests = <RenewalRequest *>grown(self.requests, self.waiting + 1,
                                                &self.requests_capacity, sizeof(RenewalRequest), 16)
        self.requests[self.waiting].ticket = ticket
        self.requests[self.waiting].index = 0
        self.waiting += 1
        return 0

    cdef int add(self, const char *ids, size_t count) except -1:
        self.ids = <uint64_t *>grown(self.ids, self.count + count, &self.capacity,
                                     sizeof(uint64_t), 64)
        memcpy(self.ids + self.count, ids, count * sizeof(uint64_t))
        self.count += count
        return 0

    cdef bint is_due(self, uint64_t elapsed_us) noexcept:
        return (self.count != 0 and self.requests[0].index == 0
                and (self.appended < STREAM_IDS or elapsed_us >= STREAM_US))

    cdef int append(self, Log log, bytes tick) except -1:
        cdef size_t done = 0, n, i
        cdef bytes payload
        cdef int entries = 0
        while done < self.count:
            n = min(self.count - done, <size_t>MAX_RENEWED)
            payload = tick + (<const char *>(self.ids + done))[:n * sizeof(uint64_t)]
            log.append(self.term, ENTRY_RENEWAL, PyBytes_AS_STRING(payload),
                       PyBytes_GET_SIZE(payload))
            done += n
            entries += 1
        self.appended = self.count
        self.count = 0
        for i in range(self.waiting):
            if self.requests[i].index == 0:
                self.requests[i].index = log.last
        return entries

    cdef bint take(self, uint64_t applied, RenewalRequest *out) noexcept:
        if self.waiting == 0 or not 0 < self.requests[0].index <= applied:
            return False
        out[0] = self.requests[0]
        self.waiting -= 1
        memmove(self.requests, self.requests + 1, self.waiting * sizeof(RenewalRequest))
        return True

    cdef void clear(self) noexcept:
        self.count = self.waiting = 0
