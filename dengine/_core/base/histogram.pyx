"""Latency histogram. See histogram.pxd."""
from libc.stdint cimport UINT64_MAX, uint8_t

cdef extern from *:
    int __builtin_clzll(unsigned long long) noexcept nogil

cdef enum:
    BITS = 25                   # durations of this many bits or more go into the last bucket

cdef uint64_t[BOUNDS + 1] BOUNDS_US = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000, UINT64_MAX]
# The bucket of the shortest duration with a given bit length. Each bound is at least twice the
# previous one, so the longest such duration is at most one bucket higher.
cdef uint8_t[BITS + 1] BUCKETS


cdef int init_buckets() except -1:
    cdef int bits, bucket = 0
    for bits in range(BITS + 1):
        while BOUNDS_US[bucket] < <uint64_t>1 << bits >> 1:
            bucket += 1
        BUCKETS[bits] = bucket
    return 0


init_buckets()


cdef size_t bucket_of(uint64_t us) noexcept nogil:
    cdef size_t bucket = BUCKETS[min(64 - __builtin_clzll(us | 1), BITS)]
    return bucket + 1 if us > BOUNDS_US[bucket] else bucket


cdef dict histogram_to_dict(const Histogram *h):
    cdef int i
    return {"bounds_s": [BOUNDS_US[i] / 1e6 for i in range(BOUNDS)],
            "counts": [h.counts[i] for i in range(BOUNDS + 1)],
            "sum_s": h.sum_us / 1e6}
