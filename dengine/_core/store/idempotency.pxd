# Cached results of writes with an Idempotency-Key. A retry gets the result of the first attempt,
# whichever node receives it.
#
# The cache is a chunked queue in apply order, with a hash index by key. It is replicated state:
# its contents and evictions depend only on the log. Results older than `horizon_ms` in replicated
# time (clock.pxd) may be evicted. Chunks are shared with the snapshot thread, and pinned results
# are never overwritten.
from libc.stdint cimport int32_t, uint32_t, uint64_t

from dengine._core.store.command cimport Command

cdef enum:
    IDEMPOTENCY_MAX = 1 << 21   # results: 55 s at 38,000 keyed writes/s, 160 MB

cdef enum:
    CHUNK = 4096                # results per chunk
    CHUNKS = 1024               # twice the need, so a slot is free long before it is reused
    TABLES = 1024               # the index is split so that growing one table never stalls a step

ctypedef struct CachedResult:   # also the snapshot layout; format 1 omits `number`
    uint64_t key[2]             # hash of the Idempotency-Key
    uint64_t fingerprint        # hash of the request; another request with this key is rejected
    uint64_t revision
    uint64_t clock_ms           # replicated time when it was applied
    uint64_t status
    uint64_t number             # as in Outcome

ctypedef struct Chunk:
    int32_t refs                # atomic; dropping the last reference frees the chunk
    CachedResult results[CHUNK]

ctypedef struct Table:          # open addressing, linear probing
    uint32_t *slots             # queue position + 1; 0: empty
    uint32_t mask               # table size - 1
    uint32_t count


cdef class PinnedResults:
    # Results `at` to `next` of the queue, pinned for a snapshot.
    cdef Chunk *chunks[CHUNKS]
    cdef uint64_t next
    cdef uint64_t at                        # the next result to write
    # Point `out` at up to `limit` contiguous results and return their count; 0 at the end.
    cdef uint64_t take(self, uint64_t limit, const CachedResult **out) noexcept


cdef class Idempotency:
    cdef Chunk *chunks[CHUNKS]              # indexed by result number / CHUNK % CHUNKS
    cdef Table tables[TABLES]               # by hash
    # Random per process, so that clients cannot force hash collisions.
    cdef uint64_t seed[2]
    cdef uint64_t first                     # number of the oldest result
    cdef uint64_t next                      # number of the next result
    cdef uint64_t horizon_ms                # older results may be evicted

    cdef uint64_t count(self) noexcept
    # Return the result for the idempotency key of `c`, or NULL.
    cdef const CachedResult *find(self, const Command *c) noexcept
    # Return False if the cache is full of results that cannot be evicted yet.
    cdef bint has_room(self) except -1
    # Requires that `find` returned NULL and `has_room` returned True.
    cdef int add(self, const CachedResult *k) except -1
    # Evict up to `limit` results that are older than the horizon.
    cdef int drop(self, uint64_t limit) noexcept
    cdef PinnedResults pin(self)

    # private
    cdef uint64_t hash(self, const uint64_t *key) noexcept      # 32 bits
    cdef CachedResult *result_at(self, uint64_t number) noexcept
    cdef int grow(self, Table *t) except -1
    cdef int unindex(self, const CachedResult *k) noexcept
