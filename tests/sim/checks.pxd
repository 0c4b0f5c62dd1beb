# The invariants that must hold after every step of every node. They are checked against the nodes'
# state and the bytes on their disks; a node's own claim to have written or synced is not trusted.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport Members
from dengine._core.raft.quorum cimport Config
from tests.sim.disk_tracker cimport DiskTracker
from tests.sim.maps cimport Map, Words


cdef class Checks(DiskTracker):
    cdef readonly list configs              # (index, members) of committed configurations
    cdef Words committed_in                 # by index - 1: the term of the committing leader
    cdef Words committed_us                 # by index - 1: the time of the commit
    # (index, payload) of committed commands; the payload of a revision jump is a number
    cdef readonly list commands
    cdef uint64_t switched_at               # index of the first committed version switch, or 0
    cdef const uint64_t *now_us
    cdef uint64_t max_unflushed_us
    cdef Words digests                      # state digest by applied index; 0: not applied yet
    cdef Map chain                          # index << 24 | term -> term << 32 | crc
    cdef Map leaders                        # term -> node + 1
    cdef Map sent_votes                     # term << 16 | directory -> the vote that it sent
    cdef Map noops                          # term -> index of its no-op
    cdef uint64_t commit[MAX_MEMBERS]       # since the node's last start
    cdef uint64_t applied[MAX_MEMBERS]      # since the node's last start
    cdef Members members_of[MAX_MEMBERS]    # each node's view after its last step
    cdef Config config_of[MAX_MEMBERS]
    cdef uint64_t config_index[MAX_MEMBERS]
    cdef uint64_t led[MAX_MEMBERS]          # the term that it leads; 0: none
    cdef readonly uint64_t elections
    cdef readonly uint64_t by_all           # elections that needed every voter (some recovering)
    cdef readonly uint64_t lost_writes      # MemFirst: committed entries that no disk kept
    cdef readonly uint64_t cuts

    cdef int on_boot(self, int node, Driver driver) except -1
    cdef int on_exit(self, int node, Driver driver, bint power) except -1  # files still open
    cdef int after_step(self, int node, Driver driver) except -1
    cdef int on_send(self, int node, Driver driver, int to, const char *data, size_t n) except -1

    cdef bint may_be_ahead(self, Driver driver) noexcept
    cdef int check_log(self, int node, Driver driver) except -1
    cdef int check_leader(self, int node, Driver driver) except -1
    cdef int check_completeness(self, int node) except -1
    cdef int accept_loss(self, int node, size_t n) except -1
    cdef int check_commit(self, int node, Driver driver) except -1
    cdef int note_command(self, Driver driver, uint64_t index) except -1
    cdef int check_sent_frame(self, int node, Driver driver, int to, const char *at, size_t n,
                              size_t *used) except -1
