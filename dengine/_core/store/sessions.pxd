# Registered sessions and the results of their applied writes. This is replicated state.
#
# Each node process registers one session: (node, incarnation, nonce). Its writes carry (session,
# sequence, floor). Pending writes are resent to each new leader and after each reconnect, and
# the stored results make the duplicates no-ops (Ongaro's dissertation, 6.3). A single-node cluster
# uses session 0, which is never registered.
cimport cython
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.raft.members cimport Members
from dengine._core.store.command cimport Command

cdef enum:
    PENDING = 4096              # maximum writes in flight per node; size of a session's ring

ctypedef struct WriteResult:
    uint64_t sequence           # 0: unused
    uint64_t revision
    uint64_t number             # as in Outcome
    uint8_t status

ctypedef struct Session:
    uint64_t node
    uint64_t incarnation
    uint64_t nonce
    uint64_t id                 # index of the entry that registered it
    uint64_t floor              # no write with a lower sequence is still awaited
    WriteResult *results        # ring of PENDING results, indexed by sequence


@cython.final
cdef class Sessions:
    cdef Session table[MAX_MEMBERS]         # the newest session of each node
    cdef int count
    cdef Members members                    # only members may have a session

    # Return the new session, or NULL if it already exists or its node is no longer a member.
    cdef const Session *register(self, const Command *c, uint64_t index) except? NULL
    # Apply a membership change, which ends the sessions of removed nodes.
    cdef int reconfigure(self, const char *payload, size_t n) except -1
    cdef const Session *find(self, uint64_t id) noexcept    # NULL if it has ended
    # Return the result slot of a write that should be applied. Return NULL if it was already
    # applied, is no longer awaited, or its session has ended.
    cdef WriteResult *admit(self, const Command *c) noexcept
    cdef Session *add(self) except NULL                     # appends a table entry
    cdef bint is_member(self, uint64_t node, uint64_t incarnation) noexcept
