# Pending reads. A read waits for a leader, then for a read index, then for that index to be
# applied. Its caller then reads the store directly. Reads with the same policy that arrive before
# the request to the leader is sent share one ticket, so a group costs the same as a single read.
#
# A lease renewal waits in the same way for the entry that records it. If this node knows of no
# leases, the renewal only waits for a read index, to confirm that there is nothing to renew.
#
# A lease read checks the clock after it has copied the value. A process can be paused at any
# instruction, so only that check proves that the node was still the leader when it read.
from libc.stdint cimport uint8_t, uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport Waiter
from dengine._core.store.results cimport Results

cdef enum:
    TICKET_BITS = 40
    RENEWED_BYTES = 1 << 20     # maximum bytes of lease ids per group, so that they fit in a frame

ctypedef struct Group:          # reads that share a ticket
    uint64_t ticket
    uint64_t index              # the read index; 0: not granted yet
    uint64_t sent_term          # term and leader that the request was sent to; 0: not sent
    uint64_t sent_leader
    uint64_t sent_link          # Contact.number at that time; resend if it changes
    uint8_t policy
    bint renews                 # RENEWAL only: a log entry was requested, not just a read index
    size_t bytes                # size of its lease ids
    PyObject **waiters          # owned references
    size_t count
    size_t capacity


cdef class Reads:
    cdef Group **groups                     # oldest first
    cdef size_t count
    cdef size_t capacity
    cdef size_t waiting                     # reads in all groups
    cdef size_t bytes                       # size of the lease ids in all groups
    cdef uint64_t ticket
    cdef Group *open_group[3]   # not yet sent, for LINEARIZABLE, LEASE and RENEWAL

    cdef int add(self, Waiter waiter) except -1
    cdef uint64_t new_ticket(self) noexcept
    cdef void close_groups(self) noexcept                       # later reads start new groups
    cdef void granted(self, uint64_t ticket, uint64_t index) noexcept
    cdef void refused(self, uint64_t ticket) noexcept           # mark for retry
    # `leases` is whether any lease exists. Return whether some renewals must be resent because
    # they had only requested a read index.
    cdef bint admit(self, uint64_t applied, bint leases, Results to) except -1
    cdef int expire(self, uint64_t now_us, int status, Results to) except -1
    cdef Group *new_group(self) except NULL
    cdef Group *find(self, uint64_t ticket) noexcept
