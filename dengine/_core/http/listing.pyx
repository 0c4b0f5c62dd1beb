"""Encodes the items of a range as JSON, a batch per call."""
cimport cython
from libc.stdint cimport uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport free

from dengine._core.base.interfaces cimport Item
from dengine._core.http.response cimport Out, pop_since, put, put_field, put_item, put_number
from dengine._core.node.driver cimport Driver
from dengine._core.store.leases cimport PinnedLeases, deadline_of, id_of, is_lock_key
from dengine._core.store.scan cimport KEYS, Scan
from dengine._core.store.tree cimport Cursor, Node, tree_drop, tree_seek

from dengine.errors import InvariantError

cdef extern from "system.h":
    uint64_t htobe64(uint64_t x) noexcept nogil

cdef uint64_t MAX_TTL_MS = 3_100_000_000_000    # that a put accepts; a lease of etcd may be longer


def page(Scan scan not None, size_t max_items, size_t max_bytes, uint64_t revision) -> bytes:
    """Encode the next items as the response to GET /kv."""
    cdef Out out = Out(NULL, 0, 0)
    try:
        put(&out, b'{"items":[', 10)
        put_items(&out, scan, max_items, out.size + max_bytes, False, None)
        put(&out, b'],"revision":', 13)
        put_number(&out, revision)
        if (rest := scan.bound()) is None:
            put(&out, b',"next":null', 12)
        else:
            put_field(&out, b',"next', <bytes>rest, len(rest))
        put(&out, b"}", 1)
        return pop_since(&out, 0)
    finally:
        free(out.data)


def lines(Scan scan not None, size_t max_items, size_t max_bytes, Export export=None) -> bytes:
    """Encode the next items as JSON objects, one per line."""
    cdef Out out = Out(NULL, 0, 0)
    try:
        put_items(&out, scan, max_items, max_bytes, True, export)
        return pop_since(&out, 0)
    finally:
        free(out.data)


cdef int put_items(Out *out, Scan scan, size_t max_items, size_t max_bytes, bint as_lines,
                   Export export) except -1:
    """Stop after `max_items`, or after the item that brings `out` to `max_bytes`."""
    cdef const Item *item
    cdef size_t start = out.size
    while max_items > 0 and out.size < max_bytes:
        item = scan.step()
        if item == NULL:
            break
        if export is not None and is_lock_key(item.data, item.key_size, item.lease):
            continue
        if out.size > start and not as_lines:
            put(out, b",", 1)
        if export is None:
            put_item(out, item, scan.part != KEYS)
        else:
            export.encode(out, item)
        if as_lines:
            put(out, b"\n", 1)
        max_items -= 1
    return 0


@cython.final
cdef class Export:
    """Makes `lines` skip the keys of locks, and encode the others as bodies of POST /kv.

    Create it together with the scan's pin. It pins the leases, since a later write to a key ends
    the lease that has its TTL.
    """
    cdef PinnedLeases leases
    cdef uint64_t now_ms

    def __cinit__(self, Driver driver not None):
        self.leases = driver.core.state.leases.pin()
        self.now_ms = driver.core.time_ms()

    def close(self) -> None:
        """Free the leases that only this object references. Releases the GIL."""
        cdef Node *root = self.leases.root
        self.leases.root = NULL
        with nogil:
            tree_drop(root)

    cdef int encode(self, Out *out, const Item *item) except -1:
        cdef char text[32]
        cdef unsigned long long ms
        put_field(out, b'{"key', item.data, item.key_size)
        put_field(out, b',"value', item.data + item.key_size, item.value_size)
        if item.lease == 0:
            return put(out, b"}", 1)
        ms = self.remaining_ms(item.lease)
        return put(out, text,
                   snprintf(text, sizeof(text), b',"ttl":%llu.%03llu}', ms // 1000, ms % 1000))

    cdef uint64_t remaining_ms(self, uint64_t id) except 0:
        cdef uint64_t tree_key = htobe64(id)
        cdef Cursor at
        cdef const Item *lease = tree_seek(self.leases.root, &at, <const char *>&tree_key,
                                           sizeof(tree_key))
        if lease == NULL or id_of(lease) != id:
            raise InvariantError("the keys and the leases were not pinned together")
        return min(max(deadline_of(lease), self.now_ms + 1) - self.now_ms, MAX_TTL_MS)
