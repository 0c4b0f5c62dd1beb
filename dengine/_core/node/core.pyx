"""The components of one node. See core.pxd."""
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport EVENTUAL, LEASE, NOT_UPGRADED, UNKNOWN, unlikely
from dengine._core.raft.members cimport slot_in
from dengine._core.raft.wire cimport Outbox


cdef class Core:
    def __cinit__(self):
        self.memory = MemoryLimit()
        self.reads = Reads()
        self.results = Results()
        self.watchers = Watchers()
        self.boxes = [Outbox() for _ in range(MAX_MEMBERS)]
        self.links = [None] * MAX_MEMBERS
        self.bulks = [None] * MAX_MEMBERS
        self.bulk_boxes = [Outbox() for _ in range(MAX_MEMBERS)]
        self.upgrade_error = ""
        memset(self.contacts, 0, sizeof(self.contacts))
        memset(&self.members, 0, sizeof(self.members))

    cdef bint may_read(self, uint8_t policy) noexcept:
        if unlikely(self.failed is not None):
            return False
        if policy >= EVENTUAL:
            return policy == EVENTUAL           # a lease renewal needs a log entry
        if policy != LEASE and not self.alone:
            return False
        if self.machine.applied < self.raft.commit:
            return False
        return self.raft.has_valid_lease(self.io.now_us(self.io.ctx))

    cdef str error_detail(self, int status):
        if status == UNKNOWN and self.prealloc is not None and self.prealloc.full:
            return "the disk filled up before the write was confirmed"
        return self.upgrade_error if status == NOT_UPGRADED else ""

    cdef int slot_by_id(self, uint64_t node) noexcept:
        return slot_in(&self.members, node)
