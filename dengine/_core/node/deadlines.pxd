# Decides whether a write with an Idempotency-Key may still be forwarded or proposed.
#
# Results expire by replicated time, so such a write has a deadline in that time. The node's own
# clock would not do, because it stands still while a virtual machine is paused.
#
# After a pause, the node's replicated time is old too. But peers close silent connections, so it
# reaches a leader only through a new connection or term. It then holds these writes until it has
# applied the term's no-op, and all that was committed when the leader first used that connection.
#
# A connection records the replicated time at each response, which gives its next write a deadline.
# A node that lags records too early a time, which is safe. A new connection gets the time of 3 s
# ago, since its handshake may predate a pause. Client sessions need no deadline, as they do not
# expire by time.
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Waiter
from dengine._core.node.core cimport Core

cdef enum:
    SAMPLE_MS = 1000
    SAMPLES = 4                 # so that the oldest is older than any TCP handshake


@cython.final
cdef class Deadlines:
    cdef Core core
    cdef uint64_t term                      # of the latest append,
    cdef uint64_t link                      # the Contact.number of its connection,
    cdef uint64_t commit                    # and the commit index in the first with those two
    cdef bint holds_writes                  # in this step, because it has not caught up
    cdef uint64_t request_due_us
    cdef uint64_t samples[SAMPLES]          # of the replicated time, oldest first
    cdef uint64_t sample_due_us             # 0: this process has never caught up in a cluster

    cdef void on_append(self, uint64_t term, uint64_t link, uint64_t commit) noexcept
    # Call after applying entries, except on a single node. Return whether the next step can send
    # the writes that it held.
    cdef bint end_step(self, uint64_t now_us) except -1
    cdef uint64_t now_ms(self) noexcept                         # the replicated time
    cdef bint is_late(self, Waiter write) noexcept
    cdef bint may_send(self, Waiter write) noexcept             # for one that has a deadline
    # Return the replicated time from which the first request of a new connection counts.
    cpdef uint64_t connected_ms(self) noexcept

    # private
    cdef bint has_caught_up(self) noexcept
    cdef int request_commit(self, uint64_t now_us) except -1
    cdef void take_sample(self, uint64_t now_us) noexcept
