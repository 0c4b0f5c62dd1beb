"""The sessions of all nodes, which ensure that each write is applied once. See sessions.pxd."""
cimport cython
from libc.stdlib cimport calloc, free
from libc.string cimport memset

from dengine._core.raft.members cimport members_decode, slot_in

from dengine.errors import InvariantError


@cython.final
cdef class Sessions:
    def __dealloc__(self):
        cdef uint64_t i
        for i in range(<uint64_t>MAX_MEMBERS):
            free(self.table[i].results)

    cdef int reconfigure(self, const char *payload, size_t n) except -1:
        cdef Session ended
        cdef int i = 0
        memset(&self.members, 0, sizeof(self.members))
        if members_decode(payload, n, &self.members):
            raise InvariantError("a log entry contains a membership that this version cannot read")
        while i < self.count:
            if self.is_member(self.table[i].node, self.table[i].incarnation):
                i += 1
                continue
            # The ended session moves behind the live ones, so that the next one can reuse its ring.
            ended = self.table[i]
            self.count -= 1
            self.table[i] = self.table[self.count]
            self.table[self.count] = ended
        return 0

    cdef bint is_member(self, uint64_t node, uint64_t incarnation) noexcept:
        cdef int slot = slot_in(&self.members, node)
        return slot >= 0 and self.members.incarnation[slot] == incarnation

    cdef const Session *find(self, uint64_t id) noexcept:
        cdef int i
        for i in range(self.count):
            if self.table[i].id == id:
                return &self.table[i]
        return NULL

    cdef const Session *register(self, const Command *c, uint64_t index) except? NULL:
        cdef Session *r = NULL
        cdef int i
        if not self.is_member(c.node, c.incarnation):
            # The node was removed from the cluster after it sent the registration.
            return NULL
        for i in range(self.count):
            if self.table[i].node == c.node:
                r = &self.table[i]
        if r == NULL:
            r = self.add()
            r.nonce = r.incarnation = 0         # clear the previous owner
        if r.node == c.node and r.nonce == c.nonce and r.incarnation == c.incarnation:
            return NULL                         # duplicate registration
        r.node = c.node
        r.incarnation = c.incarnation
        r.nonce = c.nonce
        r.id = index
        r.floor = 1
        memset(r.results, 0, PENDING * sizeof(WriteResult))
        return r

    cdef Session *add(self) except NULL:
        cdef Session *r = &self.table[self.count]
        if self.count == MAX_MEMBERS:
            raise InvariantError("more sessions than cluster members")
        if r.results == NULL:
            r.results = <WriteResult *>calloc(PENDING, sizeof(WriteResult))
        if r.results == NULL:
            raise MemoryError
        self.count += 1
        return r

    cdef WriteResult *admit(self, const Command *c) noexcept:
        cdef Session *r
        cdef WriteResult *a
        cdef int i
        for i in range(self.count):
            r = &self.table[i]
            if r.id == c.session:
                if c.floor > r.floor:
                    r.floor = c.floor
                a = &r.results[c.sequence % PENDING]
                if a.sequence == c.sequence or c.sequence < r.floor:
                    return NULL
                a.sequence = c.sequence
                return a
        return NULL
