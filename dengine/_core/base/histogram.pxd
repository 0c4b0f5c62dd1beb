# How many took how long: one counter for each range of times, and the sum of all.
#
# A time is counted without an allocation, a lock or Python. The bounds are those at which people
# ask: 1, 2 and 5 of each power of ten, from 10 us to 10 s.
from libc.stdint cimport uint64_t

cdef extern from "native.h" nogil:
    void store_release(uint64_t *at, uint64_t x)

cdef enum:
    BOUNDS = 19                 # the last counter has what took longer than the last bound

ctypedef struct Histogram:
    uint64_t counts[BOUNDS + 1]     # of times up to each bound, and above the one before it
    uint64_t sum_us

# The counter for this time.
cdef size_t place_of(uint64_t us) noexcept nogil
# {"bounds_s": [...], "counts": [...], "sum_s": ...}, as JSON has it.
cdef dict told(const Histogram *h)

cdef inline void count(Histogram *h, uint64_t us) noexcept nogil:
    h.counts[place_of(us)] += 1
    h.sum_us += us

cdef inline void count_many(Histogram *h, uint64_t us, uint64_t n) noexcept nogil:
    h.counts[place_of(us)] += n
    h.sum_us += n * us

# What was done at once, without a look at a clock: in less than the lowest bound. It adds nothing
# to the sum.
cdef inline void count_at_once(Histogram *h) noexcept nogil:
    h.counts[0] += 1

# Where one thread counts and others read, with `copy_acquire`.
cdef inline void count_shared(Histogram *h, uint64_t us) noexcept nogil:
    cdef size_t place = place_of(us)
    store_release(&h.counts[place], h.counts[place] + 1)
    store_release(&h.sum_us, h.sum_us + us)
