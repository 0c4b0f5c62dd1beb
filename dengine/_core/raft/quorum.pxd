# Quorum calculations. Commits, elections, reads and the leader lease all use the latest
# configuration in the log. A joint configuration needs a majority of both halves.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.raft.members cimport Members

ctypedef struct Config:
    int count                           # all used slots are below this
    uint64_t id[MAX_MEMBERS]            # by slot (see members.pxd); 0: free
    uint32_t voters                     # bit per slot
    uint32_t outgoing                   # outgoing voters of a joint configuration, or 0

cdef void config_from(Config *to, const Members *m) noexcept nogil
cdef int slot_of(const Config *c, uint64_t node) noexcept nogil             # -1: not a member
cdef bint is_voter(const Config *c, uint64_t node) noexcept nogil           # in either half
cdef bint stays_voter(const Config *c, uint64_t node) noexcept nogil        # in the incoming half
cdef int voters_below(const Config *c, uint64_t node) noexcept nogil        # rank by id
cdef bint sole_voter(const Config *c, uint64_t node) noexcept nogil
# Return the highest x such that value[slot] >= x holds for a quorum.
cdef uint64_t quorum_value(const Config *c, const uint64_t *value) noexcept nogil
cdef bint quorum_has(const Config *c, uint32_t slots) noexcept nogil
cdef bint all_have(const Config *c, uint32_t slots) noexcept nogil


# A set of members is a mask with a bit per slot.
cdef inline uint32_t slot_bit(int slot) noexcept nogil:
    return <uint32_t>1 << slot


cdef inline bint has_slot(uint32_t slots, int slot) noexcept nogil:
    return slots >> slot & 1
