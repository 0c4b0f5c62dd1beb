"""Encodes and loads the leases in a snapshot. See leases.pxd."""
from libc.stdint cimport uint8_t, uint32_t

from dengine._core.base.fields cimport (Reader, Writer, put_bytes, put_u32, put_u64, read_from,
                                        take_bytes, take_u32, take_u64)
from dengine._core.base.interfaces cimport MAX_KEY
from dengine._core.snapshot.items cimport SNAPSHOT_FRAME, SNAPSHOT_FRAME_MAX
from dengine._core.store.leases cimport LEASE_TTL_MAX, deadline_of, id_of, ttl_of
from dengine._core.store.tree cimport tree_next


cdef int64_t leases_encode(char *to, PinnedLeases leases) noexcept nogil:
    cdef Writer w
    w.at = <uint8_t *>to
    w.end = w.at + SNAPSHOT_FRAME_MAX
    w.bad = False
    while leases.next != NULL and w.at - <uint8_t *>to < SNAPSHOT_FRAME:
        put_u64(&w, id_of(leases.next))
        put_u64(&w, ttl_of(leases.next))
        put_u64(&w, deadline_of(leases.next))
        put_u32(&w, leases.next.value_size)
        put_bytes(&w, leases.next.data + leases.next.key_size, leases.next.value_size)
        leases.next = tree_next(&leases.at)
    return -1 if w.bad else w.at - <uint8_t *>to


cdef int64_t leases_load(const char *p, size_t n, uint64_t *last, Leases into) except -2:
    cdef Reader r
    cdef uint64_t id, ttl, deadline
    cdef uint32_t size
    cdef const char *key
    cdef int64_t single = 0
    read_from(&r, p, n)
    while r.at != r.end:
        id = take_u64(&r)
        ttl = take_u64(&r)
        deadline = take_u64(&r)
        size = take_u32(&r)
        key = take_bytes(&r, size)
        if r.bad or id <= last[0] or not 0 < ttl <= LEASE_TTL_MAX or size > MAX_KEY:
            return -1
        last[0] = id
        if size != 0:
            single += 1
        if into is not None:
            into.add(id, ttl, deadline, key, size)
    return single
