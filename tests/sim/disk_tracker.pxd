# Tracks which entries each node stores, from the bytes on the simulated disks. A node's own claim
# to have written or synced is not trusted.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.disk.hard_state cimport MetaSlot
from dengine._core.disk.log cimport Log
from dengine._core.disk.record cimport Record
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport Members
from dengine._core.raft.quorum cimport Config
from tests.sim.maps cimport Map, Words
from tests.sim.memfs cimport State


cdef enum:
    DIRECTORIES = 64                        # data directories over a whole run; the last means none


# Return an entry, or its checksum, from the log's tail or the page cache. These bypass the node's
# Io, so they cannot hit an injected fault or change what the node keeps in memory.
cdef const Record *entry_of(Log log, uint64_t index) except NULL
cdef bint needs_switch(const char *p, size_t n) noexcept        # cluster version 1 lacks it
cdef uint32_t crc_of(Log log, uint64_t index) except? 0xFFFFFFFF


cdef class DiskTracker:
    cdef readonly int nodes
    cdef int directory_count
    cdef int directory[MAX_MEMBERS]         # by node: number of its directory
    cdef dict owners                        # incarnation -> that number
    cdef readonly dict members              # committed: incarnation -> id
    cdef bint mem_first
    cdef State *disks[MAX_MEMBERS]
    cdef list meta_paths
    cdef list drivers                       # None: dead
    cdef Words logs[DIRECTORIES]            # by directory: its entries, each as term << 32 | crc
    cdef Words committed                    # by index - 1, in the same encoding
    cdef Map votes                          # term << 16 | directory -> durably stored vote
    cdef Map full_votes                     # the same, for nodes that were not recovering
    cdef Words lost[DIRECTORIES]            # (index, entry) pairs that the directory lost
    cdef Words corrupted[DIRECTORIES]       # (index, entry) pairs that were synced, then damaged
    cdef uint64_t cached[DIRECTORIES]       # last index seen in the page cache
    cdef uint64_t synced[DIRECTORIES]       # last index seen in stable storage
    cdef uint64_t term[DIRECTORIES]         # in stable storage
    cdef uint64_t vote[DIRECTORIES]

    cdef int on_cache_lost(self, int node) except -1                # the node must be dead
    cdef int damaged(self, int node, uint64_t index) except -1      # dead; from this entry on
    cdef int replace_directory(self, int node) except -1
    cdef int register(self, int node, uint64_t incarnation) except -1
    cdef bint is_member(self, uint64_t incarnation) except? False
    cdef bint anything_lost(self) except -1
    cdef int restore_directory(self, int node, uint64_t incarnation) except -1
    cdef uint64_t directory_of(self, const Members *m, int slot) except? 0
    cdef bint quorum_holds(self, const Members *m, const Config *c, uint64_t index, uint64_t entry,
                           bint stable) except -1
    cdef int on_rejoin(self, int node, uint64_t term) except -1  # it lost its hard state
    cdef int on_meta_synced(self, int node) except -1  # a slot may have become durable
    cdef int check_meta_copies(self, int node, bint broken) except -1  # no save is in progress
    cdef int record_loss(self, int node, uint64_t after) except -1
    cdef bint contains(self, const Words *w, uint64_t index, uint64_t entry) noexcept
    cdef uint64_t first_lost_commit(self, int node) noexcept
    cdef bint has_snapshot(self, int node, uint64_t index) except -1
    cdef bint is_stored(self, int node, Driver driver, uint64_t index, bint stable) noexcept
    cdef int scan_disk(self, int node, Driver driver) except -1
    cdef int check_snapshot(self, int node, Driver driver) except -1
