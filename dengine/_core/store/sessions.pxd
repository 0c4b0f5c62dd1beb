# Which sessions the cluster knows, and which of their writes were applied: replicated state.
#
# A node process registers one session: (node, incarnation, nonce). Its writes carry (session,
# sequence, floor). What was not answered is sent again to each new leader, and over each new
# connection to one: the results of each session let the second copy change nothing (Ongaro's
# dissertation, 6.3). The session 0 is that of a node alone, and nothing is registered for it.
cimport cython
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.raft.members cimport Members
from dengine._core.store.command cimport Command

cdef enum:
    PENDING = 4096              # writes of one node in flight: the ring of its session

ctypedef struct Applied:        # the result of a write
    uint64_t sequence           # 0: none
    uint64_t revision
    uint64_t number             # as in Outcome
    uint8_t status

ctypedef struct Registered:
    uint64_t node
    uint64_t incarnation
    uint64_t nonce
    uint64_t id                 # index of its first entry
    uint64_t floor              # nobody waits for a sequence below it
    Applied *results            # a ring of PENDING by sequence


@cython.final
cdef class Sessions:
    cdef Registered table[MAX_MEMBERS]      # the newest session of each node
    cdef int count
    cdef Members members                    # who may have one

    # The session that begins; NULL: it was known, or its node is no member any more.
    cdef const Registered *register(self, const Command *c, uint64_t index) except? NULL
    cdef int reconfigure(self, const char *payload, size_t n) except -1     # others' sessions end
    cdef const Registered *find(self, uint64_t id) noexcept     # NULL: it has ended
    # Where the result of a write goes that is to be applied; NULL: it was, nobody waits for it, or
    # its session has ended.
    cdef Applied *admit(self, const Command *c) noexcept
    cdef Registered *add(self) except NULL                      # to the table
    cdef bint is_member(self, uint64_t node, uint64_t incarnation) noexcept
