# Reads that wait: for a leader, for a read index, for the state to reach it. Then each is told that
# it may read, and reads for itself. Those of one policy that come before a leader is asked share a
# ticket, so their cost does not grow with their number.
#
# A renewal of leases waits in the same way, for the entry that has it. Where no lease is known here
# there is nothing to renew, and it waits for a read index, which says whether that is so.
from libc.stdint cimport uint8_t, uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport Waiter
from dengine._core.store.results cimport Results

cdef enum:
    TICKET_BITS = 40
    RENEWED_BYTES = 1 << 20     # of ids in one group, so that they fit a frame

ctypedef struct Group:          # of reads that wait together
    uint64_t ticket
    uint64_t index              # must be applied before they are answered; 0: not granted yet
    uint64_t asked_term         # whom it was asked of; 0: nobody
    uint64_t asked_leader
    uint64_t asked_link         # the connection's number then: another one means ask again
    uint8_t policy
    bint renews                 # of a RENEWAL: it was asked for an entry
    size_t bytes                # of its ids
    PyObject **waiters          # one reference each
    size_t count
    size_t capacity


cdef class Reads:
    cdef Group **groups        # oldest first
    cdef size_t count
    cdef size_t capacity
    cdef size_t waiting                     # reads in all groups
    cdef size_t bytes                       # of ids of leases
    cdef uint64_t ticket
    cdef Group *open_group[3]   # not asked yet: of LINEARIZABLE, LEASE, RENEWAL

    cdef int add(self, Waiter waiter) except -1
    cdef void close_groups(self) noexcept                      # the next add starts new ones
    cdef void granted(self, uint64_t ticket, uint64_t index) noexcept
    cdef void refused(self, uint64_t ticket) noexcept           # ask again
    # `leases`: there are some. True: renewals have to be asked for, which only waited to read.
    cdef bint admit(self, uint64_t applied, bint leases, Results to) except -1
    cdef int expire(self, uint64_t now_us, int status, Results to) except -1
    cdef Group *new_group(self) except NULL
    cdef Group *find(self, uint64_t ticket) noexcept
