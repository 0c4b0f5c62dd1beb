"""Cluster configurations and membership changes (Ongaro's dissertation, chapter 4).

This module only computes configurations. It does not depend on the log or on Raft roles.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcpy

from dengine._core.base.fields cimport (NEWER_FORMAT, Reader, Writer, put_bytes, put_u16, put_u32,
                                        put_u64, put_u8, read_from, take_bytes, take_u16, take_u32,
                                        take_u64, take_u8)

from dengine.errors import InvariantError

cdef enum:
    CONFIG_VERSION = 1
    MEMBER_BYTES = 19           # encoded size, excluding the address


# --------------------------------------------------------------------------------------- encoding
@cython.final
cdef class ConfigEntry:
    def __cinit__(self, uint64_t index, bytes payload not None):
        self.index = index
        self.payload = payload


cdef bytes encode_members(const Members *m):
    cdef size_t n = 8
    cdef int i, members = 0
    cdef Writer w
    cdef bytes out
    for i in range(m.count):
        if m.flags[i]:
            n += MEMBER_BYTES + m.address_size[i]
            members += 1
    out = PyBytes_FromStringAndSize(NULL, n)
    w.at = <uint8_t *>PyBytes_AS_STRING(out)
    w.end = w.at + n
    w.bad = False
    put_u16(&w, CONFIG_VERSION)
    put_u16(&w, <uint16_t>members)
    put_u32(&w, m.min_timeout_ms)
    i = next_member(m, 0)
    while i >= 0:
        put_u64(&w, m.id[i])
        put_u64(&w, m.incarnation[i])
        put_u8(&w, m.flags[i])
        put_u16(&w, m.address_size[i])
        put_bytes(&w, m.address[i], m.address_size[i])
        i = next_member(m, m.id[i])
    return out


cdef int next_member(const Members *m, uint64_t above) noexcept nogil:
    """Return the slot of the member with the lowest id greater than `above`, or -1."""
    cdef int i, best = -1
    for i in range(m.count):
        if m.flags[i] and m.id[i] > above and (best < 0 or m.id[i] < m.id[best]):
            best = i
    return best


cdef int members_decode(const char *p, size_t n, Members *out) noexcept nogil:
    cdef Reader r
    cdef const char *address
    cdef int i
    read_from(&r, p, n)
    if take_u16(&r) != CONFIG_VERSION:
        return NEWER_FORMAT
    out.count = take_u16(&r)
    out.min_timeout_ms = take_u32(&r)
    if r.bad or out.count == 0 or out.count > MAX_MEMBERS:
        return -1
    for i in range(out.count):
        out.id[i] = take_u64(&r)
        out.incarnation[i] = take_u64(&r)
        out.flags[i] = take_u8(&r)
        out.address_size[i] = take_u16(&r)
        if out.address_size[i] > 255:
            return -1
        address = take_bytes(&r, out.address_size[i])
        if r.bad or out.id[i] == 0 or (i and out.id[i] <= out.id[i - 1]):
            return -1
        if not are_valid_flags(out.flags[i]):
            return NEWER_FORMAT
        memcpy(out.address[i], address, out.address_size[i])
    return 0 if r.at == r.end else -1


cdef inline bint are_valid_flags(uint8_t flags) noexcept nogil:
    """Return whether the flags are a valid combination. A learner may be an outgoing voter."""
    if flags & PROMOTING and not flags & LEARNER:
        return False
    flags &= ~PROMOTING
    return flags in (VOTER, VOTER_OLD, VOTER | VOTER_OLD, LEARNER, LEARNER | VOTER_OLD)


cdef int fill_member(Members *m, int slot, uint64_t node, uint64_t incarnation, uint8_t flags,
                     bytes address) except -1:
    if not 0 <= slot < MAX_MEMBERS or PyBytes_GET_SIZE(address) > 255:
        raise ValueError("too many members, or an address longer than 255 bytes")
    m.id[slot] = node
    m.incarnation[slot] = incarnation
    m.flags[slot] = flags
    m.address_size[slot] = <uint16_t>PyBytes_GET_SIZE(address)
    memcpy(m.address[slot], PyBytes_AS_STRING(address), m.address_size[slot])
    return 0


# ------------------------------------------------------------------------------------------ slots
cdef int allocate_slot(Members *m, uint64_t node, uint64_t incarnation) except -1:
    cdef int slot = slot_in(m, 0)
    if slot < 0:
        slot = m.count
        if slot == MAX_MEMBERS:
            raise InvariantError(f"no slot for node {node}: all {MAX_MEMBERS} are in use")
        m.count += 1
    return fill_member(m, slot, node, incarnation, 0, b"") or slot


cdef int64_t assign_slots(Members *now, const Members *next, uint64_t own,
                          uint64_t incarnation) except -1:
    cdef Members before = now[0]
    cdef uint32_t changed = 0
    cdef uint64_t node
    cdef int i, slot
    for i in range(now.count):
        now.flags[i] = 0
    if slot_in(now, own) < 0:
        allocate_slot(now, own, incarnation)
    # Existing members are placed first, so that they keep their slots.
    for i in range(next.count):
        slot = slot_in(now, local_id(next, i, own, incarnation))
        if slot >= 0:
            copy_member(now, slot, next, i)
    slot = slot_in(now, OTHER_SELF)
    if slot >= 0 and now.flags[slot] == 0:
        now.id[slot] = 0
    for i in range(next.count):
        node = local_id(next, i, own, incarnation)
        if slot_in(now, node) < 0:
            copy_member(now, allocate_slot(now, node, 0), next, i)
    while now.count and now.id[now.count - 1] == 0:
        now.count -= 1
    now.min_timeout_ms = next.min_timeout_ms
    for i in range(MAX_MEMBERS):
        if (id_at(now, i) != id_at(&before, i)
                or (id_at(now, i) and now.incarnation[i] != before.incarnation[i])):
            changed |= <uint32_t>1 << i
    return changed


cdef uint64_t id_at(const Members *m, int slot) noexcept:
    return m.id[slot] if slot < m.count else 0


cdef uint64_t local_id(const Members *m, int i, uint64_t own, uint64_t incarnation) noexcept:
    return OTHER_SELF if m.id[i] == own and m.incarnation[i] != incarnation else m.id[i]


cdef int copy_member(Members *to, int slot, const Members *m, int i) except -1:
    to.incarnation[slot] = m.incarnation[i]
    to.flags[slot] = m.flags[i]
    to.address_size[slot] = m.address_size[i]
    memcpy(to.address[slot], m.address[i], m.address_size[i])
    return 0


# ---------------------------------------------------------------------------------------- changes
cdef bint is_sole_voter(const Members *m, uint64_t node, uint64_t incarnation) noexcept:
    cdef int i
    for i in range(m.count):
        if m.flags[i] & (VOTER | VOTER_OLD) and (
                m.id[i] != node or m.incarnation[i] != incarnation):
            return False
    return True


cdef bint is_joint(const Members *m) noexcept:
    cdef int i
    for i in range(m.count):
        if m.flags[i] & VOTER_OLD:
            return True
    return False


cdef bint is_changing(const Members *m) noexcept:
    cdef int i
    for i in range(m.count):
        if m.flags[i] & (VOTER_OLD | PROMOTING) or (m.flags[i] and m.incarnation[i] == 0):
            return True
    return False


cdef int enter_joint(Members *m, int slot, uint8_t flags) except -1:
    """Enter a joint configuration whose halves differ only in `slot` (dissertation 4.3)."""
    cdef int i
    if is_joint(m):
        raise InvariantError("cannot change voters during a joint configuration")
    for i in range(m.count):
        if m.flags[i] & VOTER:
            m.flags[i] |= VOTER_OLD
    m.flags[slot] = flags
    return 0


cdef int make_voter(Members *m, int slot) except -1:
    return enter_joint(m, slot, VOTER)


cdef int remove_member(Members *m, int slot) except -1:
    if m.flags[slot] & LEARNER:
        m.flags[slot] = 0
        return 0
    return enter_joint(m, slot, VOTER_OLD)


cdef int replace_member(Members *m, int slot) except -1:
    if m.flags[slot] & LEARNER:
        m.incarnation[slot] = 0
        return 0
    return enter_joint(m, slot, VOTER_OLD | LEARNER | PROMOTING)


cdef int leave_joint(Members *m) except -1:
    cdef int i
    for i in range(m.count):
        if m.flags[i] & VOTER_OLD and m.flags[i] & LEARNER:
            # This member is being replaced, so its data directory is gone. Incarnation 0 lets an
            # empty directory take its place.
            m.incarnation[i] = 0
        m.flags[i] &= ~VOTER_OLD
    return 0
