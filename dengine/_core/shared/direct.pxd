# Reads of an attached process from the memory of its node (store/published.pxd).
#
# A read is optimistic: it copies what it needs, and then checks that nothing has changed and that
# the node is alive. It writes nothing and waits for nobody. Until that check, the memory may hold
# anything, so every pointer and length is checked before its use, and every loop is bounded.
#
# An attempt keeps the GIL and creates no containers, which could start a garbage collection. So no
# finalizer or thread can unmap the memory under it. The caller must hold a reference to the object.
#
# Writes leave a pinned tree alone. A read of one checks instead that the node still holds the pin.
#
# Each read returns NotImplemented if the node has to be asked instead.
cimport cython
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.store.published cimport Roots, Table

ctypedef struct Reading:        # one attempt
    Roots roots
    uint64_t sequence
    const char *memory
    size_t size
    uint64_t base               # the address of `memory` in the node's process
    uint64_t clock_offset_us
    uint64_t now_ms             # at least the replicated time; 0 until it is needed
    size_t room                 # bytes that it may still copy
    uint64_t mod_revision       # of the key that was found last, or 0
    # The read met something that is invalid, too large, or about to expire.
    bint failed


@cython.final
cdef class NodeMemory:
    cdef const Table *table     # NULL if there is no node
    cdef char *memory           # NULL if the store is not mapped
    cdef size_t size            # of the mapping
    cdef size_t file_size
    cdef bint same_layout

    # Return the value or None. `r` then has the revisions.
    cdef object value(self, Reading *r, bytes key, uint8_t policy)
    cdef object values(self, list keys, uint8_t policy)
    # Return a whole range of at most one page, as `Scan.take` would.
    cdef object rows(self, Reading *r, tuple of, uint8_t part, uint8_t policy)
    # Return the first page of a range of a PinnedTree, as `page` in reads.pyx would.
    cdef object page(self, object tree, object of, uint8_t part, size_t limit, size_t max_bytes)

    cdef bint begin(self, Reading *r, uint8_t policy, size_t room) noexcept
    cdef bint prepare(self, Reading *r, size_t room) noexcept
    cdef bint is_current(self, const Reading *r) noexcept
    cdef bint holds_pin(self, uint64_t serial) noexcept
    cdef bint grow(self, uint64_t extent) noexcept
