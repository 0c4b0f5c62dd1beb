# Production cores in one process, each with a virtual clock, an in-memory disk and no threads.
#
# Each node is a Driver opened by node/open. Simulated time does not advance during an event. The
# links between nodes are in network.pxd.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Work
from dengine._core.node.driver cimport Driver
from tests.sim.checks cimport Checks
from tests.sim.disk cimport Disk
from tests.sim.events cimport Event, Events


cdef class SimNode:
    cdef readonly int index
    cdef readonly Driver driver             # None: dead
    cdef readonly object setup
    cdef readonly Disk disk
    cdef readonly uint64_t life             # generation: grows with each start and exit
    cdef readonly bint alive
    cdef public bint old                    # like 0.9, it does not raise the cluster version
    cdef bint paused
    cdef uint64_t overruns_us               # its clock stood still, so its lease may last till then
    cdef list deferred                      # events while paused
    cdef list links                         # MemLink or None, by peer
    cdef dict open                          # pending requests
    cdef bint syncing                       # a flusher job is in progress
    cdef bint begun                         # the job made its calls at its start, not at its end
    cdef bint preparing
    cdef uint64_t late_us                   # when EV_LATE is due; 0
    cdef list works                         # snapshots being written or loaded
    cdef uint64_t installed                 # last observed value
    cdef uint64_t stalled_us                # the disk completes nothing before this time
    cdef readonly uint64_t waits            # jobs that a stall held back
    cdef uint8_t role                       # last observed value
    cdef uint64_t seen_steps                # last observed value
    cdef uint64_t first                     # last observed first index of its log
    cdef bint forgot                        # may have lost unsynced data since it started
    cdef readonly bint ahead                # a learner with entries that all voters lost
    cdef bint full, dropping                # last observed: disk full; dropping entries
    cdef uint64_t recycled                  # last observed value
    cdef bint allocating                        # an EV_ALLOCATE is pending

    cdef uint64_t syncs(self) noexcept      # of files and directories, so far
    cdef int check_no_sync_since(self, uint64_t before) except -1


cdef class Nodes(Events):
    cdef readonly list nodes
    cdef readonly int first                 # number of initial members; the others may join
    cdef readonly Checks checks
    cdef readonly dict counts               # coverage counters
    cdef public uint64_t sync_us            # mean duration of a sync
    cdef public uint64_t tick_us
    cdef public object on_open              # called with (index, driver) at each start; or None
    cdef public object on_stop              # called with the index of a failed node; or None
    cdef readonly set broken                # nodes whose disks may fail
    cdef uint64_t compacted                 # number of log compactions
    cdef uint64_t recycled                  # number of recycled segments
    cdef set failing_syncs                          # nodes whose syncs may fail
    cdef uint64_t roles[4][4]               # counts of role changes, [from][to]

    cpdef int count(self, str what) except -1
    cdef int node_event(self, SimNode node, int kind, object what) except -1
    cdef int run_node(self, SimNode node) except -1
    cdef int after_step(self, SimNode node) except -1
    cdef int pump(self, SimNode node) except -1
    cdef int sync_done(self, SimNode node) except -1
    cdef int work(self, SimNode node, Work work) except -1
    cdef int connect(self, int i) except -1                     # a node has started
    cdef int hang_up(self, SimNode node, bint sent) except -1   # a node has exited
