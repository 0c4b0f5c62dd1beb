# The memory that a node shares with attached processes, so that they can cache its values.
#
# The node increments a key's counter before it changes the key, and sends the counter's value with
# the result of each read. A cached value is current while that counter is unchanged and the node is
# alive. Only the node writes here. shared/table creates and maps the memory.
from libc.stdint cimport uint32_t, uint64_t

cdef extern from "native.h" nogil:
    uint64_t load_acquire(const uint64_t *at)
    void store_release(uint64_t *at, uint64_t x)

cdef enum:
    COUNTERS = 1 << 17          # 1 MiB; keys that share a counter invalidate each other

ctypedef struct ChangeTable:
    # A robust pthread mutex that the node holds. Its first word contains the holder's thread ID on
    # glibc and musl, and the kernel changes that word when the thread dies.
    uint64_t mutex[15]
    uint64_t held               # that word while the node is alive
    uint64_t applied            # the node's applied index after its latest step
    uint64_t revision           # likewise
    uint64_t _padding[14]
    uint64_t counters[COUNTERS]     # by the key's hash in the store


cdef inline bint is_alive(const ChangeTable *table) noexcept nogil:
    return load_acquire(&table.mutex[0]) == table.held


cdef inline void invalidate(ChangeTable *table, uint32_t hash) noexcept nogil:
    store_release(&table.counters[hash % COUNTERS], table.counters[hash % COUNTERS] + 1)


cdef inline void invalidate_all(ChangeTable *table) noexcept nogil:
    """Invalidate every cached value. `table` may be NULL."""
    cdef uint32_t i
    for i in range(0 if table == NULL else <uint32_t>COUNTERS):
        invalidate(table, i)


cdef inline void publish(ChangeTable *table, uint64_t applied, uint64_t revision) noexcept nogil:
    store_release(&table.applied, applied)
    store_release(&table.revision, revision)
