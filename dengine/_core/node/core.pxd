# The parts of one node, and what several of them share: who is a member, and who is connected.
#
# Core decides nothing but whether a read may be answered at once. What is done with the parts is
# decided by requests, membership and snapshots, each with a state of its own, and by the turn,
# which drives them all.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, Io
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.log cimport Log
from dengine._core.disk.preallocation cimport Preallocator
from dengine._core.disk.worker cimport Worker
from dengine._core.node.reads cimport Reads
from dengine._core.raft.members cimport Members
from dengine._core.raft.raft cimport Raft
from dengine._core.snapshot.checkpoint cimport Checkpoint
from dengine._core.snapshot.transfer cimport Transfer
from dengine._core.store.kv cimport KV
from dengine._core.store.machine cimport Machine
from dengine._core.store.results cimport Results
from dengine._core.store.watchers cimport Watchers
from dengine._core.store.writes cimport Writes

ctypedef struct Contact:        # another node, as its connection and its hello show it; by slot
    bint up
    uint64_t incarnation        # as its hello said
    uint64_t last               # its last index then: 0, an empty log
    uint64_t start              # of its directory, as its hello said, and by which process
    uint64_t nonce
    uint64_t config             # index of the newest configuration that names it, by its word
    uint64_t level              # the highest that its program knows, as its hello said
    bint dismissed              # it was told that it is no member
    uint64_t number             # grows with each connection
    uint64_t bulk_number        # grows with each second connection


cdef class Core:
    cdef const Io *io
    cdef readonly Meta meta
    cdef Log log
    cdef Preallocator prealloc                      # of the log: the room on its disk
    cdef Worker flusher
    cdef Worker background
    cdef readonly Checkpoint checkpoint
    cdef readonly Transfer transfer
    cdef readonly KV kv
    cdef readonly Raft raft
    cdef Writes writes                      # of this process
    cdef Machine machine
    cdef Reads reads
    cdef Results results
    cdef readonly Watchers watchers                 # of this node
    cdef Members members                    # as the log has them, or as the cluster will be formed
    cdef readonly bint alone                # this node is the only member
    cdef Contact contacts[MAX_MEMBERS]
    cdef list boxes                         # Outbox, by slot
    cdef list links                         # Link or None, by slot
    cdef list bulks                         # second connections, for snapshots: the same
    cdef list bulk_boxes                    # Outbox, by slot
    cdef readonly object failed             # the exception that stopped the node; None
    cdef str lacking                        # why an operation was last refused with NOT_UPGRADED
    # Of a follower whose disk is full: the leader's commit index, since when that has stood still
    # below the end of its log, and the bytes of the entries that were left out last.
    cdef uint64_t stalled_commit
    cdef uint64_t stalled_us
    cdef size_t left_out
    cdef readonly list notes                # for who reads the log: what was cut and why, say

    # May a value that was just copied from kv be given out under this policy? EVENTUAL: always.
    # LEASE: this node leads, its no-op is committed, all that is committed is applied and the
    # lease holds now. LINEARIZABLE: only with one voter. False: submit the read.
    cdef bint may_read(self, uint8_t policy) noexcept
    # What happened, where a waiter's Status does not say it exactly; else "".
    cdef str words(self, int status)
    cdef int slot_by_id(self, uint64_t node) noexcept           # -1: it has none
