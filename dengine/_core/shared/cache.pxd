# The values that an attached process has read from one run of a node. Missing keys are cached too.
#
# A hit is as fresh as a read from that node's memory: see store/changes.pxd. When the cache is
# full, the oldest quarter of its entries is evicted. From then on it admits one new key in four, so
# that keys which are rarely read cost less time and displace fewer of the others.
cimport cython
from cpython.dict cimport PyDict_GetItemWithError
from cpython.ref cimport PyObject
from libc.stdint cimport UINT64_MAX, uint32_t, uint64_t
from posix.time cimport clock_gettime, timespec

from dengine._core.shared.table cimport MappedTable
from dengine._core.shared.wire cimport ResponseHead
from dengine._core.store.changes cimport is_alive, load_acquire

cdef extern from "system.h" nogil:
    int CLOCK_BOOTTIME


cdef inline uint64_t now_us() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_BOOTTIME, &now)
    return <uint64_t>now.tv_sec * 1000000 + <uint64_t>now.tv_nsec // 1000


@cython.final
@cython.no_gc
cdef class CachedValue:
    cdef bytes value            # None: the key does not exist
    cdef const uint64_t *counter
    cdef uint64_t count         # the counter's value when the key was read
    cdef uint64_t expires_us
    cdef bint authoritative     # good for every read consistency, not only for eventual reads


@cython.final
cdef class ReadCache(MappedTable):
    cdef dict values            # key -> CachedValue, oldest first
    cdef readonly size_t size   # estimated bytes of memory
    cdef size_t limit
    cdef bint was_full
    cdef uint32_t draw          # a pseudo-random number
    cdef readonly bint pins_with_reads      # the node is of 0.5 or later; see wire.pxd

    # `sent_us` is a time before the request was sent.
    cdef int add(self, bytes key, bytes value, const ResponseHead *head, uint64_t sent_us) except -1
    cdef int evict(self, bytes key) except -1       # returns whether it was cached


cdef inline bint is_current(CachedValue found, ReadCache cache, bint eventual) noexcept:
    return (load_acquire(found.counter) == found.count and is_alive(cache.table)
            and (found.authoritative or eventual)
            and (found.expires_us == UINT64_MAX or now_us() < found.expires_us))


cdef inline PyObject *lookup(ReadCache cache, bytes key, bint eventual) except? NULL:
    """Return a borrowed reference to the key's current value or to None, or NULL for a miss."""
    cdef PyObject *found = PyDict_GetItemWithError(cache.values, key)
    if found != NULL and is_current(<CachedValue>found, cache, eventual):
        return <PyObject *>(<CachedValue>found).value
    return NULL
