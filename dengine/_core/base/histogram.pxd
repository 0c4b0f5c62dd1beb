# Latency histogram with fixed buckets and a running sum.
#
# Recording a sample takes no allocation, lock or Python call. The bucket bounds are 1, 2 and 5
# times each power of ten, from 10 us to 10 s.
from libc.stdint cimport uint64_t

from dengine._core.base.native cimport store_release

cdef enum:
    BOUNDS = 19                 # one extra bucket counts samples above the last bound

ctypedef struct Histogram:
    uint64_t counts[BOUNDS + 1]     # per bucket, not cumulative; upper bounds are inclusive
    uint64_t sum_us

# Return the index of the bucket for a duration.
cdef size_t bucket_of(uint64_t us) noexcept nogil
# Return {"bounds_s": [...], "counts": [...], "sum_s": ...} for JSON output.
cdef dict histogram_to_dict(const Histogram *h)

cdef inline void count(Histogram *h, uint64_t us) noexcept nogil:
    h.counts[bucket_of(us)] += 1
    h.sum_us += us

cdef inline void count_many(Histogram *h, uint64_t us, uint64_t n) noexcept nogil:
    h.counts[bucket_of(us)] += n
    h.sum_us += n * us

# Count an operation that completed immediately and was not timed. It goes into the lowest bucket
# and adds nothing to the sum.
cdef inline void count_instant(Histogram *h) noexcept nogil:
    h.counts[0] += 1

# For a histogram with one writer thread. Other threads read it with `copy_acquire`.
cdef inline void count_shared(Histogram *h, uint64_t us) noexcept nogil:
    cdef size_t bucket = bucket_of(us)
    store_release(&h.counts[bucket], h.counts[bucket] + 1)
    store_release(&h.sum_us, h.sum_us + us)
