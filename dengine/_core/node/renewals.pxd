# Lease renewals that the leader has received and will record in a tick entry.
#
# They are appended at once, one entry at a time, so those that arrive meanwhile share the next.
# Under a stream of renewals, entries are spaced out so that they stay few.
#
# A renewal is acknowledged only after that entry is applied. An entry that is merely appended can
# be lost in a leader change, and the lease would then expire although its holder had renewed it.
from libc.stdint cimport uint64_t

from dengine._core.disk.log cimport Log

cdef enum:
    MAX_PENDING_IDS = 1 << 22   # maximum pending lease ids in total (32 MiB)
    STREAM_IDS = 8              # an entry with this many ids is likely to be followed by more ...
    STREAM_US = 10000           # ... so the next one waits this long

ctypedef struct RenewalRequest:
    uint64_t ticket             # same format as for reads; see requests.pxd
    uint64_t index              # the entry that records the renewal; 0: not appended yet


cdef class Renewals:
    cdef uint64_t *ids
    cdef size_t count
    cdef size_t capacity
    cdef RenewalRequest *requests   # oldest first
    cdef size_t waiting
    cdef size_t requests_capacity
    cdef uint64_t term          # the term in which the requests arrived
    cdef size_t appended        # ids in the latest call of `append`

    # Start a request with this ticket. Its lease ids follow through add().
    cdef int begin(self, uint64_t term, uint64_t ticket) except -1
    cdef int add(self, const char *ids, size_t count) except -1
    # Return whether to append the pending ids, if the last tick is `elapsed_us` old.
    cdef bint is_due(self, uint64_t elapsed_us) noexcept
    # Append the pending ids, prefixed with `tick`, in as many entries as needed. Return how many.
    cdef int append(self, Log log, bytes tick) except -1
    # Pop the oldest request if its entry is applied. Return False otherwise.
    cdef bint take(self, uint64_t applied, RenewalRequest *out) noexcept
    cdef void clear(self) noexcept
