# Cluster configurations: their encoding, and the steps of a membership change.
#
# Configuration (payload of an ENTRY_CONFIG, little-endian): u16 version (1), u16 members,
# u32 min_timeout_ms, then for each member in ascending order of id:
#    u64 id, u64 incarnation (0: adopt the first data directory that connects), u8 flags (1: voter,
#    2: outgoing voter, 4: learner, 8: learner awaiting promotion), u16 length + address
#
# A slot is a member's index into the node's per-member arrays. It is stable for as long as the
# member stays in the cluster, and it is local: different nodes may assign different slots.
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS

cdef enum:
    VOTER = 1
    VOTER_OLD = 2
    LEARNER = 4
    PROMOTING = 8

cdef enum:
    # Local id for a member that has this node's id but a different incarnation.
    OTHER_SELF = 0xFFFFFFFFFFFFFFFF

ctypedef struct Members:
    uint32_t min_timeout_ms
    uint16_t count                      # all used slots are below this
    uint64_t id[MAX_MEMBERS]            # by slot; 0: free
    uint64_t incarnation[MAX_MEMBERS]
    uint8_t flags[MAX_MEMBERS]          # 0: not a member (this node, or a connected peer)
    uint16_t address_size[MAX_MEMBERS]
    char address[MAX_MEMBERS][256]

cdef class ConfigEntry:
    # An encoded configuration, from the log or from a snapshot.
    cdef uint64_t index         # of its entry in the log
    cdef bytes payload

cdef bytes encode_members(const Members *m)
cdef int members_decode(const char *p, size_t n, Members *out) noexcept nogil
# Set one slot of `m`. Raise ValueError if the slot or the address is out of range.
cdef int fill_member(Members *m, int slot, uint64_t node, uint64_t incarnation, uint8_t flags,
                     bytes address) except -1
cdef inline int slot_in(const Members *m, uint64_t node) noexcept nogil:    # -1: not found
    return index_of(m.id, m.count, node)

cdef inline int index_of(const uint64_t *ids, int count, uint64_t node) noexcept nogil:
    cdef int i
    for i in range(count):
        if ids[i] == node:
            return i
    return -1

# Return the local id of member i: OTHER_SELF if it has this node's id but another incarnation.
cdef uint64_t local_id(const Members *m, int i, uint64_t own, uint64_t incarnation) noexcept
# Allocate a slot for a node that is not in `m`. Raise InvariantError if none is free.
cdef int allocate_slot(Members *m, uint64_t node, uint64_t incarnation) except -1
# Replace `now` with `next`. Remaining members, removed members and this node keep their slots.
# Return a bit mask of the slots whose node or incarnation changed.
cdef int64_t assign_slots(Members *now, const Members *next, uint64_t own,
                          uint64_t incarnation) except -1

# ---------------------------------------------- membership change steps (dissertation, chapter 4)
cdef bint is_sole_voter(const Members *m, uint64_t node, uint64_t incarnation) noexcept
cdef bint is_joint(const Members *m) noexcept
cdef bint is_changing(const Members *m) noexcept            # the leader has further steps to take
cdef int make_voter(Members *m, int slot) except -1         # promote through a joint config
cdef int remove_member(Members *m, int slot) except -1      # joint config, except for a learner
# Remove the member, then re-add its id for an empty data directory. A voter is promoted again.
cdef int replace_member(Members *m, int slot) except -1
cdef int leave_joint(Members *m) except -1                  # leave the joint configuration
