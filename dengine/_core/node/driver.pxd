# The node's main loop.
#
# The driver owns the core of one node. Each step consumes the inputs (requests, finished jobs,
# time), takes Raft's Ready, sends frames with one write per peer, writes the log, applies committed
# entries and delivers results. The driver only sequences this work. It all runs under the GIL.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.histogram cimport Histogram
from dengine._core.base.interfaces cimport Job, Waiter, Work
from dengine._core.base.stopwatch cimport Stopwatch
from dengine._core.node.core cimport Core
from dengine._core.node.membership cimport Membership
from dengine._core.node.requests cimport Requests
from dengine._core.node.snapshots cimport Snapshots
from dengine._core.node.space cimport Space
from dengine._core.raft.messages cimport Message
from dengine._core.store.machine_log cimport MachineLog

cdef enum:
    APPLY_ENTRIES = 1000        # maximum entries (or batch changes) applied per step
    APPLY_US = 1000             # time limit for applying entries in one step

cdef struct ReadBack:           # entries that are being read from disk for a peer
    int slot
    uint64_t number             # Contact.number when the read started
    uint64_t term
    uint64_t prev
    uint64_t count
    char bytes[0]


cdef class Driver:
    cdef readonly Core core
    cdef readonly Requests requests
    cdef readonly Membership membership
    cdef readonly Snapshots snapshots
    cdef Space space
    cdef uint64_t last_us                   # when the previous step ended
    cdef uint64_t began_us                  # when it began
    cdef uint64_t tick_due_us               # single-node cluster only; others tick in every step
    cdef uint64_t saved                     # version of the hard state that is on disk
    cdef uint64_t saved_us                  # when the hard state was last current or made progress
    # While the leader's disk is slow: the entry that it waits for the others to store, since when,
    # and the longest that they have taken.
    cdef uint64_t awaited_index
    cdef uint64_t awaited_us
    cdef uint64_t lag_us
    cdef readonly bint in_step
    cdef bint scheduled
    cdef int skip_ticks                     # steps without a tick after a pause, to read input
    cdef public object loop                 # asyncio loop that runs steps; None: the caller does
    cdef unsigned long thread               # the loop's thread
    cdef public object on_results           # called once after each batch of results, or None
    cdef public object mailboxes            # calls.engine.Mailboxes, shared by a node's APIs
    cdef public object on_commands          # called when state machines have new commands
    # The log for which `on_commands` was last called.
    cdef MachineLog machine_log
    cdef public object on_fatal             # called with the error that stopped the node, or None
    cdef public object on_role              # called when role, term or leader changes, or None
    cdef public object mark                 # disk.mark.Mark if the directory has one, or None
    cdef public object audit                # node.audit.WriteAudit if writes are audited, or None
    cdef uint64_t jump                      # revisions to skip if an election may have lost writes
    cdef uint64_t committed                 # commit index at startup
    cdef uint64_t seen_term, seen_leader
    cdef uint8_t seen_role
    cdef readonly uint64_t steps            # statistics
    cdef Stopwatch stopwatch
    cdef Histogram applies                  # time spent applying, per step that applied anything

    # Queue a request and schedule a step. May be called from any thread that holds the GIL.
    # `waiter.done` is called exactly once, and never from within submit.
    cdef int submit(self, Waiter waiter) except -1

    # Called, with the GIL held, by a snapshot thread that has finished its Work.
    cpdef int snapshot_ended(self, Work work) except -1

    # Return whether this node has had no leader for so long that even a watch that cannot fail over
    # should end.
    cdef bint is_cut_off(self) noexcept

    # The loop
    cpdef int run(self) except -1
    cpdef int resume(self) except -1        # any thread: continue applying after backpressure
    cpdef int wake(self) except -1          # the callback that schedule() registers
    cdef int schedule(self) except -1
    cdef int detect_pause(self, uint64_t now_us) except -1
    cdef int tick_if_due(self, uint64_t now_us) except -1
    cdef int take_requests(self, uint64_t now_us) except -1
    cdef bint process_ready(self, uint64_t now_us) except -1
    cdef int report_switch(self) except -1
    cdef int snapshot_if_due(self, uint64_t now_us) except -1
    cdef bint release_reads(self) except -1
    cdef bint has_deferred_work(self, uint64_t now_us) noexcept
    cdef int serve_peers(self, uint64_t now_us) except -1
    cdef int request_entry(self, uint64_t now_us) except -1
    cdef int deliver_results(self) except -1
    cdef int reap(self, uint64_t now_us) except -1
    cdef int reap_flusher(self, uint64_t now_us) except -1
    cdef int reap_background(self, uint64_t now_us) except -1
    cdef int end_snapshot(self, uint64_t now_us) except -1
    cdef int count_durable(self, uint64_t now_us) except -1
    cdef int tick(self, uint64_t now_us) except -1
    cdef bint is_stalled(self, uint64_t now_us, uint64_t since_us) noexcept
    cdef int stop(self, object error) except -1
    # Stop because the node `witness` knows a later state of this directory, and refuse all starts.
    cpdef int stop_outdated(self, uint64_t witness) except -1
    cdef int record_disk_failure(self) except -1
    cdef int check_role(self) except -1
    cdef bint ready(self, uint64_t now_us) except -1
    cdef int begin_term(self) except -1
    cdef int save(self) except -1
    cdef uint64_t durable_commit(self) noexcept     # highest index committed and synced locally
    cdef int send_appends(self, int slot) except -1
    cdef int read_back(self, int slot, const Message *m) except -1
    cdef int on_read_back(self, const Job *job) except -1
    cdef int on_unreadable(self, int slot, uint64_t first, uint64_t last, str why) except -1
    cdef int flush_links(self) except -1
    cdef bint apply(self) except -1
