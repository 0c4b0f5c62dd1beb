# The components of one node and their shared state: the members and the peer connections.
#
# The only logic here is whether the node can serve, and which reads can be served from its memory.
# Requests, Membership, Snapshots and Space operate on the components, and the Driver calls them.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, Io
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.log cimport Log
from dengine._core.disk.preallocation cimport Preallocator
from dengine._core.disk.worker cimport Worker
from dengine._core.node.memory_limit cimport MemoryLimit
from dengine._core.node.reads cimport Reads
from dengine._core.raft.members cimport Members
from dengine._core.raft.raft cimport Raft
from dengine._core.snapshot.checkpoint cimport Checkpoint
from dengine._core.snapshot.transfer cimport Transfer
from dengine._core.store.kv cimport KV
from dengine._core.store.published cimport Table
from dengine._core.store.results cimport Results
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.watchers cimport Watchers
from dengine._core.store.writes cimport Writes

cdef enum:
    MAX_WARNINGS = 100          # maximum unread warnings

ctypedef struct Contact:        # a peer's connection state and handshake fields, by slot
    bint up
    uint64_t incarnation
    uint64_t last               # its last index at the handshake; 0: empty log
    uint64_t start              # identifies the run of its data directory; see Hello
    uint64_t nonce              # identifies its process
    uint64_t config             # index of the latest configuration that it claims to be in
    bint knows_this_node        # see Membership.knows
    bint removal_sent           # it has been notified of its removal
    uint64_t number             # incremented for each main connection
    uint64_t bulk_number        # incremented for each bulk connection
    uint64_t bulk_incarnation   # the bulk connection may lead to another directory


cdef class Core:
    cdef const Io *io
    cdef readonly Meta meta
    cdef Log log
    cdef Preallocator prealloc              # the log's preallocation and free space
    cdef readonly MemoryLimit memory
    cdef Worker flusher
    cdef Worker background
    cdef readonly Checkpoint checkpoint
    cdef readonly Transfer transfer
    cdef readonly KV kv
    cdef readonly Raft raft
    cdef Writes writes                      # this process's pending writes
    cdef ReplicatedState state
    cdef Table *table                       # shared with attached processes, or NULL
    cdef Reads reads
    cdef Results results
    cdef readonly Watchers watchers         # local watches
    cdef Members members                    # from the log, or the bootstrap configuration
    cdef readonly bint single_node          # this node is the only member
    cdef Contact contacts[MAX_MEMBERS]
    cdef uint64_t leader_incarnation        # whose append this node accepted last
    cdef list boxes                         # Outbox, by slot
    cdef list links                         # Link or None, by slot
    cdef list bulks                         # bulk connections for snapshots: Link or None, by slot
    cdef list bulk_boxes                    # Outbox, by slot
    cdef readonly object failed             # the exception that stopped the node, or None
    # Why the node cannot serve writes and consistent reads, or None if it can. Requests that can
    # fail over are refused meanwhile. Readiness checks, metrics and the log report it too.
    cdef readonly str unavailable
    cdef public bint lacks_files            # a restart would lose writes, so it accepts no more
    cdef readonly bint is_empty             # it started without data, and has not caught up yet
    # The latest time at which this node was current: it has applied all that a leader had committed
    # by then.
    cdef uint64_t current_us
    cdef uint64_t target                    # the commit index that a leader had at target_us
    cdef uint64_t target_us
    cdef uint32_t live_version              # LIVE_VERSION, unless a test imitates an old cluster
    cdef readonly list warnings             # to be logged, such as truncations at startup

    # Set `unavailable`. Return whether the node has just become unavailable.
    cdef bint update_availability(self, uint64_t now_us) except -1
    cdef bint has_old_version(self) noexcept            # the switch entry is not applied yet
    cdef uint64_t election_us(self) noexcept        # the longest that a normal election takes
    # Return whether a value just read from kv satisfies the policy. If not, submit the read.
    # EVENTUAL: always. LEASE: on a leader with a valid lease that has committed its no-op and
    # applied all committed entries. LINEARIZABLE: likewise, but only in a single-node cluster.
    cdef bint may_read(self, uint8_t policy) noexcept
    # Update `table` after a step, and let attached processes read again unless the node has failed.
    cdef void publish(self, uint64_t now_us) noexcept
    # Return the replicated time as of now, for reporting how long a lease has left.
    cdef uint64_t time_ms(self) noexcept
    # Return the policy for a read over the network. An empty node has no stale data to offer.
    cdef uint8_t remote_policy(self, uint8_t policy) noexcept
    cdef int shortage_status(self) noexcept             # the Status if a write does not fit
    # Return a more specific error message than the default for `status`, or "".
    cdef str error_detail(self, int status)
    cdef int slot_by_id(self, uint64_t node) noexcept           # -1: not found
    # Return whether the slot's main connection leads to the leader that this node followed last.
    # A node of another cluster can have the same id, and take the slot while the leader is away.
    cdef bint is_leader_link(self, int slot) noexcept
    cdef int leader_slot(self) noexcept                         # -1: no connection to a leader
    # Record that later runs of the connected peer's directory start above `number`.
    cdef void remember_start(self, int slot, uint64_t number) noexcept
    # Tell the peer, if it is connected, the same about this node; see hard_state.pxd.
    cdef int send_skip(self, int slot) except -1
