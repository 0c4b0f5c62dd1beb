"""Quorums of simple and joint configurations (Ongaro's dissertation, 4.3)."""
from libc.string cimport memset

from dengine._core.raft.members cimport VOTER, VOTER_OLD, index_of

cdef extern from * nogil:
    int popcount "__builtin_popcount"(unsigned int)


cdef void config_from(Config *to, const Members *m) noexcept nogil:
    cdef int i
    memset(to, 0, sizeof(Config))
    to.count = m.count
    for i in range(m.count):
        to.id[i] = m.id[i]
        if m.flags[i] & VOTER:
            to.voters |= slot_bit(i)
        if m.flags[i] & VOTER_OLD:
            to.outgoing |= slot_bit(i)


cdef int slot_of(const Config *c, uint64_t node) noexcept nogil:
    return index_of(c.id, c.count, node)


cdef bint is_voter(const Config *c, uint64_t node) noexcept nogil:
    cdef int slot = slot_of(c, node)
    return slot >= 0 and has_slot(c.voters | c.outgoing, slot)


cdef bint stays_voter(const Config *c, uint64_t node) noexcept nogil:
    cdef int slot = slot_of(c, node)
    return slot >= 0 and has_slot(c.voters, slot)


cdef int voters_below(const Config *c, uint64_t node) noexcept nogil:
    cdef int i, n = 0
    for i in range(c.count):
        if c.id[i] < node and has_slot(c.voters | c.outgoing, i):
            n += 1
    return n


cdef bint sole_voter(const Config *c, uint64_t node) noexcept nogil:
    cdef int slot = slot_of(c, node)
    # In a joint configuration, the outgoing voters still have a say.
    return slot >= 0 and c.outgoing == 0 and c.voters == slot_bit(slot)


cdef uint64_t half_value(uint32_t half, int count, const uint64_t *value) noexcept nogil:
    """Return the largest value that a majority of the slots in `half` has reached."""
    cdef uint64_t sorted[MAX_MEMBERS]
    cdef int n = 0, i, j
    # Fast paths: a single node, and three nodes, of which a majority has reached the median.
    if half == 1:
        return value[0]
    if half == 0b111:
        return max(min(value[0], value[1]), min(max(value[0], value[1]), value[2]))
    # Sort the values in descending order. The first n // 2 + 1 of them are then a majority.
    for i in range(count):
        if has_slot(half, i):
            j = n
            while j > 0 and sorted[j - 1] < value[i]:
                sorted[j] = sorted[j - 1]
                j -= 1
            sorted[j] = value[i]
            n += 1
    return sorted[n // 2] if n else 0


cdef uint64_t quorum_value(const Config *c, const uint64_t *value) noexcept nogil:
    cdef uint64_t new = half_value(c.voters, c.count, value)
    if c.outgoing == 0:
        return new
    cdef uint64_t old = half_value(c.outgoing, c.count, value)
    # A joint configuration needs a majority of each half. Otherwise the old and the new voters
    # could each decide on their own, and elect two leaders or commit different entries.
    return new if new < old else old


cdef bint quorum_has(const Config *c, uint32_t slots) noexcept nogil:
    if 2 * popcount(c.voters & slots) <= popcount(c.voters):
        return False
    return c.outgoing == 0 or 2 * popcount(c.outgoing & slots) > popcount(c.outgoing)


cdef bint all_have(const Config *c, uint32_t slots) noexcept nogil:
    cdef uint32_t all = c.voters | c.outgoing
    return all != 0 and (all & slots) == all
