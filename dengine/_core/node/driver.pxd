# The one Ready loop: all inputs in, one batch out.
#
# The turn owns the core of one node and drives it: inputs (requests, frames, finished jobs, time)
# are stepped, Ready is taken, frames are sent with one write per peer, the log is written, what is
# committed is applied, results are told. It decides order; raft decides what, log decides where.
# Everything here runs under the GIL.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Job, Waiter, Work
from dengine._core.base.histogram cimport Histogram
from dengine._core.base.stopwatch cimport Stopwatch
from dengine._core.node.core cimport Core
from dengine._core.node.membership cimport Membership
from dengine._core.node.requests cimport Requests
from dengine._core.node.snapshots cimport Snapshots
from dengine._core.raft.messages cimport Message
from dengine._core.store.machine_log cimport MachineLog

cdef enum:
    APPLY_ENTRIES = 1000        # entries, or changes of batches, in one slice of apply
    APPLY_US = 1000             # microseconds in one slice of apply

cdef struct ReadBack:           # entries that are being read from disk for a peer
    int slot
    uint64_t number             # of the connection
    uint64_t term
    uint64_t prev
    uint64_t count
    char bytes[0]


cdef class Turn:
    cdef readonly Core core
    cdef readonly Requests requests
    cdef readonly Membership membership
    cdef readonly Snapshots snapshots
    cdef uint64_t last_us                   # when the previous turn ended, and when it began
    cdef uint64_t began_us
    cdef uint64_t tick_due_us               # of a node alone; any other ticks in each turn
    cdef uint64_t saved                     # version of the hard state that is on disk
    cdef uint64_t saved_us                  # when it was last seen to be the newest, or to go on
    cdef uint64_t full_us                   # when the disk was last noticed to be full
    cdef bint full_told                     # a note says so
    cdef bint in_turn
    cdef bint scheduled
    cdef int skip_ticks                     # after a pause: turns until the inputs were read
    cdef public object loop                 # asyncio loop that runs the turn; None: the caller does
    cdef unsigned long thread               # of that loop
    cdef public object on_results           # called once after each batch of results; or None
    cdef public object post                 # whose results these are: all gates to a node have one
    cdef public object on_orders            # called when state machines have something to do
    cdef MachineLog orders                      # which it was last called for
    # called with the exception that stopped the node; or None
    cdef public object on_fatal
    cdef public object on_role              # called when role, term or leader changed; or None
    cdef uint64_t committed                 # as far as was known at the start
    cdef uint64_t seen_term, seen_leader
    cdef uint64_t leaderless_us             # when the last leader was lost
    cdef uint32_t seen_level
    cdef uint8_t seen_role
    cdef readonly uint64_t turns            # counters
    cdef Stopwatch stopwatch
    cdef Histogram applies                  # each slice of apply that had something to do

    # Takes one request, from any thread under the GIL, and schedules a turn. `waiter.done` is
    # called later, exactly once, never inside submit.
    cdef int submit(self, Waiter waiter) except -1

    # What a thread that was started for a Work calls at its end, under the GIL.
    cpdef int snapshot_ended(self, Work work) except -1

    # Returns whether this node has had no leader for so long that its data may be stale.
    cpdef bint is_cut_off(self) noexcept

    # The loop
    cpdef int run(self) except -1
    cpdef int go_on(self) except -1         # from any thread: who held the turn up does no more
    cpdef int wake(self) except -1          # what schedule put into the loop
    cdef int schedule(self) except -1
    cdef void notice_pause(self, uint64_t now_us) noexcept
    cdef int tell(self) except -1
    cdef int reap(self, uint64_t now_us) except -1
    cdef int take_flushed(self, uint64_t now_us) except -1
    cdef int take_prepared(self, uint64_t now_us) except -1
    cdef int end_snapshot(self, uint64_t now_us) except -1
    cdef int count_durable(self, uint64_t now_us) except -1
    cdef int tick(self, uint64_t now_us) except -1
    cdef int look_at_room(self, uint64_t now_us) except -1
    cdef int stop(self, object error) except -1
    cdef int distrust(self) except -1
    cdef int retract(self) except -1
    cdef int notice_role(self) except -1
    cdef bint ready(self, uint64_t now_us) except -1
    cdef int begin_term(self) except -1
    cdef int save(self) except -1
    cdef uint64_t known(self) noexcept      # committed and on this disk up to here
    cdef int serve(self, int slot) except -1
    cdef int read_back(self, int slot, const Message *m) except -1
    cdef int was_read_back(self, const Job *job) except -1
    cdef int lacks(self, int slot, uint64_t first, uint64_t last, str why) except -1
    cdef int flush_links(self) except -1
    cdef bint apply(self) except -1
