# Cached results of writes with an Idempotency-Key. A retry gets the result of the first attempt,
# whichever node receives it.
#
# The cache is a chunked queue in apply order, with a hash index by key. It is replicated state:
# its contents and evictions depend only on the log. Results older than `horizon_ms` in replicated
# time (clock.pxd) may be evicted. Chunks are shared with the snapshot thread, and pinned results
# are never overwritten.
#
# From cluster version 5, the cache takes every result. Only the leader limits its size, by
# refusing new keys before it proposes them: see Requests.admit_key.
from libc.stdint cimport int32_t, uint32_t, uint64_t

from dengine._core.store.command cimport Command

cdef enum:
    V4_MAX_RESULTS = 1 << 21    # below cluster version 5, applying an entry refuses any more
    BYTES_PER_RESULT = 80       # a CachedResult, and its share of an index that has just grown

cdef enum:
    CHUNK = 4096                # results per chunk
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
    # The key's hash, then the low half of the result's number; 0: empty. With the hash here,
    # probing and resizing need not read the results, each of which would be a cache miss.
    uint64_t *slots
    uint32_t mask               # table size - 1
    uint32_t count


cdef class PinnedResults:
    # Results `at` to `next` of the queue, pinned for a snapshot.
    cdef Chunk **chunks
    cdef uint64_t count                     # of chunks
    cdef uint64_t next                      # these two count from the start of the first chunk
    cdef uint64_t at                        # the next result to write
    # Point `out` at up to `limit` contiguous results and return their count; 0 at the end.
    cdef uint64_t take(self, uint64_t limit, const CachedResult **out) noexcept


cdef class Idempotency:
    cdef Chunk **chunks                     # a ring, indexed by result number / CHUNK
    cdef uint64_t ring_size                 # a power of two
    cdef Table tables[TABLES]               # by hash
    # Random per process, so that clients cannot force hash collisions.
    cdef uint64_t seed[2]
    cdef uint64_t first                     # number of the oldest result
    cdef uint64_t next                      # number of the next result
    cdef uint64_t horizon_ms                # older results may be evicted

    cdef uint64_t count(self) noexcept
    # Return the result for the idempotency key of `c`, or NULL.
    cdef const CachedResult *find(self, const Command *c) noexcept
    # Return whether there are fewer than `limit` results that cannot be evicted yet.
    cdef bint has_room(self, uint64_t limit) noexcept
    cdef uint64_t oldest_ms(self) noexcept  # when the oldest result was added; requires one
    # Requires that `find` returned NULL.
    cdef int add(self, const CachedResult *k) except -1
    # Evict up to `limit` results that are older than the horizon.
    cdef int drop(self, uint64_t limit) noexcept
    cdef PinnedResults pin(self)

    # private
    cdef uint64_t hash(self, const uint64_t *key) noexcept      # 32 bits
    cdef CachedResult *result_at(self, uint64_t number) noexcept
    cdef int add_chunk(self) except -1
    cdef int unindex_first(self) noexcept
